"""Locks that a connection holds. The next client finds a hung holder in CLIENT LIST, and ends its connection."""

import signal
import subprocess
import sys
from functools import partial

from racing import count_under
from redis import Redis

HUNG_HOLDER = """
import os, signal, sys, portalocker, redis
lock = portalocker.RedisLock("hung", connection=redis.Redis.from_url(sys.argv[1], decode_responses=True))
lock.acquire()
print("held", flush=True)
os.kill(os.getpid(), signal.SIGSTOP)
"""


def portalocker(urls):
    from portalocker import RedisLock

    clients = [Redis.from_url(url, decode_responses=True) for url in urls[:3]]
    total = count_under([partial(RedisLock, "job", connection=each, timeout=60) for each in clients], times=3)
    with subprocess.Popen([sys.executable, "-c", HUNG_HOLDER, urls[0]], stdout=subprocess.PIPE, text=True) as holder:
        try:
            said = holder.stdout.readline().strip()
            with RedisLock("hung", connection=clients[1], timeout=30):
                subscribers = clients[2].pubsub_numsub("hung")[0][1]
        finally:
            holder.send_signal(signal.SIGKILL)
    return {"under a lock": total, "the hung one": said, "holders afterwards": subscribers}
