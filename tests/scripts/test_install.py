"""uv must not take packages from anywhere but where the user has told pip to."""

import pytest
from scripts.install import uv_variables


def test_the_environment_wins_over_the_files_and_install_over_global():
    listed = """\
:env:.find-links='wheels\\nmore'
:env:.disable-pip-version-check='1'
freeze.timeout='1'
global.find-links='others'
install.index-url='https://mirror.example/simple?a=b'
global.index-url='https://other.example/simple'
"""
    assert uv_variables(listed) == {
        "UV_FIND_LINKS": "wheels,more",
        "UV_DEFAULT_INDEX": "https://mirror.example/simple?a=b",
    }
    assert uv_variables("") == {}


@pytest.mark.parametrize("name", [":env:.no-index", "global.extra-index-url", "install.require-hashes", "global.proxy"])
def test_any_other_setting_leaves_the_work_to_pip(name):
    assert uv_variables(f"global.cert='ca.pem'\n{name}='1'\n") is None
