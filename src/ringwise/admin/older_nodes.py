"""Recognises the error replies with which a node of an earlier release refuses what it does not know (T6).

Those releases give these errors no code of their own, but their words can no longer change.
"""

import re


def lacks_command(reply: str) -> bool:
    """Returns whether the node, or another member of its cluster, does not know the command."""
    return re.search(r"unknown command|RW\.\w+ needs all members", reply) is not None


def lacks_arguments(reply: str) -> bool:
    """Returns whether the node knows the command, but not with these arguments."""
    return reply.startswith(("ERR syntax error", "ERR wrong number of arguments"))


def lacks_subcommand(reply: str) -> bool:
    """Returns whether it does not know a subcommand that is open to all. It may take that for one of the admin."""
    return lacks_arguments(reply) or reply.startswith("NOPERM this needs the admin")
