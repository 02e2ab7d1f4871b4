"""Why a node refuses commands that Redis would have run. `ringwise status` lists them, because libraries may swallow errors.

A refusal is known by the words of its reply, since these are all that arrives from the owner that ran a command.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import NamedTuple

NOT_SERVED = "not_served"
ACROSS_KEYS = "across_keys"
IN_SCRIPT = "command_in_script"
SCRIPTS = frozenset(("eval", "eval_ro", "evalsha", "evalsha_ro", "fcall", "fcall_ro"))
_REPLY_BYTES = 512  # an error reply names its reason within so many bytes


class Reason(NamedTuple):
    words: str  # a regular expression
    text: str  # follows "refused, because"
    remedy: str = ""


# If several reasons match, the match that begins first in the reply counts. A tie goes to the first reason in this table.
REASONS = {
    NOT_SERVED: Reason(r"not served|[Uu]nknown (?:Redis |sub)?command(?! or category)", "they are not served"),
    IN_SCRIPT: Reason(r"not allowed from script", "a script calls a command that is not served there"),
    ACROSS_KEYS: Reason(
        r"^-(?:CROSSSLOT|EXECABORT) .*--grouped",
        "their keys are in different groups",
        "any keys work together in a grouped bucket: run 'ringwise bucket set 1 --grouped', "
        "and end the client's URL with /1",
    ),
    "key_size": Reason(r"the key has \d+ bytes", "a key is too long (--key-bytes-max)"),
    "value_size": Reason(r"the value has \d+ bytes", "a value is too long (--value-bytes-max)"),
    "collection_size": Reason(r"--collection-bytes-max", "a collection would grow too large (--collection-bytes-max)"),
    "size": Reason(
        r"^-\w+ a (?:step|transaction) may change|(?:ha(?:s|ve)|take|request of) more than \d+ bytes|a request has at most"
        r"|the pattern has \d+ bytes|more than \d+ keys match",
        "a request, its changes or its reply are too large",
    ),
    "script_time": Reason(r"--script-ms-max", "a script ran too long (--script-ms-max)"),
    "script_memory": Reason(r"MiB of memory|its reply is nested", "a script needs too much memory"),
    "one_step": Reason(
        r"^-CROSSSLOT|it must be (?:atomic|one step)",
        "they cannot run as one transaction",
        "see docs/use/transactions.md",
    ),
}
_ANY = re.compile("|".join(f"(?P<{name}>{reason.words})" for name, reason in REASONS.items()).encode())


def reason_in(reply: bytes) -> str | None:
    """Returns the key in REASONS whose words an error reply contains, or None if the reply matches no reason."""
    return _reason_in(reply[:_REPLY_BYTES])


@lru_cache(maxsize=256)
def _reason_in(start: bytes) -> str | None:
    """Returns the key in REASONS whose words the start of an error reply contains, or None. Results are cached, because a
    search takes longer than a command, and a node in trouble gives the same error many times.
    """
    found = _ANY.search(start)
    return found.lastgroup if found else None


def field_of(reason: str) -> str:
    """Returns the name of the INFO field that counts, for each command, the refusals for this reason."""
    return "refused_commands" if reason == NOT_SERVED else f"refused_for_{reason}"
