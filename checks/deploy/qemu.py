"""Boots the host's release of Debian in QEMU, without a network, and runs a module of checks/deploy there.

Emulation is slow, so the host unpacks Debian's packages, without their scripts, and installs the wheels. Python comes
from conda-forge, because Debian's is too old. It has the version of this process, so the host can compile its bytecode.
build/virtual-machine keeps the unpacked systems for the next run, and the output of the consoles.
"""

from __future__ import annotations

import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from harness.report import say
from harness.servers import BenchmarkError

from checks.deploy.install import ROOT, SYSTEMS, from_conda_forge, pip, run


@dataclass(frozen=True)
class Architecture:
    name: str  # as Debian calls it
    conda_platform: str
    wheel_tags: list[str]
    emulator: str
    emulator_options: str
    serial_port: str


ARM64 = Architecture(
    "arm64", "linux-aarch64", SYSTEMS["Linux, arm64"], "qemu-system-aarch64", "-M virt -cpu cortex-a72", "ttyAMA0"
)
AMD64 = Architecture(
    "amd64", "linux-64", SYSTEMS["Linux, x86-64"], "qemu-system-x86_64", "-M q35 -cpu Westmere", "ttyS0"
)
VERSION = "{}.{}".format(*sys.version_info)
BUILD = ROOT / "build" / "virtual-machine"
SECONDS_MAX = 7_200
# With -icount, the clock of a busy guest counts instructions, so a slow host causes no timeouts in it.
QEMU_OPTIONS = "-m 3G -icount shift=0 -nodefaults -nic none -display none -no-reboot -serial stdio"
KERNEL_OPTIONS = "root=/dev/nvme0n1 rootwait rw quiet panic=-1 init=/lib/systemd/systemd transparent_hugepage=madvise"
CHECK_UNIT = """
[Unit]
Wants=multi-user.target
After=multi-user.target
SuccessAction=poweroff-force
FailureAction=poweroff-force

[Service]
WorkingDirectory=/root/ringwise
ExecStartPre=python3 -m venv --without-pip /opt/ringwise
ExecStart=/opt/ringwise/bin/python -uc "from checks.deploy.{module} import main; main()"
StandardOutput=tty
"""


def debian(name: str, architecture: Architecture, packages: str) -> Path:
    """Returns the directory of a minimal Debian with Python and these packages. Unpacks it, unless an earlier run has done so."""
    system = BUILD / f"{name}-{VERSION}"
    if not system.exists():
        say(f"Getting Debian for {architecture.name}, with {packages}")
        with tempfile.TemporaryDirectory(dir=BUILD) as scratch:
            download, root = Path(scratch, "download"), Path(scratch, "root")
            _download(download, architecture, packages)
            _unpack(download, root)
            _install_python(root, architecture)
            root.rename(system)
    return system


def _download(directory: Path, architecture: Architecture, packages: str) -> None:
    release = platform.freedesktop_os_release()["VERSION_CODENAME"]
    mirrors = run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian", f"Codename: {release}").split()
    if not mirrors:
        raise BenchmarkError(f"apt knows no mirror of Debian {release}: run apt-get update")
    options = "--download-only", f"--arch={architecture.name}", "--variant=minbase", f"--include={packages}"
    run("debootstrap", *options, release, directory, mirrors[0])


def _unpack(download: Path, root: Path) -> None:
    for name in ("bin", "lib", "sbin"):
        (root / "usr" / name).mkdir(parents=True)
        (root / name).symlink_to(f"usr/{name}")
    unpack = 'dpkg-deb --fsys-tarfile "$0" | tar -x --keep-directory-symlink -C "$1"'
    for package in download.rglob("*.deb"):
        run("bash", "-o", "pipefail", "-c", unpack, package, root)
    for name in ("passwd", "group"):
        shutil.copy(root / f"usr/share/base-passwd/{name}.master", root / "etc" / name)


def _install_python(root: Path, architecture: Architecture) -> None:
    options = f"--platform={architecture.conda_platform}", "--relocate-prefix=/opt/python", "--no-pyc", "--always-copy"
    from_conda_forge(root / "opt/python", *options, f"python={VERSION}")
    (root / "usr/local/bin").mkdir(parents=True, exist_ok=True)
    for name in ("python", "python3"):
        (root / "usr/local/bin" / name).symlink_to(f"/opt/python/bin/python{VERSION}")
    _compile(root, root / f"opt/python/lib/python{VERSION}")


def _compile(root: Path, directory: Path) -> None:
    run(sys.executable, "-m", "compileall", "-q", "-s", root, "-p", "/", directory)


def wheel_options(architecture: Architecture) -> list[str]:
    """Returns the options with which pip chooses the wheels for an unpacked system."""
    platforms = [f"--platform={tag}" for tag in architecture.wheel_tags]
    return ["--only-binary=:all:", f"--python-version={VERSION}", *platforms, f"--constraint={ROOT}/constraints.txt"]


def require_tools(architecture: Architecture, target: str) -> None:
    """Prepares this process for `debian` and `guest`. Raises BenchmarkError unless it is root and has their programs."""
    if os.geteuid() or not all(map(shutil.which, ("debootstrap", architecture.emulator))):
        raise BenchmarkError(f"this check needs root, debootstrap and QEMU: run 'make {target}' as root on Debian")
    os.umask(0o022)  # The guest's users must be able to read its files.
    BUILD.mkdir(parents=True, exist_ok=True)


@contextmanager
def guest(name: str, architecture: Architecture, packages: str = "") -> Iterator[Path]:
    """Yields the root directory of a new guest, which has Ringwise installed and a copy of this checkout."""
    kernel = f"linux-image-cloud-{architecture.name}"  # It mounts ext4 on NVMe without an initrd.
    system = debian(name, architecture, f"systemd,dbus,{kernel},{packages}".rstrip(","))
    with tempfile.TemporaryDirectory(dir=BUILD) as scratch:
        root = Path(scratch, "root")
        run("cp", "-a", system, root)
        _install_ringwise(root, architecture)
        _copy_checkout(root / "root/ringwise")
        (root / "etc/systemd/system/getty.target").symlink_to("/dev/null")  # A login prompt would take the console.
        (root / "etc/machine-id").touch()  # Otherwise systemd asks the questions of a first boot.
        (root / "etc/hostname").write_text("db1\n")
        (root / "etc/hosts").write_text("127.0.0.1 localhost db1\n")
        yield root


def _install_ringwise(root: Path, architecture: Architecture) -> None:
    libraries = root / f"opt/ringwise/lib/python{VERSION}/site-packages"
    options = "--no-compile", *wheel_options(architecture)
    pip(sys.executable, "install", *options, "--target", libraries, ROOT, "redis")
    _compile(root, libraries)
    program = (libraries / "bin").rename(root / "opt/ringwise/bin") / "ringwise"
    program.write_text(re.sub(r"^#!.*", "#!/opt/ringwise/bin/python", program.read_text()))


def _copy_checkout(directory: Path) -> None:
    for name in run("git", "-C", ROOT, "ls-files", "--cached", "--others", "--exclude-standard").splitlines():
        if (ROOT / name).is_file():
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, directory / name)


def boot(root: Path, architecture: Architecture, module: str) -> None:
    """Runs the module's `main` in the guest, and prints its progress. Raises BenchmarkError unless all steps pass."""
    (root / "etc/systemd/system/check.service").write_text(CHECK_UNIT.format(module=module))
    disk = root.with_name("disk")
    run("mke2fs", "-q", "-t", "ext4", "-d", root, disk, "16G")
    command = [
        "timeout", str(SECONDS_MAX), architecture.emulator, *architecture.emulator_options.split(), *QEMU_OPTIONS.split(),
        "-kernel", next(root.glob("boot/vmlinuz-*")),
        "-append", f"{KERNEL_OPTIONS} console={architecture.serial_port} systemd.unit=check.service",
        "-drive", f"file={disk},format=raw,if=none,id=disk,cache=unsafe", "-device", "nvme,drive=disk,serial=1",
    ]  # fmt: skip
    console = BUILD / f"{module}.log"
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
