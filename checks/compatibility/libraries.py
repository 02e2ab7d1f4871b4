"""Libraries that people put on Redis, unmodified: each scenario gives the same result on five nodes as on redis-server.

    python -m checks.compatibility.libraries [--only cashews,arq]

A scenario (library_scenarios/) has clients that work at the same time, each connected to another node, and prints what does
not depend on their order. The libraries are installed into build/. Those for Node need `node` and `npm`.
checks/compatibility/task_queues.py runs Celery, dramatiq, RQ and BullMQ while nodes fail.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

from harness import report, servers
from harness.trials import Parser, Trial

from checks.compatibility.library_programs import PROGRAMS

SCENARIOS = Path(__file__).resolve().with_name("library_scenarios")
BUILD = SCENARIOS.parents[2] / "build" / "libraries"
SECONDS_MAX = 120  # of one scenario

# With all that they need beyond the extra `test`, so that pip resolves nothing. Celery needs this old python-dateutil.
PACKAGES = {
    "python": """
        Beaker==1.14.1 dogpile.cache==1.5.0 Flask-Caching==2.5.1 decorator==5.3.2 stevedore==5.10.0 portalocker==4.5.0
        cashews==7.6.0 channels==4.3.2 channels_redis==4.3.0 fastapi-cache2==0.2.2 Flask-Limiter==4.1.1 limits==5.8.0
        pottery==3.0.1 pyrate-limiter==4.8.0 python-engineio==4.16.1 python-redis-lock==4.0.1 python-socketio==5.20.1
        rq==3.1.0 slowapi==0.1.10 taskiq==0.13.0 taskiq-redis==1.2.4 walrus==0.9.8
        launchdarkly-server-sdk==9.23.0 launchdarkly-eventsource==1.7.4 pyrfc3339==2.1.2 semver==3.2.2
        django-cacheops==7.2 funcy==2.1 croniter==8.0.1 pycron==3.3.0 taskiq-dependencies==1.5.7
        annotated-doc==0.0.7 bidict==0.24.1 deprecated==3.0.1 fastapi==0.171.0 h11==0.16.0 mmh3==5.3.2 msgpack==1.2.4
        opentelemetry-api==1.46.2 ordered-set==4.1.0 pendulum==3.3.0 simple-websocket==1.3.2 six==1.17.0 starlette==1.11.2
        wrapt==2.5.2 wsproto==1.3.2
        APScheduler==3.11.4 celery==5.7.0 celery-once==3.0.1 celery-redbeat==2.4.2 kombu==5.7.0 saq==0.26.5 throttled-py==3.5.0
        amqp==5.4.2 billiard==4.3.2 python-dateutil==2.9.0.post0 tenacity==9.3.0 tzlocal==5.4.5 vine==5.1.0""",
    "arq": "arq==0.28.0 redis==5.3.1 PyJWT==2.16.0",  # arq needs a redis-py before 6
    "node": """
        bull@4.16.5 bullmq@6.9.14 connect-redis@11.0.0 express-session@1.19.0 ioredis@6.2.0 redis@6.4.0
        express-rate-limit@8.7.6 rate-limit-redis@6.0.2 redlock@5.0.0-beta.2 bee-queue@2.0.0 bottleneck@2.19.5
        rate-limiter-flexible@11.10.0 redis-semaphore@6.0.0
        socket.io@4.8.4 socket.io-client@4.8.4 @socket.io/redis-adapter@8.3.0""",
}
ORDINARY = """
    Beaker dogpile-cache Flask-Caching rails-cache redisson portalocker spring-session
    django-redis django-cache django-ratelimit django-waffle aiocache Flask-Session redis-py cachelib redis-dict huey cashews
    pyrate-limiter limits Flask-Limiter slowapi pottery python-socketio celery-once valkey-go"""
# Their scripts or transactions use keys of several groups.
ACROSS = """
    python-redis-lock walrus channels_redis arq fastapi-cache2 rq taskiq laravel bull bullmq launchdarkly django-cacheops
    APScheduler celery-redbeat kombu saq throttled-py sidekiq"""
NODE = """
    connect-redis rate-limit-redis redlock bull bullmq bee-queue bottleneck rate-limiter-flexible redis-semaphore socket.io"""


def install(name: str) -> Path:
    folder, packages = BUILD / name, PACKAGES[name].split()
    done = folder / "packages"
    if not done.exists() or done.read_text().split() != packages:
        report.say(f"installing into {folder}")
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-compile", "--no-deps", "--target"]
        npm = ["npm", "install", "--silent", "--no-audit", "--ignore-scripts", "--legacy-peer-deps", "--prefix"]
        subprocess.run([*(npm if name == "node" else pip), str(folder), *packages], check=True)
        done.write_text(" ".join(packages))
    return folder


def result_of(library: str, ports: list[int]) -> str:
    """What the scenario prints, or its error."""
    urls = [f"redis://127.0.0.1:{port}/0" for port in ports]
    if library in PROGRAMS:
        program, paths = PROGRAMS[library](), {}
    elif library in NODE.split():
        program, paths = ["node", SCENARIOS / "node.js", library], {"NODE_PATH": str(install("node") / "node_modules")}
    else:
        folders = [install(each) for each in (["arq"] if library == "arq" else []) + ["python"]]
        program, paths = [sys.executable, SCENARIOS, library], {"PYTHONPATH": os.pathsep.join(map(str, folders))}
    try:
        done = subprocess.run(
            [*program, *urls],
            env=os.environ | paths,
            capture_output=True,
            text=True,
            timeout=SECONDS_MAX,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return f"failed: no result after {SECONDS_MAX} s"
    return f"failed: {done.stderr[-1200:]}" if done.returncode else done.stdout.strip()


def check(trial: Trial, only: list[str]) -> None:
    redis = servers.redis_alone(trial, trial.directory / "redis").ports
    ports = [node.port for node in servers.serve(trial, trial.directory, "--membership", "lan", count=5)][:3]
    for library in only:
        theirs = result_of(library, redis * len(ports))
        ours = "not run" if theirs.startswith("failed: ") else result_of(library, ports)
        if ours == theirs:
            trial.note(f"{library}: as on Redis: {ours}")
        else:
            trial.note(f"{library}: DIFFERS\n  Redis: {theirs}\n  Ringwise: {ours}")
            trial.failures.append(f"{library} differs from Redis")


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_some_of("--only", list(dict.fromkeys(f"{ORDINARY} {ACROSS} {NODE}".split())))
    parser.run(check)
