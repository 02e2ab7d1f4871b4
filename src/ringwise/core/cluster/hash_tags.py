"""Hash tags, as in Redis Cluster: only the part of a key between `{` and `}` is hashed, so keys can share a slot (R12)."""

import re

HASHTAG = ord("{")  # finding a byte by its number costs a third
# No hash tag can contain a `}`. So the receipt (R19) of a key such as `jobs}1` names its group at its end.
_group_at_end = re.compile(rb"\{\}receipt:[0-9a-f]{20}:[0-9a-f]+:[0-9a-f]+:(.+)", re.DOTALL).fullmatch


def tag_of(key: bytes) -> bytes:
    """Returns the text between the key's first `{` and the next `}`, or else the whole key. An empty `{}` is no hash tag."""
    if HASHTAG not in key:
        return key
    if (end := key.find(b"}", start := key.find(b"{") + 1)) > start:
        return key[start:end]
    return receipt[1] if (receipt := _group_at_end(key)) else key


def can_be_tag(group: bytes) -> bool:
    """Returns whether the name of a group can be written as a hash tag, which is so if the name contains no `}`."""
    return b"}" not in group
