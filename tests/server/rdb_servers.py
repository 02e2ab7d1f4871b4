"""Real servers that write and load RDB, and keys in each of their encodings."""

import random
import shutil
from contextlib import contextmanager
from pathlib import Path

import pytest
import redis
from tests.server.differential import serving

BUILD = Path(__file__).parents[2] / "build"
PROGRAMS = {  # by their names in `export --rdb`
    "redis-6": BUILD / "redis-6/bin/redis-server",
    "redis-7": "redis-server",
    "redis-8.8": BUILD / "redis/bin/redis-server",
    "valkey-9.1": BUILD / "valkey/bin/valkey-server",
}
CODES = {  # of all types that each writes, and that Ringwise has
    "redis-6": {0, 2, 4, 5, 11, 12, 13, 14, 15},
    "redis-7": {0, 2, 4, 5, 11, 16, 17, 18, 19},
    "redis-8.8": {0, 2, 4, 5, 11, 16, 17, 18, 20, 24, 25, 27},
    "valkey-9.1": {0, 2, 4, 5, 11, 16, 17, 18, 20, 21, 22},
}
LATER_MS = 4102444800000
LIBRARY = "#!lua name=hello\nredis.register_function('hello', function() return 1 end)"
INTEGERS = [0, 12, 13, *(sign * 2**bits + by for bits in (7, 12, 15, 23, 31, 63) for sign in (1, -1) for by in (-1, 0))]
# Around each length at which an encoding changes.
TEXTS = [random.Random(size).randbytes(size) for size in (0, 63, 64, 125, 126, 254, 4095, 4096, 16377, 16379, 16384)]
PADDED = b"p" * 16378  # servers differ in how a listpack has it (core/data/rdb/packed.py)
SCORES = ["-inf", "inf", 0, -3, 0.1, 1e-300, 2**62, 1.7976931348623157e308]


class Server:
    def __init__(self, name, client, folder):
        self.name, self.do, self.file = name, client.execute_command, folder / "dump.rdb"
        self.has_functions, self.has_field_expiry = name != "redis-6", name in ("redis-8.8", "valkey-9.1")

    def save(self):
        self.do("SAVE")
        return self.file.read_bytes()

    def load(self, data):
        self.do("FLUSHALL")
        if self.has_functions:
            self.do("FUNCTION", "FLUSH")
        self.file.write_bytes(data)
        self.do("DEBUG", "RELOAD", "NOSAVE")

    def contents(self, times=False):
        """By key: its value, and whether it expires. `times`: with those of consumers and pending entries."""
        return {key: (self._value(key, times), self.do("TTL", key) > 0) for key in self.do("KEYS", "*")}

    def _value(self, key, times):
        match self.do("TYPE", key):
            case b"string":
                return self.do("PFCOUNT", key) if (value := self.do("GET", key)).startswith(b"HYLL") else value
            case b"list":
                return self.do("LRANGE", key, 0, -1)
            case b"set":
                return set(self.do("SMEMBERS", key))
            case b"zset":
                scores = named(self.do("ZRANGE", key, 0, -1, "WITHSCORES"))
                return {name: float(score) for name, score in scores.items()}
            case b"hash":
                fields = named(self.do("HGETALL", key))
                expiries = "HPEXPIRETIME", key, "FIELDS", len(fields), *sorted(fields)
                return fields, self.has_field_expiry and self.do(*expiries)
        info = named(self.do("XINFO", "STREAM", key, "FULL", "COUNT", 0))
        del info[b"radix-tree-keys"], info[b"radix-tree-nodes"]
        if not info[b"length"]:  # Redis makes one up when it loads an empty stream of Redis 6
            info.pop(b"recorded-first-entry-id", None)
        info[b"groups"] = list(map(named, info[b"groups"]))
        for group in () if times else info[b"groups"]:
            group[b"pending"] = [(id_, consumer, count) for id_, consumer, _, count in group[b"pending"]]
            group[b"consumers"] = [(each[b"name"], each[b"pel-count"]) for each in map(named, group[b"consumers"])]
        return info, self.do("XREVRANGE", key, "+", "-")

    def fill(self):
        do = self.do
        for at, value in enumerate([*INTEGERS, *TEXTS, "007", "compressed " * 50]):
            do("SET", at, value)
        do("SET", b"\xff\r\n" * 30, "v", "PXAT", LATER_MS)
        do("PFADD", "sparse", *range(10))
        do("PFADD", "dense", *range(5000))
        for width in 2, 4, 8:
            do("SADD", f"integers{width}", 1, -(256**width) // 2)
        for size, words in ("small", ["a", "", *INTEGERS]), ("large", [*INTEGERS, *TEXTS, *range(600)]):
            do("RPUSH", f"list:{size}", *words)
            do("SADD", f"set:{size}", *words)
            do("ZADD", f"zset:{size}", *(part for at, word in enumerate(words) for part in (SCORES[at % 8], word)))
            for key in f"hash:{size}", f"expiring:{size}":
                do("HSET", key, *(part for pair in zip(words, reversed(words), strict=True) for part in pair))
            for field in (0, 13) if self.has_field_expiry else ():
                do("HPEXPIREAT", f"expiring:{size}", LATER_MS + field, "FIELDS", 1, field)
            do("PEXPIREAT", f"zset:{size}", LATER_MS)
        self._fill_streams()
        assert {do("DUMP", key)[0] for key in do("KEYS", "*")} == CODES[self.name]

    def _fill_streams(self):
        for at in range(1, 600):
            self.do("XADD", "stream", f"{at**3}-{at % 5}", "f", at, *["other", "field"] * (at % 7 == 0))
        self.do("XADD", "stream", f"{2**64 - 1}-{2**64 - 2}", *INTEGERS, *TEXTS)
        for line in (
            "XGROUP CREATE stream unused 0",
            "XGROUP CREATE stream g 0",
            "XGROUP CREATECONSUMER stream g idle",
            "XREADGROUP GROUP g ann COUNT 550 STREAMS stream >",
            "XCLAIM stream g ben 0 8-2 125-0",
            "XACK stream g 27-3",
            "XDEL stream 1-1 64-4",
            "XGROUP CREATE empty g $ MKSTREAM",
            "XADD trimmed MAXLEN 0 5-5 f v",
        ):
            self.do(*line.split())


def named(flat):
    return dict(zip(flat[::2], flat[1::2], strict=True))


@contextmanager
def server_of(name, tmp_path_factory, *options):
    """It checks all that it loads in depth."""
    if (program := shutil.which(PROGRAMS[name])) is None:
        pytest.skip(f"{name} is not installed; see scripts/install-redis")
    folder = tmp_path_factory.mktemp("rdb")
    options += "--sanitize-dump-payload", "yes", "--list-compress-depth", "1", "--databases", "20"
    options += () if name == "redis-6" else ("--enable-debug-command", "yes")
    with (
        contextmanager(serving)(program, folder, *options) as path,
        redis.Redis(unix_socket_path=str(path), protocol=2, single_connection_client=True) as client,
    ):
        client.response_callbacks.clear()
        yield Server(name, client, folder)


@pytest.fixture(params=PROGRAMS)
def server(request, tmp_path_factory):
    with server_of(request.param, tmp_path_factory) as running:
        yield running


@pytest.fixture
def newest(tmp_path_factory):
    with server_of("redis-8.8", tmp_path_factory) as running:
        yield running
