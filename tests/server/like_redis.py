"""Five nodes beside a real Redis. Both get the same lines, and have to give the same replies and key events."""

from contextlib import closing, contextmanager
from urllib.parse import quote

from sim.small_trees import small_trees
from tests.server.differential import RealRedis
from tests.server.key_events import Listener, rest
from tests.server.racing import encoded, parsed
from tests.server.terminals import SharedCluster

KINDS = "spread", "tagged", "grouped"
FORMS = "alone", "pipeline", "multi", "watch", "script"


def in_form(form, before, line, after):
    """The line between two others, which it must not overtake."""
    if form == "script":
        calls = [f"redis.pcall({', '.join(map(repr, each.split()))})" for each in (before, line, after)]
        return f"EVAL {quote('return {' + ', '.join(calls) + '}', safe='$')} 0"
    lines = f"{before}; {line}; {after}"
    return {"alone": line, "pipeline": lines, "multi": f"MULTI; {lines}; EXEC"}.get(
        form, f"WATCH $k; MULTI; {lines}; EXEC"
    )


@contextmanager
def beside_redis(socket_path, kind, protocol=2):
    """Gives a function that sends a line to both, through any node. Keys begin with $, which a hash tag may replace."""
    site = SharedCluster(5)
    site.change("CONFIG SET notify-keyspace-events KA")
    if kind == "grouped":
        site.change("RW.BUCKET SET 1 GROUPED yes")
    greeting = f"HELLO {protocol}; SELECT 1"
    listener, terminals = Listener(site, site.nodes[1]), [site.open(node, line=greeting) for node in site.nodes]
    with closing(RealRedis(socket_path)) as real, closing(RealRedis(socket_path)) as subscriber, small_trees(300):
        real.send(encoded(f"{greeting}; FLUSHALL; CONFIG SET notify-keyspace-events KA"), 4)
        subscriber.send(encoded("PSUBSCRIBE __keyspace@*"), 1)

        def expect_same(line):
            line = line.replace("$", "{t}" if kind == "tagged" else "")
            replies = site.rng.choice(terminals).all(line)
            assert replies == parsed(real.send(encoded(line), line.count(";") + 1)), line
            rest(site)
            *messages, _ = parsed(subscriber.send_until(encoded("PING"), b"pong\r\n$0\r\n\r\n"))
            assert sorted(listener.messages()) == sorted((channel, text) for *_, channel, text in messages), line

        yield expect_same
