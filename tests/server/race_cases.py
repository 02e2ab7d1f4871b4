"""What twelve clients send at once, for each updating command.

A case is the line that prepares the keys, and the lines that the clients take in turn. $k, $a and $b are keys. $i is the number
of the client, and $j is 1, 2 or 3. $context and $version are those of $k before the race. If the reply of a command says
nothing, it races with one whose reply shows the order.
"""

from __future__ import annotations

from hashlib import sha1
from urllib.parse import quote

from checks.fuzzing.rdb_samples import payload_of
from msgspec import msgpack
from redis.lock import Lock

from ringwise.core.data.types import hyperloglog
from ringwise.core.data.types.stream_rows import Head, make_id
from ringwise.core.operations.saved_values import Member, SavedPart

TEXT, NUMBER, EXPIRING, ABSENT = "SET $k v", "SET $k 5", "SET $k v EX 9000", "PING"
SET, HASH, SORTED = "SADD $k m1 m2 m3 m4", "HSET $k m1 1 m2 2 m3 3", "ZADD $k 1 m1 2 m2 3 m3 4 m4"
SETS, SORTED_SETS = f"{SET}; SADD $a m1 m2; SADD $b m2 m5", f"{SORTED}; ZADD $a 1 m1 2 m2; ZADD $b 2 m2 5 m5"
PLACES = f"{SORTED}; GEOADD $k 1 1 here"
_TWELVE = range(1, 13)  # one for each client, so that none blocks
LIST, SHORT_LIST = (f"{name} $k {' '.join(f'm{at}' for at in _TWELVE)}" for name in ("RPUSH", "LPUSH"))
RANKING = "ZADD $k " + " ".join(f"{at} m{at}" for at in _TWELVE)
STREAM = "; ".join(f"XADD $k {at} f v" for at in _TWELVE) + "; XGROUP CREATE $k g 0"
DELIVERED = f"{STREAM}; XREADGROUP GROUP g c STREAMS $k >"
_NAMES = [f"p{number:0>200}" for number in range(24)]
PADDING = {  # that makes a collection an indexed one
    "SADD": " ".join(_NAMES),
    "RPUSH": " ".join(_NAMES),
    "XADD": "20 " + " ".join(_NAMES),
    "HSET": " ".join(f"{name} v" for name in _NAMES),
    "ZADD": " ".join(f"50 {name}" for name in _NAMES),
}
RELEASE, RELEASE_SHA = quote(Lock.LUA_RELEASE_SCRIPT), sha1(Lock.LUA_RELEASE_SCRIPT.encode()).hexdigest()
SWAP = quote(
    "#!lua name=race\nredis.register_function('swap', function(k, v) return redis.call('getset', k[1], v[1]) end)"
)
DENSE = quote(hyperloglog.as_redis(hyperloglog.of_elements([b"e1"])))
SAVED_COUNTER = quote(msgpack.encode(SavedPart("", 0, [Member(b"", b"100", 0, [7], True)], [(b"100", "", 0, 0)])))
PAYLOAD = quote(payload_of(0, b"\x0250", 9))

NO_UPDATES = {"mset", "setex", "psetex", "flushdb", "flushall"}  # neither reply nor result depends on a key
CASES = {
    "append": [(TEXT, "APPEND $k $i,"), (ABSENT, "APPEND $k $i,")],
    "bitfield": [(ABSENT, "BITFIELD $k INCRBY u8 #1 1 SET u4 0 $j")],
    "bitop": [("SET $a v", "BITOP XOR $k $k $a", "APPEND $k $i")],
    "blmove": [(SHORT_LIST, "BLMOVE $k $a LEFT RIGHT 0")],
    "blmpop": [(SHORT_LIST, "BLMPOP 0 2 $a $k LEFT")],
    "blpop": [(SHORT_LIST, "BLPOP $k 0")],
    "brpop": [(SHORT_LIST, "BRPOP $a $k 0", "RPOP $k")],
    "brpoplpush": [(SHORT_LIST, "BRPOPLPUSH $k $k 0")],
    "bzmpop": [(RANKING, "BZMPOP 0 1 $k MAX")],
    "bzpopmax": [(RANKING, "BZPOPMAX $k $a 0")],
    "bzpopmin": [(RANKING, "BZPOPMIN $k 0")],
    "copy": [("SET $a v", "COPY $a $k"), ("SET $a 50", "COPY $a $k REPLACE", "INCR $k")],
    "decr": [(NUMBER, "DECR $k")],
    "decrby": [(NUMBER, "DECRBY $k $j")],
    "del": [(TEXT, "DEL $k"), (NUMBER, "DEL $k", "INCR $k"), (SET, "DEL $k $a", "SADD $k m$j")],
    "delex": [(TEXT, "DELEX $k IFEQ v"), (TEXT, "DELEX $k")],
    "delifeq": [(TEXT, "DELIFEQ $k v")],
    "eval": [(TEXT, f"EVAL {RELEASE} 1 $k v")],
    "evalsha": [(TEXT, f"SCRIPT LOAD {RELEASE}; EVALSHA {RELEASE_SHA} 1 $k v")],
    "exec": [(ABSENT, "MULTI; INCR $k; APPEND $k 0; GET $k; EXEC"), (HASH, "MULTI; HLEN $k; HSET $k n$i v; EXEC")],
    "expire": [(TEXT, "EXPIRE $k ${j}000 NX"), (SET, "EXPIRE $k 0", "SADD $k m$j")],
    "expireat": [(EXPIRING, "EXPIREAT $k 180000${j}000 GT")],
    "fcall": [(f"FUNCTION LOAD REPLACE {SWAP}", "FCALL swap 1 $k $i")],
    "geoadd": [(SORTED, "GEOADD $k CH $j 1 m1"), (ABSENT, "GEOADD $k NX $i 1 m$j")],
    "georadius": [(PLACES, "GEORADIUS $k 1 1 200 km STORE $k", "GEOADD $k $j 1 m$i")],
    "georadiusbymember": [(PLACES, "GEORADIUSBYMEMBER $k here 200 km STORE $k", "GEOADD $k $j 1 m$i")],
    "geosearchstore": [(PLACES, "GEOSEARCHSTORE $k $k FROMLONLAT 1 1 BYBOX 300 300 km", "GEOADD $k $j 1 m$i")],
    "getdel": [(TEXT, "GETDEL $k"), (NUMBER, "GETDEL $k", "INCR $k")],
    "getex": [(TEXT, "GETEX $k EX ${j}000", "PERSIST $k"), (TEXT, "GETEX $k PXAT 1")],
    "getset": [(TEXT, "GETSET $k $i")],
    "hdel": [(HASH, "HDEL $k m$j"), (HASH, "HDEL $k m1", "HINCRBY $k m1 1")],
    "hexpire": [(HASH, "HEXPIRE $k 0 FIELDS 1 m1", "HINCRBY $k m1 1")],
    "hexpireat": [(HASH, "HEXPIREAT $k 400000${j}000 NX FIELDS 2 m1 m$j")],
    "hgetdel": [(HASH, "HGETDEL $k FIELDS 1 m$j")],
    "hgetex": [(HASH, "HGETEX $k PXAT 1 FIELDS 1 m$j")],
    "hincrby": [(HASH, "HINCRBY $k m1 $j")],
    "hincrbyfloat": [(HASH, "HINCRBYFLOAT $k m1 $j.5")],
    "hmset": [(HASH, "HMSET $k m1 ${j}00", "HINCRBY $k m1 1")],
    "hpersist": [(f"{HASH}; HEXPIREAT $k 4000000000 FIELDS 2 m1 m2", "HPERSIST $k FIELDS 1 m$j")],
    "hpexpire": [(HASH, "HPEXPIRE $k 0 FIELDS 1 m$j")],
    "hpexpireat": [(HASH, "HPEXPIREAT $k 400000${j}000000 LT FIELDS 1 m1")],
    "hset": [(HASH, "HSET $k n $j"), (ABSENT, "HSET $k n v", "SADD $k n", "INCR $k")],
    "hsetex": [(HASH, "HSETEX $k FNX EXAT 4000000000 FIELDS 1 n $i")],
    "hsetnx": [(HASH, "HSETNX $k n $i")],
    "incr": [(ABSENT, "INCR $k"), ("SETNX $k 5", "INCR $k")],
    "incrby": [(NUMBER, "INCRBY $k $j"), (ABSENT, f"INCRBY $k {2**61}")],
    "incrbyfloat": [(NUMBER, "INCRBYFLOAT $k $j.5")],
    "linsert": [(LIST, "LINSERT $k AFTER m1 n$j")],
    "lmove": [(SHORT_LIST, "LMOVE $k $a RIGHT LEFT", "LMOVE $k $b RIGHT LEFT")],
    "lmpop": [(SHORT_LIST, "LMPOP 2 $a $k RIGHT COUNT 2")],
    "lpop": [(LIST, "LPOP $k"), (ABSENT, "LPOP $k", "RPUSH $k $i")],
    "lpush": [(LIST, "LPUSH $k $i")],
    "lpushx": [("LPUSH $k m1", "LPUSHX $k n", "LPOP $k")],
    "lrem": [(SHORT_LIST, "LREM $k 1 m$j")],
    "lset": [(SHORT_LIST, "LSET $k 0 n", "LPOP $k")],
    "ltrim": [(SHORT_LIST, "LTRIM $k 1 -1", "LPOP $k")],
    "move": [(TEXT, "RW.AT local_quorum MOVE $k 1")],
    "msetnx": [(ABSENT, "MSETNX $k $i")],
    "persist": [(EXPIRING, "PERSIST $k")],
    "pexpire": [(HASH, "PEXPIRE $k ${j}000000 NX")],
    "pexpireat": [(SORTED, "PEXPIREAT $k 180000${j}000000 LT")],
    "pfadd": [(ABSENT, "PFADD $k e$j")],
    "pfmerge": [("PFADD $a e1 e4", "PFMERGE $k $a", "PFADD $k e$j")],
    "rename": [
        (TEXT, "RENAME $k $a", "RENAME $k $b"),
        ("SET $a 50", "RENAME $a $k", *["INCR $k"] * 11),
        (NUMBER, "RENAME $k $a", *["INCR $k"] * 11),
        ("INCR $k", "RENAME $k $a", *["INCR $k"] * 11),
        (HASH, "RENAME $k $a", *["HINCRBY $k m1 1"] * 11),
        (SORTED, "RENAME $k $a", *["ZINCRBY $k 1 m1"] * 11),
    ],
    "renamenx": [
        ("MSET $a 1 $b 2", "RENAMENX $a $k", "RENAMENX $b $k", *["SETNX $k 3"] * 10),
        (SET, "RENAMENX $k $a", "RENAMENX $k $b"),
    ],
    "restore": [(ABSENT, f"RESTORE $k 0 {PAYLOAD}"), (NUMBER, f"RESTORE $k 0 {PAYLOAD} REPLACE", "INCR $k")],
    "rpop": [(SHORT_LIST, "RPOP $k 2")],
    "rpoplpush": [(LIST, "RPOPLPUSH $k $a")],
    "rpush": [(ABSENT, "RPUSH $k $i $i")],
    "rpushx": [(SHORT_LIST, "RPUSHX $k $i")],
    "rw.at": [(NUMBER, "RW.AT strong INCR $k", "INCR $k"), (NUMBER, "RW.AT linearizable INCR $k")],
    "rw.cas": [(TEXT, "RW.CAS $k $version $i")],
    "rw.del": [(NUMBER, "RW.DEL $k", "INCR $k")],
    "rw.incr": [(NUMBER, "RW.INCR $k 1 SESSION s$i SEQ 1"), (NUMBER, "RW.INCR $k 1 SESSION s SEQ 1")],
    "rw.load": [(TEXT, "RW.LOAD $k $context list 0 $i")],
    "rw.merge": [(ABSENT, f"RW.MERGE $k {SAVED_COUNTER}", "INCR $k")],
    "rw.place": [(f"{TEXT}; SADD $a m", "RW.PLACE $a $k $context 0")],
    "rw.pfload": [(ABSENT, f"RW.PFLOAD $k {DENSE}", *["PFADD $k e$j"] * 4)],
    "rw.put": [(TEXT, "RW.PUT $k $i CONTEXT $context IFCURRENT")],
    "rw.xload": [(STREAM, f"RW.XLOAD $k {quote(Head(make_id(50, 0)).value())}", *["XADD $k 50-* f v"] * 4)],
    "sadd": [(SET, "SADD $k n$j"), (ABSENT, "SADD $k n")],
    "sdiffstore": [(SETS, "SDIFFSTORE $k $a $b", "SADD $k n"), (SETS, "SDIFFSTORE $k $k $a", "SADD $k n$j")],
    "set": [
        (TEXT, "SET $k $i GET"),
        (ABSENT, "SET $k $i NX"),
        (TEXT, "SET $k $i XX GET"),
        (TEXT, "SET $k $i IFEQ v"),
        (EXPIRING, "SET $k $j KEEPTTL", "PERSIST $k"),
    ],
    "setbit": [(ABSENT, "SETBIT $k $j 1"), (TEXT, "SETBIT $k 1 0")],
    "setnx": [(ABSENT, "SETNX $k $i")],
    "setrange": [(TEXT, "SETRANGE $k $j x")],
    "sinterstore": [(SETS, "SINTERSTORE $k $a $b", "SADD $k n"), (SETS, "SINTERSTORE $k $k $a", "SREM $k m$j")],
    "smove": [(SET, "SMOVE $k $a m$j", "SMOVE $k $b m$j")],
    "sort": [(LIST, "SORT $k ALPHA LIMIT 1 -1 STORE $k", "LPOP $k")],
    "spop": [(SET, "SPOP $k")],
    "srem": [(SET, "SREM $k m$j"), (SET, "SREM $k m1", "SADD $k m1")],
    "sunionstore": [(SETS, "SUNIONSTORE $k $a $b", "SADD $k n"), (SETS, "SUNIONSTORE $k $k $b", "SADD $k n$j")],
    "unlink": [(HASH, "UNLINK $k")],
    "xack": [(DELIVERED, "XACK $k g $j")],
    "xadd": [(STREAM, "XADD $k MAXLEN 13 30-* f $i"), (ABSENT, "XADD $k $j f $i")],
    "xautoclaim": [(f"{STREAM}; XCLAIM $k g c 0 1 2 3 FORCE TIME 1", "XAUTOCLAIM $k g c$i 900000 0 COUNT 1")],
    "xclaim": [(f"{STREAM}; XCLAIM $k g c 0 1 2 3 FORCE TIME 1", "XCLAIM $k g c$i 900000 $j")],
    "xdel": [(STREAM, "XDEL $k $j")],
    "xgroup": [(ABSENT, "XGROUP CREATE $k g$j $j MKSTREAM"), (DELIVERED, "XGROUP DELCONSUMER $k g c")],
    "xreadgroup": [(STREAM, "XREADGROUP GROUP g c$j COUNT 1 STREAMS $k >")],
    "xsetid": [(STREAM, "XSETID $k 30", *["XADD $k 30-* f v"] * 4)],
    "xtrim": [(STREAM, "XTRIM $k MAXLEN $j")],
    "zadd": [(SORTED, "ZADD $k NX $i n"), (SORTED, "ZADD $k GT CH $j m1"), (SORTED, "ZADD $k INCR 1 m1")],
    "zdiffstore": [
        (SORTED_SETS, "ZDIFFSTORE $k 2 $a $b", "ZINCRBY $k 1 n"),
        (SORTED_SETS, "ZDIFFSTORE $k 2 $k $a", "ZINCRBY $k 1 n"),
    ],
    "zincrby": [(SORTED, "ZINCRBY $k $j m1")],
    "zinterstore": [(SORTED_SETS, "ZINTERSTORE $k 2 $a $b", "ZINCRBY $k 1 n"), (SORTED_SETS, "ZINTERSTORE $k 2 $k $a")],
    "zmpop": [(SORTED, "ZMPOP 2 $a $k MIN")],
    "zpopmax": [(SORTED, "ZPOPMAX $k 2")],
    "zpopmin": [(SORTED, "ZPOPMIN $k"), (SORTED, "ZPOPMIN $k", "ZADD $k 0 n$j")],
    "zrangestore": [(SORTED_SETS, "ZRANGESTORE $k $a 0 0", "ZINCRBY $k 1 n"), (SORTED, "ZRANGESTORE $k $k 1 -1")],
    "zrem": [(SORTED, "ZREM $k m$j")],
    "zremrangebylex": [("ZADD $k 50 m1 50 m2 50 m3", "ZREMRANGEBYLEX $k - [m$j")],
    "zremrangebyrank": [(SORTED, "ZREMRANGEBYRANK $k 0 0")],
    "zremrangebyscore": [(SORTED, "ZREMRANGEBYSCORE $k 0 $j")],
    "zunionstore": [(SORTED_SETS, "ZUNIONSTORE $k 2 $a $b", "ZINCRBY $k 1 n"), (SORTED_SETS, "ZUNIONSTORE $k 2 $k $a")],
}


def in_both_sizes(cases):
    for prepare, *lines in cases:
        yield prepare, *lines
        if (name := prepare.split()[0]) in PADDING:
            yield f"{prepare}; {name} $k {PADDING[name]}", *lines
