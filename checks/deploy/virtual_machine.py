"""The units of deploy/ work under systemd, and Ringwise works on arm64.

    python -m checks.deploy.virtual_machine            needs root on Debian, debootstrap, QEMU and micromamba

It boots Debian for arm64 (qemu.py), and runs virtual_machine_guest.py there.
"""

from __future__ import annotations

import argparse
import sys

from harness import servers

from checks.deploy import qemu


def check() -> None:
    qemu.require_tools(qemu.ARM64, "vm-check")
    with qemu.guest("debian", qemu.ARM64) as root:
        qemu.boot(root, qemu.ARM64, "virtual_machine_guest")


if __name__ == "__main__":
    argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0]).parse_args()
    sys.exit(servers.run_to_the_end(check))
