"""Installs packages beside this Python, in the versions of constraints.txt: `python scripts/install.py -e '.[test]'`.

uv needs a tenth of pip's time for that, but does not read pip's configuration. So pip installs uv, and uv gets pip's settings.
If one of them cannot be passed on, or uv fails, pip does the work.
"""

import ast
import os
import subprocess
import sys
from pathlib import Path

PIP = [sys.executable, "-m", "pip", "--disable-pip-version-check"]
OPTIONS = ["--quiet", "--constraint", str(Path(__file__).parent.parent / "constraints.txt")]
SECTIONS = ("global", "install", ":env:")  # each wins over those before it
VARIABLES = {
    "index-url": "UV_DEFAULT_INDEX",
    "find-links": "UV_FIND_LINKS",
    "cert": "SSL_CERT_FILE",
    "timeout": "UV_HTTP_TIMEOUT",
    "default-timeout": "UV_HTTP_TIMEOUT",
}
IRRELEVANT = {"disable-pip-version-check", "progress-bar", "require-virtualenv", "root-user-action"}


def uv_variables(pip_configuration: str) -> dict[str, str] | None:
    """The environment that makes uv follow what `pip config list` has printed; None if there is none."""
    lines = (line.partition("=") for line in pip_configuration.splitlines())
    settings = [(*name.split(".", 1), ast.literal_eval(value)) for name, _, value in lines]
    variables = {}
    for wanted in SECTIONS:
        for section, name, value in settings:
            if section != wanted or name in IRRELEVANT:
                continue
            if name not in VARIABLES:
                return None
            variables[VARIABLES[name]] = ",".join(value.split()) if name == "find-links" else value
    return variables


def install_with_uv(arguments: list[str]) -> bool:
    variables = uv_variables(subprocess.check_output([*PIP, "config", "list"], text=True))
    if variables is None or subprocess.call([*PIP, "install", *OPTIONS, "--only-binary", "uv", "uv"]) != 0:
        return False
    uv = [sys.executable, "-m", "uv", "--no-config", "pip", "install", "--python", sys.executable]
    if subprocess.call([*uv, *OPTIONS, *arguments], env=os.environ | variables) == 0:
        return True
    print("uv has failed, so pip tries it", file=sys.stderr)
    return False


if __name__ == "__main__":
    if not install_with_uv(sys.argv[1:]):
        sys.exit(subprocess.call([*PIP, "install", "--no-compile", *OPTIONS, *sys.argv[1:]]))
