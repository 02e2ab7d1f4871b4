"""Each command of the table costs what it touches of a collection in pages, through an owner and through any other node."""

from itertools import count
from urllib.parse import quote

import pytest
from msgspec import msgpack
from sim.link import MemoryLink
from tests.server.race_cases import PAYLOAD
from tests.server.racing import Racing

from ringwise.core.data.collections import indexed_collection
from ringwise.core.data.collections.head import Generation
from ringwise.core.data.collections.pages import Branch, Snapshot, reference_to
from ringwise.core.data.types.or_set import MEMBER
from ringwise.core.operations.saved_values import Member, SavedPart
from ringwise.server.commands.table import TABLE

PAGES_MAX, BYTES_MAX = 14, 16_000  # of all nodes together. A collection has over 56 pages, and 400,000 bytes
NAMES = ["m", *(f"{number:0>1000}" for number in range(400))]
FILLS = {
    "hash": "HSET k " + " ".join(f"{name} 1" for name in NAMES),
    "set": "SADD k " + " ".join(NAMES),
    "zset": "ZADD k " + " ".join(f"0 {name}" for name in NAMES),
    "list": "RPUSH k " + " ".join(NAMES),
    "stream": "MULTI; "
    + "".join(f"XADD k {at} f {name}; " for at, name in enumerate(NAMES, 1))
    + "XGROUP CREATE k g 0; XREADGROUP GROUP g c COUNT 1 STREAMS k >; EXEC",
}
# The commands that take these arguments. K is the collection, and J an absent key.
ARGUMENTS = {
    "K": """bitcount decr del delex exists expiretime get getdel getex hgetall hkeys hlen hrandfield hvals incr llen lpop
        memory|usage object|encoding object|freq object|idletime object|refcount persist pexpiretime pttl rpop rw.del
        rw.dump rw.explain rw.xdump scard smembers spop srandmember strlen ttl type watch xinfo|groups xinfo|stream xlen zcard
        zpopmax zpopmin zrandmember""",
    "K %00": "rw.dumpcopy",
    "K J": "lcs mget pfcount rpoplpush touch unlink",
    "J K": "pfmerge",
    "K m": """append delifeq getset hdel hexists hget hmget hstrlen lpos lpush lpushx mset msetnx pfadd rpush rpushx rw.pfload
        rw.put rw.xload sadd set setnx sismember smismember srem zmscore zrank zrem zrevrank zscore""",
    "K 1": "bitpos decrby getbit incrby incrbyfloat lindex xdel",
    "K 9000000000000": "expire expireat pexpire pexpireat xsetid",
    "K 1 1": """getrange lrange setbit substr xrange xrevrange zcount zrange zrangebyscore zremrangebyrank zremrangebyscore
        zrevrange zrevrangebyscore""",
    "K 1 m": "lrem lset rw.cas setrange zadd zincrby",
    "K 9000 m": "psetex setex",
    "K m 1": "hincrby hincrbyfloat hmset hset hsetnx",
    "K 1 1 m": "geoadd",
    "K m m": "geodist geohash geopos",
    "K 1 1 1 km": "georadius georadius_ro",
    "K m 1 km": "georadiusbymember georadiusbymember_ro",
    "K FROMLONLAT 1 1 BYBOX 1 1 km": "geosearch",
    "K BY nosort LIMIT 1 1": "sort sort_ro",
    "K [m [m": "zlexcount zrangebylex zremrangebylex zrevrangebylex",
    "K 0 COUNT 2": "hscan sscan zscan",
    "K GET u8 0": "bitfield bitfield_ro",
    "K FIELDS 1 m": "hexpiretime hgetdel hgetex hpersist hpexpiretime hpttl httl",
    "K 9000000000 FIELDS 1 m": "hexpire hexpireat hpexpire hpexpireat",
    "K FIELDS 1 m 2": "hsetex",
    "NOT J K": "bitop",
    "K J 1": "blpop brpop brpoplpush bzpopmax bzpopmin",
    "K J LEFT LEFT": "lmove",
    "K J LEFT LEFT 1": "blmove",
    "2 J K LEFT": "lmpop",
    "1 2 J K LEFT": "blmpop",
    "2 J K MIN": "zmpop",
    "1 2 J K MIN": "bzmpop",
    "K J m": "smove",
    "K BEFORE m n": "linsert",
    "K 1 -1": "ltrim",
    "K %00 set 0 m": "rw.load",
    f"K {quote(msgpack.encode(SavedPart(MEMBER, 0, [Member(b'n')])))}": "rw.merge",
    f"K 0 {PAYLOAD} REPLACE": "restore",
    "K 1 SESSION s SEQ 1": "rw.incr",
    "strong TYPE K": "rw.at",
    "return(redis.call('type',KEYS[1])) 1 K": "eval eval_ro evalsha evalsha_ro fcall fcall_ro",
    "K 999 f v": "xadd",
    "K MAXLEN 400": "xtrim",
    "K g": "xgroup|destroy xinfo|consumers xpending",
    "K g 1": "xack xgroup|setid",
    "K h 1": "xgroup|create",
    "K g c": "xgroup|createconsumer xgroup|delconsumer",
    "K g d 0 1": "xautoclaim xclaim",
    "COUNT 1 STREAMS K K J 0 $ 0": "xread",
    "GROUP g c COUNT 999 STREAMS K 0": "xreadgroup",
}
LINES = {name: f"{name.replace('|', ' ')} {words}" for words, names in ARGUMENTS.items() for name in names.split()}
RETURN_ALL = {"hash": {"hgetall", "hkeys", "hvals"}, "set": {"smembers", "sort", "sort_ro"}, "stream": {"rw.xdump"}}
RETURN_ALL["zset"] = {"georadiusbymember", "georadiusbymember_ro"}  # equal scores are one place
TOUCH_ALL = """copy dump geosearchstore move rename renamenx rw.get rw.place
    sdiff sdiffstore sinter sintercard sinterstore sunion sunionstore zdiff zdiffstore
    zinter zintercard zinterstore zrangestore zunion zunionstore"""
BY_CHANCE_OR_TIME = """hpttl hrandfield httl memory|usage pttl rw.del rw.dump rw.dumpcopy rw.explain rw.put spop srandmember
    xinfo|consumers zrandmember"""
ROWS = TABLE.commands.values()
ON_KEYS = [row.name for row in ROWS if row.keys[0] or row.find_keys]
ON_KEYS += [f"{row.name}|{each.name}" for row in ROWS for each in row.subcommands if each.keys[0]]


class CountedPages(Snapshot):
    def __init__(self):
        super().__init__()
        self.pages, self.read = {}, set()

    def load(self, reference):
        self.read.add(reference)
        return self.pages[reference]

    def generation_of(self, key):
        return Generation(bytes(16))

    def stored(self, page):
        if not isinstance(page, Branch):
            return page
        references = []
        for child in map(self.stored, page.children):
            references.append(reference_to(child, len(self.pages)))
            self.pages[references[-1]] = child
        return Branch(page.keys, references, page.counts, page.height)


@pytest.mark.parametrize("kind", FILLS)
def test_a_command_reads_few_pages_and_sends_few_bytes(kind, monkeypatch):
    source, cluster, pages, sent, numbers = Racing(1), Racing(4), CountedPages(), [], count()
    source.client()(FILLS[kind])
    state, bucket, flush = source.record("k"), cluster.nodes[0].bucket, MemoryLink.flush
    trees = [tree.with_root(pages.stored(tree.root), pages) for tree in state.trees]
    assert len(pages.pages) > 4 * PAGES_MAX
    cluster.pass_time(source.wall_ms - cluster.wall_ms + 10)
    monkeypatch.setattr(MemoryLink, "flush", lambda link: sent.extend(link.outbox) or flush(link))

    def run(line, is_owner):
        key = f"key{next(numbers)}"
        slot = bucket.slot_of(key.encode())
        owners = cluster.nodes[0].topology.serving[slot]
        for owner in owners:
            cluster.by_id[owner].store.put(
                slot, bucket.row_key(key.encode()), b"", indexed_collection.with_trees(state, trees)
            )
        for each in (pages.read, sent, indexed_collection._encoded):
            each.clear()
        node = next(each for each in cluster.nodes if (each.id in owners) == is_owner)
        reply = cluster.client(node)(" ".join({"K": key, "J": f"{key}j"}.get(word, word) for word in line.split()))
        cluster.run()
        if len(pages.read) > PAGES_MAX or sum(map(len, sent)) > BYTES_MAX:
            wrong.append((line, is_owner, len(pages.read), sum(map(len, sent))))
        return repr(reply).replace(key, "K")

    wrong = []
    for name in sorted({*ON_KEYS} - {*TOUCH_ALL.split(), *RETURN_ALL.get(kind, ())}):
        here, there = run(LINES[name], True), run(LINES[name], False)
        is_failure = any(
            text in here + there for text in ("QUORUM", "UNKNOWN", "TOOLATE", "internal", "syntax", "number of")
        )
        if is_failure or (here != there and name not in BY_CHANCE_OR_TIME.split()):
            wrong.append((name, here[:80], there[:80]))
    assert not wrong, "\n".join(map(str, wrong))
