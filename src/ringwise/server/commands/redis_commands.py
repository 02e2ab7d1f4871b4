"""The commands of Redis 7.2, by the groups of its COMMAND DOCS. Client libraries may send any of them."""

from __future__ import annotations

REDIS_COMMANDS: dict[str, str] = {
    "bitmap": "bitcount bitfield bitfield_ro bitop bitpos getbit setbit",
    "cluster": "asking cluster readonly readwrite",
    "connection": "auth client echo hello ping quit reset select",
    "generic": (
        "copy del dump exists expire expireat expiretime keys migrate move object persist pexpire pexpireat pexpiretime "
        "pttl randomkey rename renamenx restore scan sort sort_ro touch ttl type unlink wait waitaof"
    ),
    "geo": (
        "geoadd geodist geohash geopos georadius georadius_ro georadiusbymember georadiusbymember_ro geosearch "
        "geosearchstore"
    ),
    "hash": (
        "hdel hexists hget hgetall hincrby hincrbyfloat hkeys hlen hmget hmset hrandfield hscan hset hsetnx hstrlen "
        "hvals "  # the others came with Redis 7.4 and 8.0
        "hexpire hexpireat hexpiretime hgetdel hgetex hpersist hpexpire hpexpireat hpexpiretime hpttl hsetex httl"
    ),
    "hyperloglog": "pfadd pfcount pfdebug pfmerge pfselftest",
    "list": (
        "blmove blmpop blpop brpop brpoplpush lindex linsert llen lmove lmpop lpop lpos lpush lpushx lrange lrem lset "
        "ltrim rpop rpoplpush rpush rpushx"
    ),
    "pubsub": "psubscribe publish pubsub punsubscribe spublish ssubscribe subscribe sunsubscribe unsubscribe",
    "scripting": "eval eval_ro evalsha evalsha_ro fcall fcall_ro function script",
    "server": (
        "acl bgrewriteaof bgsave command config dbsize debug failover flushall flushdb info lastsave latency lolwut "
        "memory module monitor psync replconf replicaof restore-asking role save shutdown slaveof slowlog swapdb sync "
        "time"
    ),
    "set": (
        "sadd scard sdiff sdiffstore sinter sintercard sinterstore sismember smembers smismember smove spop srandmember "
        "srem sscan sunion sunionstore"
    ),
    "sorted-set": (
        "bzmpop bzpopmax bzpopmin zadd zcard zcount zdiff zdiffstore zincrby zinter zintercard zinterstore zlexcount "
        "zmpop zmscore zpopmax zpopmin zrandmember zrange zrangebylex zrangebyscore zrangestore zrank zrem "
        "zremrangebylex zremrangebyrank zremrangebyscore zrevrange zrevrangebylex zrevrangebyscore zrevrank zscan "
        "zscore zunion zunionstore"
    ),
    "stream": "xack xadd xautoclaim xclaim xdel xgroup xinfo xlen xpending xrange xread xreadgroup xrevrange xsetid xtrim",
    "string": (
        "append decr decrby get getdel getex getrange getset incr incrby incrbyfloat lcs mget mset msetnx psetex set "
        "setex setnx setrange strlen substr"
    ),
    "transactions": "discard exec multi unwatch watch",
}
GROUPS = {command: group for group, names in REDIS_COMMANDS.items() for command in names.split()}
