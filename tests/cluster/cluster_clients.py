"""Runs real clients in cluster mode, with default settings.

All but redis-py are programs (tests/clients/) that answer each line on stdin with one line, or with `error …`:

    use VALUE KEY…    sets and gets each key: `ok`, or a line that begins with `wrong` if it read an outdated value
    scan              all keys, as the library scans a cluster
    keys              all keys, by KEYS at each node
    dbsize            the sum of DBSIZE at each node
"""

import subprocess
import sys
from contextlib import contextmanager
from functools import cache

import redis
from harness.go import GO_BUILD
from tests.cluster.languages import install, java_class_path, node_folder, python_folder


def connect(library, port):
    """Returns a context manager. Its value is a function that takes the words of a request, and returns those of the reply."""
    return (_redis_py if library in ("redis-py", "redis-py-pipelines") else _program)(library, port)


@cache
def program_of(library):
    if library in ("coredis", "redis-py-cluster"):
        packages = python_folder()
        return ["env", f"PYTHONPATH={packages}", sys.executable, packages.parent / "follow.py", library]
    if library in ("ioredis", "node-redis"):
        return ["node", node_folder() / "follow.js", library]
    if library in ("go-redis", "rueidis"):
        return [install(library.removesuffix("-redis"), "go", [*GO_BUILD, "-o", "follower", "./follow"]) / "follower"]
    return ["java", "-XX:TieredStopAtLevel=1", "-cp", java_class_path(), "Follow", library]


@contextmanager
def _program(library, port):
    def ask(*words):
        print(*words, file=process.stdin, flush=True)
        line = process.stdout.readline()
        assert line, "the program has ended"
        return line.split()

    command = [*program_of(library), str(port)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield ask
        finally:
            process.kill()


@contextmanager
def _redis_py(library, port):
    def use(value, *keys):
        if library == "redis-py":
            return [client.set(key, value) and client.get(key) for key in keys]
        pipeline = client.pipeline()
        for key in keys:
            pipeline.set(key, value).get(key)
        return pipeline.execute()[1::2]

    def ask(request, *words):
        try:
            if request == "scan":
                return list(client.scan_iter())
            if request == "keys":
                return client.keys(target_nodes=client.PRIMARIES)
            if request == "dbsize":
                return [str(client.dbsize(target_nodes=client.PRIMARIES))]
            return ["ok" if set(use(*words)) == {words[0]} else "wrong"]
        except redis.RedisError as error:
            return ["error", repr(error)]

    with redis.RedisCluster("127.0.0.1", port, decode_responses=True) as client:
        yield ask
