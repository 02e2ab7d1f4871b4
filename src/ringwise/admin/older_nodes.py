"""Recognises the error replies with which a node of an earlier release refuses what it does not know (T6).

Those releases give these errors no code of their own, but their words can no longer change.
"""

import re


def lacks_command(reply: str) -> bool:
    """Returns whether an error reply says that the node, or another member of its cluster, does not know the command."""
    return re.search(r"unknown command|RW\.\w+ needs all members", reply) is not None


def lacks_arguments(reply: str) -> bool:
    """Returns whether an error reply says that the node knows the command, but not with these arguments."""
    return reply.startswith(("ERR syntax error", "ERR wrong number of arguments"))


def lacks_subcommand(reply: str) -> bool:
    """Returns whether an error reply means that the node does not know a subcommand that every user may call.

    An older node may take the unknown subcommand for an administrative one, and reply with NOPERM.
    """
    return lacks_arguments(reply) or reply.startswith("NOPERM this needs the admin")
