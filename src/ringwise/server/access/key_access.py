"""Whether a command needs the right to read a key, or to write it. These are the access flags of Redis's key specifications."""

from __future__ import annotations

from ringwise.wire.resp import Request

# Either right is enough for a command that reveals only what the reply to a write would reveal, such as a length.
EITHER, READ, WRITE, BOTH = range(4)

# For the first key, and for the others. Any other command needs READ if it only reads, and else WRITE.
_NAMES = {
    (EITHER, EITHER): (
        "exists hexists hlen hstrlen llen memory|usage object|encoding object|freq object|idletime object|refcount scard "
        "sismember strlen touch type watch xlen zcard"
    ),
    (BOTH, BOTH): (
        "blmpop blpop brpop bzmpop bzpopmax bzpopmin decr decrby delifeq eval evalsha fcall getdel getex getset hgetdel "
        "hgetex hincrby hincrbyfloat incr incrby incrbyfloat lmpop lpop move rpop rw.incr setbit spop "
        "zincrby zmpop zpopmax zpopmin"
    ),
    (WRITE, READ): (
        "bitop geosearchstore sdiffstore sinterstore sunionstore zdiffstore zinterstore zrangestore zunionstore"
    ),
    (BOTH, WRITE): "blmove brpoplpush lmove rename renamenx rpoplpush rw.place smove",
    (READ, READ): "xreadgroup",
    (READ, WRITE): "copy georadius georadiusbymember sort",
    (BOTH, READ): "pfmerge",
}
_BY_NAME = {name: needs for needs, names in _NAMES.items() for name in names.split()}


def needs_of(name: str, only_reads: bool, line: Request) -> tuple[int, int]:
    """Returns the access that a line needs to its first key, and the access that it needs to its other keys."""
    if name == "set" and not {b"GET", b"IFEQ", b"IFNE"}.isdisjoint(map(bytes.upper, line[3:])):
        return BOTH, BOTH
    if name == "bitfield":
        need = READ if {b"SET", b"INCRBY"}.isdisjoint(map(bytes.upper, line[2:])) else BOTH
        return need, need
    return _BY_NAME.get(name) or ((READ, READ) if only_reads else (WRITE, WRITE))
