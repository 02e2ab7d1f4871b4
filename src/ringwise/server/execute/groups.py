"""Which groups the keys of a command are in (R12), and whether its step may cross them (R17)."""

from __future__ import annotations

from collections.abc import Collection

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.hash_tags import HASHTAG
from ringwise.core.consistency import LOCAL, Level
from ringwise.server.connection.clients import Client
from ringwise.server.execute.arguments import can_be, distinct
from ringwise.server.execute.call import Call
from ringwise.server.execute.key_step import ARGUMENTS_MAX, BYTES_MAX


def is_one_group(bucket: Bucket, keys: Collection[bytes]) -> bool:
    return len(keys) < 2 or len({*map(bucket.group_of, keys)}) == 1


def keys_of_step(call: Call) -> list[bytes]:
    """Returns the keys of a command if it runs as one step on their group, and else an empty list."""
    bucket = call.node.bucket
    command = call.command
    line = call.arguments
    if not (bucket.grouped or (command.keys[1] != 1 and HASHTAG in b"".join(command.keys_of(line)))):
        return []
    if len(line) > ARGUMENTS_MAX or bucket.merge or command.group == "ringwise":
        return []
    keys = keys_of(call)
    is_step = (bucket.grouped or len(keys) > 1) and is_one_group(bucket, keys) and sum(map(len, line)) <= BYTES_MAX
    return keys if is_step else []


def keys_of(call: Call) -> list[bytes]:
    """Returns the keys that the call names, without duplicates and without keys that are empty or too long."""
    keys = call.command.keys_of(call.arguments)
    return keys if len(keys) == 1 and can_be(call, keys[0]) else [key for key in distinct(keys) if can_be(call, key)]


def may_cross(client: Client) -> bool:
    """Returns whether the client's steps may span groups. On the cluster port, a client expects the error instead."""
    return not (client.node.bucket.grouped or client.profile.on_cluster_port)


def has_majority(level: Level) -> bool:
    """Returns whether steps at this level may wait for a majority: the level is not local, and neither R nor W is 1."""
    return level.read_scope != LOCAL and level.write_scope != LOCAL and 1 not in (level.r, level.w)


def wants_one_moment(bucket: Bucket, level: Level) -> bool:
    """Returns whether a read or deletion of several keys tries to be one transaction (R23). It does not if availability was
    chosen, nor at the default level `local_quorum`, because a transaction would involve other data centres.
    """
    return not (level.is_default or bucket.prefers_availability(level))


def moves_across(call: Call) -> bool:
    """Returns whether a move between groups, such as RENAME, runs as one transaction rather than as several steps."""
    return has_majority(call.level) and call.node.bucket.rules.conditions == "agreed" and may_cross(call.client)
