"""Docker builds the image and runs the Compose file, and systemd's watchdog restarts a node that hangs.

    python -m checks.deploy.containers            needs root on Debian, debootstrap, QEMU and micromamba

It boots Debian for x86-64 with Debian's Docker (qemu.py), and runs containers_guest.py there. So the host needs no container
engine. Compose comes from conda-forge, because Debian's is too old.

The guest can pull no image. A minimal Debian with Python stands in for the base image, and its pip finds the wheels in /wheels.
"""

from __future__ import annotations

import argparse
import shutil
import sys
import tomllib
from pathlib import Path

from harness import servers

from checks.deploy import qemu
from checks.deploy.install import ROOT, from_conda_forge, pip, run
from checks.deploy.qemu import AMD64

COMPOSE = qemu.BUILD / "docker-compose"
PIP_CONFIG = "[global]\nno-index = yes\nfind-links = /wheels\n"


def add_compose(root: Path) -> None:
    if not COMPOSE.exists():
        from_conda_forge(COMPOSE, "--platform=linux-64", "docker-compose=5")
    shutil.copytree(COMPOSE / "bin", root / "usr/local/lib/docker/cli-plugins")


def add_base_image(root: Path) -> None:
    """Writes the base image into the guest's file system, as an archive for `docker import`."""
    system = qemu.debian("base-image", AMD64, "ca-certificates")
    additions = root.with_name("additions")
    (additions / "etc").mkdir(parents=True)
    (additions / "etc/pip.conf").write_text(PIP_CONFIG)
    builders = tomllib.loads((ROOT / "pyproject.toml").read_text())["build-system"]["requires"]
    options = *qemu.wheel_options(AMD64), "--dest", additions / "wheels"
    pip(sys.executable, "download", *options, f"{ROOT}[kubernetes]", *builders)
    run("tar", "-cf", root / "root/base-image.tar", "-C", system, ".", "-C", additions, "./etc/pip.conf", "./wheels")


def check() -> None:
    qemu.require_tools(AMD64, "container-check")
    with qemu.guest("containers", AMD64, "docker.io,apparmor") as root:
        add_compose(root)
        add_base_image(root)
        qemu.boot(root, AMD64, "containers_guest")


if __name__ == "__main__":
    argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0]).parse_args()
    sys.exit(servers.run_to_the_end(check))
