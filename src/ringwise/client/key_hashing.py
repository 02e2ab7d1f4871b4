"""`hash_keys=True`: the cluster stores a 128-bit digest in the place of a long key.

    stored key    0xFF | {hashtag}, if the key has one | BLAKE2b-128 of the whole key

Invariants
* Two keys share a stored key only if their digests collide. The hash is cryptographic, because users may choose the keys.
* Keys with the same hashtag stay in the same slot, whether they are short or long.
* Stored data depend on this format, so it must never change.
"""

from __future__ import annotations

from hashlib import blake2b

from ringwise.client.commands import Text, as_bytes

SHORT_BYTES_MAX = 32  # a digest would save little, and people can read the key
DIGEST_BYTES = 16
MARK = b"\xff"  # no UTF-8 text has this byte


class StoredKey(bytes):
    """A key as `scan` has found it in the cluster. It is not hashed again."""

    __slots__ = ()


def stored_key(key: Text) -> bytes:
    """Returns the name under which a client with `hash_keys=True` stores this key: a short key itself, or else its digest.

    Raises TypeError unless the key is bytes or str.
    """
    key = as_bytes(key, "key")
    # A short key that begins with 0xFF is hashed too, or it could pose as the digest of another key.
    if isinstance(key, StoredKey) or (len(key) <= SHORT_BYTES_MAX and not key.startswith(MARK)):
        return key
    tag, closed, _ = key.partition(b"{")[2].partition(b"}")
    if not tag or not closed:
        return MARK + _digest(key)
    if len(tag) > SHORT_BYTES_MAX:  # as in a key that is JSON
        tag = _digest(tag)[:4].hex().encode()
    return b"%b{%b}%b" % (MARK, tag, _digest(key))


def _digest(text: bytes) -> bytes:
    return blake2b(text, digest_size=DIGEST_BYTES).digest()
