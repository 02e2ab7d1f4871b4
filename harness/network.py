"""A private network that can be cut into any two sides. It needs Linux with user namespaces, and `ip`, but not root.

    host 1 (10.0.1.2) ─ veth ─┐
    host 2 (10.0.2.2) ─ veth ─┼─ this process, which routes between the hosts and always reaches all of them
    …                        ─┘

A cut drops packets without an answer, so connections stand until TCP gives them up. The machine's own network is not touched.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import random
import select
import struct
import subprocess
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import combinations, permutations
from pathlib import Path
from socket import IPPROTO_TCP

from harness.servers import BenchmarkError

CLONE_NEWUSER, CLONE_NEWNET = 0x10000000, 0x40000000
ESTABLISHED, CLOSE_WAIT = "01", "08"  # as /proc shows these states of TCP
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000


def address_of(host: int) -> str:
    return f"10.0.{host}.2"


class Network:
    """Moves this process into a new network for good. The process must not have started a thread yet."""

    def __init__(self, stack: ExitStack, hosts: int) -> None:
        identity = {"setgroups": "deny", "uid_map": f"0 {os.geteuid()} 1", "gid_map": f"0 {os.getegid()} 1"}
        if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWUSER | CLONE_NEWNET):
            raise BenchmarkError(f"cannot create a user and a network namespace: {os.strerror(ctypes.get_errno())}")
        for name, text in identity.items():
            Path("/proc/self", name).write_text(text)
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        self._holders: dict[int, int] = {}  # by host: a process that keeps its namespace alive
        self._cut: list[tuple[int, int]] = []  # pairs of hosts
        for host in range(1, hosts + 1):
            self._add(stack, host)

    def inside(self, host: int) -> list[str]:
        """The words before a command that is to run on the host."""
        return ["nsenter", "--net", "--target", str(self._holders[host])]

    def cut(self, side: Collection[int]) -> None:
        """Separates these hosts from all others."""
        self._cut = [(one, other) for one, other in combinations(self._holders, 2) if (one in side) != (other in side)]
        _blackholes("add", self._cut)

    def heal(self, pause_s: float = 0.0) -> None:
        """With a pause, the links heal one by one, in any order."""
        while pause_s and len(self._cut) > 1:
            _blackholes("del", [self._cut.pop(random.randrange(len(self._cut)))])
            time.sleep(pause_s)
        _blackholes("del", self._cut)
        self._cut = []

    @contextmanager
    def narrowed(self, host: int, kbit: int) -> Iterator[None]:
        """Limits the link of a host to so many kbit a second in each direction. It queues packets for up to 100 ms."""
        ends = [([], f"host{host}"), (self.inside(host), "eth0")]
        for behind, device in ends:
            _run(
                ["tc", "-batch", "-"],
                f"qdisc add dev {device} root tbf rate {kbit}kbit burst 4kb latency 100ms",
                behind,
            )
        try:
            yield
        finally:
            for behind, device in ends:
                _run(["tc", "-batch", "-"], f"qdisc del dev {device} root", behind)

    @contextmanager
    def lossy(self, hosts: Collection[int], percent: int) -> Iterator[None]:
        """Drops this share of the packets that go from these hosts to another one, or the other way. It needs `nft`."""
        links = ", ".join(f'"host{host}"' for host in hosts)
        ways = f"iifname {{ {links} }}", f"iifname != {{ {links} }} oifname {{ {links} }}"
        drops = "".join(f"{way} numgen random mod 100 < {percent} drop; " for way in ways)
        _run(["nft", "-f", "-"], f"table ip loss {{ chain drops {{ type filter hook forward priority 0; {drops}}}; }}")
        try:
            yield
        finally:
            _run(["nft", "-f", "-"], "delete table ip loss")

    @contextmanager
    def unreachable(self, host: int) -> Iterator[None]:
        """Makes the host drop all packets without an answer, also those of this process."""
        address = f"{address_of(host)}/24 dev eth0"
        _ip([f"addr del {address}"], self.inside(host))
        try:
            yield
        finally:
            _ip([f"addr add {address}", f"route add default via 10.0.{host}.1"], self.inside(host))

    def connections(self, host: int, *ports: int) -> int:
        """Returns how many TCP connections to these ports are still open at the host."""
        rows = [line.split() for line in Path(f"/proc/{self._holders[host]}/net/tcp").read_text().splitlines()[1:]]
        return sum(int(row[1][-4:], 16) in ports and row[3] in (ESTABLISHED, CLOSE_WAIT) for row in rows)

    def move_away(self, host: int, delay_ms: float) -> Detour:
        """From now on, each packet between this host and another one takes so much longer. For one host only.

        The packets pass through a TUN device and a thread, because many kernels lack netem.
        """
        try:
            device = os.open("/dev/net/tun", os.O_RDWR)
            fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"away", IFF_TUN | IFF_NO_PI))
        except OSError as error:
            raise BenchmarkError(f"cannot create a TUN device: {error}") from error
        for name in ("all", "away"):
            Path("/proc/sys/net/ipv4/conf", name, "rp_filter").write_text("0")
        detour = Detour(delay_ms / 1000)
        threading.Thread(target=detour.carry, args=(device,), daemon=True).start()
        ways = [f"iif host{each}" + f" to {address_of(host)}" * (each != host) for each in self._holders]
        _ip(["link set away up", "route add default dev away table 1", *(f"rule add {way} table 1" for way in ways)])
        return detour

    def _add(self, stack: ExitStack, host: int) -> None:
        command = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
        holder = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        if not holder.stdout or not holder.stdout.readline():
            raise BenchmarkError(f"cannot create the network namespace of host {host}")
        self._holders[host] = holder.pid
        router, link = f"10.0.{host}.1", f"host{host}"
        _ip(
            [f"link add name {link} up type veth peer name eth0 netns {holder.pid}", f"addr add {router}/24 dev {link}"]
        )
        setup = ["link set lo up", "link set eth0 up", f"addr add {address_of(host)}/24 dev eth0"]
        _ip([*setup, f"route add default via {router}"], self.inside(host))


class Detour:
    """The way of all packets between one host and the others."""

    def __init__(self, delay_s: float) -> None:
        self._delay_s = delay_s
        self._stall: tuple[int, float, Callable[[], object]] | None = None

    def stall(self, passing: int, seconds: float, then: Callable[[], object]) -> None:
        """So many more TCP packets with data pass. At the next one, it calls `then`, and all packets wait so long."""
        self._stall = passing, seconds, then

    def call_off(self) -> None:
        self._stall = None

    def carry(self, device: int) -> None:
        packets: deque[tuple[float, bytes]] = deque()
        while True:
            if select.select([device], [], [], max(0, packets[0][0] - time.monotonic()) if packets else None)[0]:
                packet = os.read(device, 65536)
                packets.append((time.monotonic() + self._delay_s + self._stall_s(packet), packet))
            while packets and packets[0][0] <= time.monotonic():
                os.write(device, packets.popleft()[1])

    def _stall_s(self, packet: bytes) -> float:
        if (stall := self._stall) is None or not _has_tcp_data(packet):
            return 0.0
        passing, seconds, then = stall
        self._stall = (passing - 1, seconds, then) if passing else None
        if passing:
            return 0.0
        then()
        return seconds


def _has_tcp_data(packet: bytes) -> bool:
    tcp_at = (packet[0] & 15) * 4
    return packet[0] >> 4 == 4 and packet[9] == IPPROTO_TCP and len(packet) > tcp_at + (packet[tcp_at + 12] >> 4) * 4


def _blackholes(action: str, pairs: list[tuple[int, int]]) -> None:
    ways = [way for pair in pairs for way in permutations(map(address_of, pair))]
    _ip([f"rule {action} from {sender} to {receiver} blackhole" for sender, receiver in ways])


def _ip(commands: list[str], behind: Sequence[str] = ()) -> None:
    _run(["ip", "-batch", "-"], "\n".join(commands), behind)


def _run(program: list[str], script: str, behind: Sequence[str] = ()) -> None:
    done = subprocess.run([*behind, *program], input=f"{script}\n", text=True, capture_output=True, check=False)
    if done.returncode:
        raise BenchmarkError(f"{program[0]}: {done.stderr.strip()}")
