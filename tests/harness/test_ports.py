"""Two servers never get the same port, whichever processes start them."""

import socket
import subprocess
import sys
from pathlib import Path

import pytest
from harness import ports


def test_ports_stay_reserved_while_no_server_listens():
    first = ports.free_base()
    program = f"from harness import ports; print(ports._reserve([{first}]))"
    assert subprocess.check_output([sys.executable, "-c", program], cwd=Path(__file__).parents[2]) == b"False\n"


def test_clusters_do_not_overlap_when_they_grow():
    clusters = [(ports.free_base(3), ports.NODES) for _ in range(10)] + [(ports.free_base(30), 30)]
    used = [first + kind + node for first, nodes in clusters for kind in ports.KINDS for node in range(nodes)]
    assert len(set(used)) == len(used)
    assert max(used) < 32_768


@pytest.fixture
def only_block(monkeypatch):
    """A block that no other process takes, with another lock."""
    first, lock = ports.free_base(), ports.free_base()
    monkeypatch.setattr(ports, "BLOCKS", [min(first, lock)])
    monkeypatch.setattr(ports, "FIRST_LOCK", max(first, lock))
    return min(first, lock)


def test_a_scope_gives_its_ports_back(only_block):
    with ports.scope():
        assert ports.free_ports() == only_block
        with pytest.raises(OSError, match="no free block"):
            ports.free_ports()
    assert ports.free_ports() == only_block


@pytest.mark.parametrize("protocol", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
def test_a_port_of_another_program_is_left_alone(only_block, protocol):
    with socket.socket(type=protocol) as other:
        other.bind(("127.0.0.1", only_block + 2005))
        with pytest.raises(OSError, match="no free block"):
            ports.free_ports()
    assert ports.free_ports() == only_block
