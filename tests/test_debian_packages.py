"""`make test-slow` installs the programs that the clients of other languages need."""

import shutil
import subprocess

import pytest
from harness.machines import ROOT

PACKAGES = {"javac": "default-jdk-headless", "mvn": "maven", "node": "nodejs", "npm": "npm", "go": "golang-go"}


@pytest.mark.skipif(not shutil.which("make"), reason="needs make")
@pytest.mark.parametrize("lacking", PACKAGES)
def test_the_package_of_a_missing_command_is_asked_for(tmp_path, lacking):
    """On this PATH there is no apt-get, so the script only names what is missing."""
    for name in ("bash", "id"):
        (tmp_path / name).symlink_to(shutil.which(name))
    for name in {*PACKAGES, "java"} - {lacking}:
        (tmp_path / name).touch(0o755)
    command = [shutil.which("make"), "slow-programs", "PYTHON=:"]
    done = subprocess.run(command, cwd=ROOT, env={"PATH": str(tmp_path)}, capture_output=True, text=True, check=True)
    assert {*done.stderr.split()} & {*PACKAGES.values()} == {PACKAGES[lacking]}
