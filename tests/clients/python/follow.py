"""Runs coredis or redis-py-cluster with default settings: python follow.py LIBRARY PORT.

tests/cluster/cluster_clients.py describes the requests on stdin.
"""

import asyncio
import logging
import sys


async def serve(answer):
    while line := await asyncio.to_thread(sys.stdin.readline):
        try:
            reply = await answer(*line.split())
        except Exception as error:
            reply = ["error", repr(error)]
        print(*reply, flush=True)


async def with_coredis(port):
    import coredis

    async def count(node):
        async with node:
            return await node.dbsize()

    async def answer(request, value=None, *keys):
        if request == "scan":
            return [key async for key in client.scan_iter()]
        if request == "keys":
            return await client.keys("*")
        if request == "dbsize":
            return [sum([await count(node) for node in client.primaries])]
        found = {await client.set(key, value) and await client.get(key) for key in keys}
        return ["ok" if found == {value} else "wrong"]

    async with coredis.RedisCluster("127.0.0.1", port, decode_responses=True) as client:
        await serve(answer)


async def with_redis_py_cluster(port):
    import setuptools  # noqa: F401, I001  It supplies the distutils that the old redis-py imports.
    import rediscluster

    logging.getLogger("rediscluster").addHandler(logging.NullHandler())  # It logs a traceback for each MOVED.
    client = rediscluster.RedisCluster("127.0.0.1", port, decode_responses=True)

    async def answer(request, value=None, *keys):
        if request == "scan":
            return list(client.scan_iter())
        if request == "keys":
            return client.keys("*")
        if request == "dbsize":
            return [sum(client.dbsize().values())]
        found = {client.set(key, value) and client.get(key) for key in keys}
        return ["ok" if found == {value} else "wrong"]

    await serve(answer)


if __name__ == "__main__":
    library = {"coredis": with_coredis, "redis-py-cluster": with_redis_py_cluster}[sys.argv[1]]
    asyncio.run(library(int(sys.argv[2])))
