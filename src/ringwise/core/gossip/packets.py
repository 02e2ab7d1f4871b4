"""The packets of SWIM: `version u8 | msgpack`.

      Ping ------------------> target      PingRequest --> helper -- Ping --> target
      <------------------ Ack                 <---- Ack or Nack --- <-- Ack --

Every packet carries the present state of its sender (`me`), and updates about other members. So the receiver learns at first hand
of a member that restarted, moved or refuted a suspicion. A packet fits into a datagram that networks do not split. Only `Sync`,
which travels over a link, may be longer.

Only a member itself makes its incarnations. Incarnation 0 means that nothing was heard of a member yet. It has the address of the
document then, and no packet needs to carry that.
"""

from __future__ import annotations

import enum
from typing import Annotated, NamedTuple

import msgspec
from msgspec import Meta

from ringwise.core.cluster.document import NODE_ID_BYTES, NodeId
from ringwise.core.cluster.document_changes import MEMBERS_MAX
from ringwise.wire.frame import MALFORMED

VERSION = 1
DATAGRAM_BYTES_MAX = 1_400  # below the 1,500 of Ethernet, with room for tunnels
SYNC_BYTES_MAX = 512 * 1024  # 1,024 members with the longest host names
HOST_BYTES_MAX = 253  # a DNS name; an update has less than 320 bytes then, and three fit into any datagram
INCARNATION_MAX = 1 << 53  # wall-clock milliseconds for 285,000 years

Id = Annotated[bytes, Meta(min_length=NODE_ID_BYTES, max_length=NODE_ID_BYTES)]
Host = Annotated[str, Meta(max_length=HOST_BYTES_MAX)]
Port = Annotated[int, Meta(ge=0, le=65_535)]
Number = Annotated[int, Meta(ge=0, lt=1 << 32)]


class Address(msgspec.Struct, array_like=True, frozen=True, order=True):
    host: Host
    peer_port: Port
    port: Port
    http_port: Port
    cluster_port: Port


class State(enum.IntEnum):
    """What gossip reports about a member. The report with the higher incarnation wins, and then the greater state."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2
    LEFT = 3


class Update(msgspec.Struct, array_like=True, frozen=True):
    node: Id
    incarnation: Annotated[int, Meta(ge=0, le=INCARNATION_MAX)]
    state: State
    address: Address | None  # None if the incarnation is 0, and only then
    # The member that suspects the node. It tells independent confirmations apart.
    accuser: Annotated[bytes, Meta(max_length=NODE_ID_BYTES)] = b""


class _Packet(msgspec.Struct, array_like=True, frozen=True):
    me: Update
    updates: Annotated[list[Update], Meta(max_length=MEMBERS_MAX)]


class _ProbePacket(_Packet, frozen=True):
    number: Number  # of the probe
    target: Id  # the member that is probed: another one that has its old address must not answer


class Ping(_ProbePacket, frozen=True, tag=1):
    reliable: bool = False  # sent over a link, and so is the answer


class Ack(_ProbePacket, frozen=True, tag=2):
    """Says that `target` has answered a ping. It comes from that member, or from a helper."""


class PingRequest(_ProbePacket, frozen=True, tag=3):
    """Asks the receiver to ping the member `target` on the sender's behalf."""


class Nack(_ProbePacket, frozen=True, tag=4):
    """Says that `target` has not answered a helper yet. The receiver thereby learns that its own network works."""


class Updates(_Packet, frozen=True, tag=5):
    """Carries updates when there is no ping or answer to attach them to."""


class Sync(_Packet, frozen=True, tag=6):
    """Carries all that the sender knows about the members. The receiver answers with a Sync of its own (push-pull)."""

    answer: bool


Packet = Ping | Ack | PingRequest | Nack | Updates | Sync


class Outgoing(NamedTuple):
    to: NodeId
    address: Address | None
    payload: bytes
    reliable: bool  # over the TCP link to this member, otherwise as a UDP datagram


class BadPacket(Exception):
    """The bytes are no packet of this version of the protocol."""


def encode(packet: Packet) -> bytes:
    return _PREFIX + _encoder.encode(packet)


def decode(payload: bytes) -> Packet:
    """Decodes a gossip packet. Raises BadPacket if it is too long, malformed, of another version, or has an invalid sender."""
    if len(payload) > SYNC_BYTES_MAX or payload[:1] != _PREFIX:
        raise BadPacket(f"{len(payload)} bytes that do not begin with version {VERSION}")
    try:
        packet = _decoder.decode(memoryview(payload)[1:])
    except MALFORMED as error:
        raise BadPacket(f"no packet: {error}") from error
    if packet.me.state not in (State.ALIVE, State.LEFT) or not is_valid(packet.me):
        raise BadPacket("a sender is alive or leaves, and has an address")
    return packet


def is_valid(update: Update) -> bool:
    """Returns whether an update has an address with an ASCII host, or else incarnation 0 and no address."""
    if update.address is None:
        return update.incarnation == 0
    return update.incarnation > 0 and update.address.host.isascii()


def size(update: Update) -> int:
    return len(_encoder.encode(update))


_PREFIX = bytes([VERSION])
_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Packet] = msgspec.msgpack.Decoder(Packet)
