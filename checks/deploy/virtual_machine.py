"""The units of deploy/ work under systemd, and Ringwise works on arm64.

    python -m checks.deploy.virtual_machine            needs root on Debian, debootstrap and QEMU

It boots the host's release of Debian for arm64, without a network, and runs virtual_machine_guest.py there.
Emulation is slow, so the host unpacks Debian's packages, without their scripts, and installs the wheels.
build/virtual-machine keeps the unpacked system for the next run, and the console's output.
"""

from __future__ import annotations

import argparse
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from harness import servers
from harness.report import say
from harness.servers import BenchmarkError

from checks.deploy.install import ROOT, SYSTEMS, pip, run

BUILD = ROOT / "build" / "virtual-machine"
PYTHON = "/usr/bin/python3"  # The guest has the same version, so it can use the host's bytecode.
PACKAGES = "systemd,dbus,python3,linux-image-cloud-arm64"  # This kernel mounts ext4 on NVMe without an initrd.
SECONDS_MAX = 3_600
# With -icount, the clock of a busy guest counts instructions, so a slow host causes no timeouts in it.
QEMU = (
    "qemu-system-aarch64 -M virt -cpu cortex-a72 -m 2G -icount shift=0 -nodefaults -nic none -display none -no-reboot"
)
KERNEL_OPTIONS = "root=/dev/nvme0n1 rootwait rw quiet panic=-1 init=/lib/systemd/systemd transparent_hugepage=madvise"
CHECK_UNIT = """
[Unit]
Wants=multi-user.target
After=multi-user.target
SuccessAction=poweroff-force
FailureAction=poweroff-force

[Service]
WorkingDirectory=/root
ExecStartPre=python3 -m venv --without-pip /opt/ringwise
ExecStart=/opt/ringwise/bin/python -uc "import virtual_machine_guest as guest; guest.main()"
StandardOutput=tty
"""


def unpack_debian(root: Path) -> None:
    release = platform.freedesktop_os_release()["VERSION_CODENAME"]
    mirrors = run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian", f"Codename: {release}").split()
    if not mirrors:
        raise BenchmarkError(f"apt knows no mirror of Debian {release}: run apt-get update")
    options = "--download-only", "--arch=arm64", "--variant=minbase", f"--include={PACKAGES}"
    run("debootstrap", *options, release, BUILD / "download", mirrors[0])
    for name in ("bin", "lib", "sbin"):
        (root / "usr" / name).mkdir(parents=True)
        (root / name).symlink_to(f"usr/{name}")
    unpack = 'dpkg-deb --fsys-tarfile "$0" | tar -x --keep-directory-symlink -C "$1"'
    for package in (BUILD / "download").rglob("*.deb"):
        run("bash", "-o", "pipefail", "-c", unpack, package, root)
    for name in ("passwd", "group"):
        shutil.copy(root / f"usr/share/base-passwd/{name}.master", root / "etc" / name)
    run(PYTHON, "-m", "compileall", "-q", "-s", root, "-p", "/", *root.glob("usr/lib/python3.*"))
    shutil.rmtree(BUILD / "download")


def install(root: Path) -> None:
    """Adds Ringwise, the files of deploy/ and the guest's program to an unpacked system."""
    python = next(root.glob("usr/lib/python3.*")).name
    libraries = root / "opt/ringwise/lib" / python / "site-packages"
    options = ["--no-compile", "--only-binary=:all:", f"--python-version={python.removeprefix('python')}"]
    options += [f"--platform={tag}" for tag in SYSTEMS["Linux, arm64"]]
    pip(sys.executable, "install", *options, "--target", libraries, "-c", ROOT / "constraints.txt", ROOT, "redis")
    run(PYTHON, "-m", "compileall", "-q", "-s", root, "-p", "/", libraries)
    program = (libraries / "bin").rename(root / "opt/ringwise/bin") / "ringwise"
    program.write_text(re.sub(r"^#!.*", "#!/opt/ringwise/bin/python", program.read_text()))
    shutil.copytree(ROOT / "deploy", root / "root/deploy")
    for name in ("docs/operate/deploy.md", "checks/deploy/virtual_machine_guest.py"):
        shutil.copy(ROOT / name, root / "root")
    (root / "etc/systemd/system/check.service").write_text(CHECK_UNIT)
    (root / "etc/systemd/system/getty.target").symlink_to("/dev/null")  # A login prompt would take the console.
    (root / "etc/machine-id").touch()  # Otherwise systemd asks the questions of a first boot.
    (root / "etc/hostname").write_text("db1\n")
    (root / "etc/hosts").write_text("127.0.0.1 localhost db1\n")


def boot(root: Path, disk: Path) -> None:
    """Runs the guest until it powers off, and prints its progress. Raises BenchmarkError unless all steps pass."""
    run("mke2fs", "-q", "-t", "ext4", "-d", root, disk, "8G")
    command = [
        "timeout", str(SECONDS_MAX), *QEMU.split(), "-serial", "stdio",
        "-kernel", next(root.glob("boot/vmlinuz-*")), "-append", f"{KERNEL_OPTIONS} systemd.unit=check.service",
        "-drive", f"file={disk},format=raw,if=none,id=disk,cache=unsafe", "-device", "nvme,drive=disk,serial=1",
    ]  # fmt: skip
    console = BUILD / "console.log"
    with (
        console.open("wb", buffering=0) as log,
        subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as qemu,
    ):
        try:
            for line in qemu.stdout:
                log.write(line)
                if progress := line.partition(b"check: ")[2]:
                    say(progress.decode().strip())
        finally:
            qemu.terminate()
    if b"check: all steps have passed" not in console.read_bytes():
        raise BenchmarkError(f"the guest has failed: see {console}")


def check() -> None:
    if os.geteuid() or not all(map(shutil.which, ("debootstrap", "qemu-system-aarch64"))):
        raise BenchmarkError("this check needs root, debootstrap and QEMU: run 'make vm-check' as root on Debian")
    os.umask(0o022)  # The guest's users must be able to read its files.
    BUILD.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=BUILD) as name:
        root, debian = Path(name, "root"), BUILD / "debian"
        if not debian.exists():
            say("Getting Debian for arm64")
            unpack_debian(root)
            root.rename(debian)
        run("cp", "-a", debian, root)
        install(root)
        boot(root, Path(name, "disk"))


if __name__ == "__main__":
    argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0]).parse_args()
    sys.exit(servers.run_to_the_end(check))
