"""Queues of tasks, and messages."""

import asyncio
import subprocess
import sys
import threading
from collections import Counter
from contextlib import suppress

from racing import gathered, together

TASKS = 60


def huey(urls):
    from huey import PriorityRedisHuey, RedisHuey

    def echo(number):
        return number

    def consume(queue):
        return [queue.execute(task) for task in iter(queue.dequeue, None)]

    result = {}
    for kind in (RedisHuey, PriorityRedisHuey):
        queues = [kind(kind.__name__ + str(len(result)), url=url) for url in urls]
        tasks = [queue.task()(echo) for queue in queues]
        handles = [tasks[number % len(urls)](number) for number in range(TASKS)]
        runs = Counter(number for numbers in together(consume, queues) for number in numbers)
        for number in range(10):
            queues[0].add_schedule(tasks[0].s(number))
        due = together(lambda queue: len(queue.read_schedule()), queues)
        result[queues[0].name] = len(runs), runs.total(), sum(each.get() for each in handles), sum(due)
    return result


# As the queue of Laravel, which is PHP, does it: before each pop, one script moves all due jobs.
MIGRATE = """
    local due = redis.call('zrangebyscore', KEYS[1], '-inf', ARGV[1])
    if next(due) ~= nil then
        redis.call('zremrangebyrank', KEYS[1], 0, #due - 1)
        for at = 1, #due, 100 do
            redis.call('rpush', KEYS[2], unpack(due, at, math.min(at + 99, #due)))
            for _ = at, math.min(at + 99, #due) do redis.call('rpush', KEYS[3], 1) end
        end
    end
    return due"""


def laravel(urls):
    from redis import Redis

    clients, keys = [Redis.from_url(url, socket_timeout=60) for url in urls], ["queue:delayed", "queue", "queue:notify"]
    jobs = [f'{{"id":{number},"job":"App.Jobs.SendMail","attempts":0}}'.encode() for number in range(20_000)]
    clients[0].zadd(keys[0], {job: number for number, job in enumerate(jobs)})
    moved = together(lambda client: len(client.eval(MIGRATE, 3, *keys, len(jobs))), clients)
    left, told = clients[1].zcard(keys[0]), clients[1].llen(keys[2])
    return {"moved": sorted(moved), "left": left, "told": told, "in order": clients[2].lrange(keys[1], 0, -1) == jobs}


async def arq(urls):
    from arq import Worker, create_pool, func
    from arq.connections import RedisSettings

    runs = Counter()

    async def echo(_context, number):
        runs[number] += 1
        return number

    async def enqueue(pool):
        return [await pool.enqueue_job("echo", number, _job_id=f"job{number}") for number in range(TASKS)]

    pools = [await create_pool(RedisSettings.from_dsn(url)) for url in urls[:3]]
    jobs = [job for each in await gathered(enqueue, pools) for job in each if job]
    workers = [Worker([func(echo, name="echo")], redis_pool=pool, burst=True, poll_delay=0.05) for pool in pools]
    await gathered(Worker.main, workers)
    return {"jobs": len(jobs), "runs": [len(runs), runs.total()], "results": sum([await job.result() for job in jobs])}


def rq(urls):
    """A job's results are a stream."""
    from redis import Redis
    from rq import Queue, Retry

    queues = [Queue(connection=Redis.from_url(url)) for url in urls[:3]]
    jobs = [queues[number % 3].enqueue("operator.neg", number) for number in range(TASKS)]
    failing = queues[0].enqueue("operator.truediv", 1, 0, retry=Retry(2))
    last = queues[1].enqueue("operator.neg", 1, depends_on=jobs[-3:])
    command = [
        sys.executable,
        "-m",
        "rq.cli",
        "worker",
        "--burst",
        "--quiet",
        "--worker-class",
        "rq.SimpleWorker",
        "--url",
    ]
    together(lambda url: subprocess.run([*command, url], check=True, capture_output=True), urls[:3])
    return {
        "results": [sum(job.return_value() for job in jobs), sum(len(job.results()) for job in jobs)],
        "states": [failing.get_status(), failing.latest_result().type.name, last.get_status()],
        "finished": queues[2].finished_job_registry.count,
    }


async def taskiq(urls):
    """Its stream broker. A consumer dies with its messages, and the others take them over."""
    from taskiq import BrokerMessage
    from taskiq_redis import RedisStreamBroker

    runs, is_done = Counter(), asyncio.Event()
    dying, *brokers = [RedisStreamBroker(url, xread_count=4, idle_timeout=3_000, maxlen=1_000) for url in urls[:4]]

    async def send(broker, number):
        await broker.kick(BrokerMessage(task_id=str(number), task_name="note", message=b"%d" % number, labels={}))

    async def consume(broker):
        async for message in broker.listen():
            await message.ack()
            if (number := int(message.data)) >= 0:
                runs[number] += 1
            if len(runs) == TASKS:
                is_done.set()

    await gathered(lambda broker: broker.startup(), [dying, *brokers])
    await gathered(lambda number: send(brokers[number % 3], number), range(TASKS))
    await anext(dying.listen())
    consumers = [asyncio.create_task(consume(broker)) for broker in brokers]
    while not (is_done.is_set() or any(each.done() for each in consumers)):
        await send(brokers[0], -1)  # a consumer looks for abandoned messages only after it has got one
        await asyncio.sleep(0.2)
    return {"runs": [len(runs), runs.total()], "errors": [repr(each.exception()) for each in consumers if each.done()]}


def kombu(urls):
    """A consumer closes without acknowledging its messages, and the others get them."""
    from kombu import Connection

    with Connection(urls[0]) as connection, connection.SimpleQueue("work") as queue:
        for number in range(TASKS):
            queue.put(number)
        for _ in range(3):
            queue.get(timeout=30)
    runs, lock = Counter(), threading.Lock()

    def consume(url):
        with Connection(url) as connection, connection.SimpleQueue("work") as queue, suppress(queue.Empty):
            while message := queue.get(timeout=3):
                with lock:
                    runs[message.payload] += 1
                message.ack()

    together(consume, urls[:3])
    return {"runs": [len(runs), runs.total()]}


async def saq(urls):
    from saq import Queue, Worker

    runs = Counter()

    async def echo(_context, *, number):
        runs[number] += 1
        return number

    async def enqueue(queue):
        return [await queue.enqueue("echo", number=number, key=f"job{number}") for number in range(1, TASKS + 1)]

    queues = [Queue.from_url(url) for url in urls[:3]]
    jobs = [job for each in await gathered(enqueue, queues) for job in each if job]
    workers = [Worker(queue, [("echo", echo)], concurrency=2, dequeue_timeout=1) for queue in queues]
    # Or else the first sweep of a worker could abort a job that another one has just taken, on Redis too.
    await queues[0].sweep()
    running = asyncio.gather(*map(Worker.start, workers))
    for job in jobs:
        while not job.completed:
            await asyncio.sleep(0.05)
            await job.refresh()
    for worker in workers:
        worker.event.set()
    await running
    states, results = Counter(job.error or job.status for job in jobs), sum(job.result or 0 for job in jobs)
    return {"states": states, "runs": [len(runs), runs.total()], "results": results}


async def channels_redis(urls):
    from channels_redis.core import RedisChannelLayer
    from channels_redis.pubsub import RedisPubSubChannelLayer

    async def talk(member):
        layer, channel = member
        for number in range(5):
            await layer.group_send("room", {"type": "say", "from": channel, "number": number})
        heard = [await layer.receive(channel) for _ in range(15)]
        return len({(each["from"], each["number"]) for each in heard})

    result = {}
    for kind in (RedisChannelLayer, RedisPubSubChannelLayer):
        layers = [kind(hosts=[url]) for url in urls[:3]]
        members = [(layer, await layer.new_channel()) for layer in layers]
        await gathered(lambda member: member[0].group_add("room", member[1]), members)
        await subscribed(urls[0], "asgi__group__room", 3 * (kind is RedisPubSubChannelLayer))
        result[kind.__name__] = await gathered(talk, members)
        await gathered(lambda layer: layer.flush(), layers)
    return result


async def subscribed(url, channel, count):
    """These libraries do not wait until a subscription is confirmed."""
    from redis.asyncio import Redis

    async with Redis.from_url(url) as client:
        while (await client.pubsub_numsub(channel))[0][1] < count:
            await asyncio.sleep(0.05)


async def python_socketio(urls):
    """Three servers, each with one browser. All emit, and all hear everything."""
    import socketio
    from aiohttp.test_utils import TestServer
    from aiohttp.web import Application

    async def connect(url):
        server, app, browser, heard = (
            socketio.AsyncServer(socketio.AsyncRedisManager(url), async_mode="aiohttp"),
            Application(),
            socketio.AsyncClient(),
            asyncio.Queue(),
        )
        server.attach(app)
        site = TestServer(app)
        await site.start_server()
        browser.on("news", heard.put)
        await browser.connect(str(site.make_url("")), transports=["websocket"])
        return server, browser, heard

    async def talk(member):
        server, _, heard = member
        for number in range(10):
            await server.emit("news", f"{id(server)} {number}")
        return len({await heard.get() for _ in range(30)})

    members = await gathered(connect, urls[:3])
    await subscribed(urls[0], "socketio", 3)
    heard = await gathered(talk, members)
    await gathered(lambda member: member[1].disconnect(), members)
    return {"heard": heard}
