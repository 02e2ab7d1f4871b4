"""Publish and subscribe (R13). Channels belong to the cluster, not to a bucket or a slot: any node serves any of them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from ringwise.core.cluster.document import NodeId
from ringwise.core.config import NodeConfig
from ringwise.core.errors import NotReady, OverLimit, ValueTooLong
from ringwise.core.glob import PATTERN_BYTES_MAX, matcher
from ringwise.core.pubsub.subscriptions import CHANNEL, PATTERN, SHARD_CHANNEL
from ringwise.server.connection.clients import Client
from ringwise.server.errors import CommandError, wrong_options
from ringwise.server.execute.call import Call
from ringwise.wire.replies import Value, bulk, integer, push
from ringwise.wire.resp import Request

SUBSCRIPTIONS_MAX = 100_000  # of a connection; they end in one turn, and every node keeps them


def subscribe(call: Call, kind: bytes = CHANNEL) -> None:
    client = call.client
    command = call.arguments[0].lower()
    names = [_checked_name(call.node.config, name, kind) for name in call.arguments[1:]]
    _check_member(call)
    if sum(map(len, client.subscriber.topics.values())) + len(names) > SUBSCRIPTIONS_MAX:
        raise CommandError(f"ERR a connection has at most {SUBSCRIPTIONS_MAX} subscriptions")
    replies = []
    for name in names:
        client.subscriber.subscribe(kind, name)
        replies.append(_confirmation(client, command, kind, name))
    _confirm(call, replies)


def unsubscribe(call: Call, kind: bytes = CHANNEL) -> None:
    """Ends the client's subscriptions to the named channels or patterns, or without names all subscriptions of this kind."""
    client = call.client
    command = call.arguments[0].lower()
    replies = []
    for name in call.arguments[1:] or list(client.subscriber.topics.get(kind, ())):
        client.subscriber.unsubscribe(kind, name)
        replies.append(_confirmation(client, command, kind, name))
    _confirm(call, replies or [_confirmation(client, command, kind, None)])


def _confirmation(client: Client, command: bytes, kind: bytes, name: bytes | None) -> bytes:
    kinds = (SHARD_CHANNEL,) if kind == SHARD_CHANNEL else (CHANNEL, PATTERN)
    count = sum(map(client.subscriber.count, kinds))
    return push([bulk(command), client.null if name is None else bulk(name), integer(count)], client.protocol)


def _confirm(call: Call, replies: list[bytes]) -> None:
    call.node.pubsub.confirm(call.client.transport.guarded(lambda _: call.reply(b"".join(replies))))


def publish(call: Call) -> None:
    """Publishes a message, and answers with the number of receivers. While delivery is congested, the connection waits."""
    channel, message, sharded = checked(call.node.config, call.arguments)
    _check_member(call)
    broker = call.node.pubsub
    reply = integer(broker.publish(channel, message, sharded))
    if broker.is_congested:
        call.hold_back_others()
        broker.after_congestion(call.client.transport.guarded(lambda _: call.reply(reply)))
    else:
        call.reply(reply)


def checked(config: NodeConfig, arguments: Request) -> tuple[bytes, bytes, bool]:
    """Returns the channel and the message of a line, and whether it is SPUBLISH. Raises a Failure if either is too long."""
    command, channel, message = arguments
    if len(message) > config.value_bytes_max:
        raise ValueTooLong(len(message), config.value_bytes_max)
    return _checked_name(config, channel, CHANNEL), message, command.lower() == b"spublish"


def _checked_name(config: NodeConfig, name: bytes, kind: bytes) -> bytes:
    """Returns the name of a channel or a pattern, or raises OverLimit if it is too long. A channel may be longer than a
    pattern, because the channel of a key event contains a whole key.
    """
    noun, limit = (
        ("pattern", PATTERN_BYTES_MAX) if kind == PATTERN else ("channel", PATTERN_BYTES_MAX + config.key_bytes_max)
    )
    if len(name) > limit:
        raise OverLimit(f"a {noun} has at most {limit} bytes")
    return name


def _check_member(call: Call) -> None:
    if call.node.id not in call.node.topology.members:
        raise NotReady


def channels(call: Call, kind: bytes = CHANNEL) -> None:
    if len(call.arguments) > 3:
        raise CommandError(wrong_options(call.arguments))
    matches = matcher(_checked_name(call.node.config, call.arguments[2], PATTERN) if call.arguments[2:] else b"*")
    call.answer([name for name in _in_use(call, kind) if matches(name)])


def numsub(call: Call, kind: bytes = CHANNEL) -> None:
    counts = call.node.pubsub.subscriptions.counts
    reply: list[Value] = []
    for name in call.arguments[2:]:
        reply += (name, _count(call, counts.get(kind + name, {})) if call.client.login.rights.hears(name) else 0)
    call.answer(reply)


def numpat(call: Call) -> None:
    call.answer(count_in_use(call, PATTERN))


def count_in_use(call: Call, kind: bytes) -> int:
    return sum(1 for _ in _in_use(call, kind))


def _in_use(call: Call, kind: bytes) -> Iterator[bytes]:
    topics = call.node.pubsub.subscriptions.of_kind(kind)
    hears = call.client.login.rights.hears
    return (name for name, counts in topics if _count(call, counts) and hears(name))


def _count(call: Call, counts: Mapping[NodeId, int]) -> int:
    """Returns the number of subscribers in the cluster, given their `counts` by node. On the cluster port, it returns only
    this node's count, because those clients add up the replies of all nodes.
    """
    return counts.get(call.node.id, 0) if call.client.profile.on_cluster_port else call.node.pubsub.total(counts)
