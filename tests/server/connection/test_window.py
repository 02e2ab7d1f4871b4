"""How the limits of a connection follow the size of its replies and the time that they take (B3)."""

import pytest
from tests.server.connection.wires import Site
from tests.server.fake import FakeNode

from ringwise.server.connection.window import (
    FLUSH_BYTES_HIGH,
    READS_MIN,
    ROUND_SHARE_HIGH,
    WINDOW_MAX,
    WINDOW_MIN,
    Window,
)

SMALL = b"+OK\r\n"
CROWD = 100  # With so many busy connections, each has only the reads that its own replies have earned.


def opened(rounds=0):
    """Returns a node, and a window that has had so many quick rounds."""
    node = FakeNode()
    window = Window(node)
    window.restart(is_authenticated=True)
    for _ in range(rounds):
        end_round(window)
    return node, window


def end_round(window, flushed=SMALL):
    window.count(1)
    window.fit(flushed, 0, has_large_replies=False)


def reads_of(window):
    """Begins reads until one has to wait, and returns their number."""
    return next(reads for reads in range(8 * WINDOW_MAX) if not window.may_read(reads, CROWD))


def sets(count):
    return ";".join(f"SET key{number} 1" for number in range(count))


def test_the_read_limit_grows_fourfold_with_each_flush_for_which_a_read_has_waited():
    _, window = opened(rounds=1)
    limits = []
    for _ in range(8):
        limits.append(reads_of(window))
        end_round(window)
        end_round(window)
    assert limits == [1, 4, 16, 64, 256, 1024, 4 * WINDOW_MAX, 4 * WINDOW_MAX]


@pytest.mark.parametrize(
    ("size_bytes", "has_large_replies", "reads"),
    [
        (0, False, 1),
        (1, False, 4),
        (FLUSH_BYTES_HIGH // 4, False, 4),
        (FLUSH_BYTES_HIGH // 4 + 1, False, 1),
        (1, True, 1),
    ],
)
def test_the_read_limit_grows_only_after_small_replies(size_bytes, has_large_replies, reads):
    _, window = opened()
    assert reads_of(window) == 1
    window.fit(bytes(size_bytes), 0, has_large_replies)
    assert reads_of(window) == reads


@pytest.mark.parametrize(("share", "factor"), [(0.49, 2), (0.5, 1), (1, 1), (1.01, 0.5)])
def test_the_window_follows_the_time_of_a_round(share, factor):
    node, window = opened(rounds=2)
    before = window.size
    node.now.now_ms += share * ROUND_SHARE_HIGH * node.config.request_timeout_ms
    end_round(window)
    assert window.size == factor * before


@pytest.mark.parametrize(
    ("rounds", "excess_bytes", "size"), [(5, 0, WINDOW_MAX), (5, 1, WINDOW_MAX // 4), (1, 1, WINDOW_MIN)]
)
def test_a_large_flush_leaves_a_quarter_of_the_window(rounds, excess_bytes, size):
    _, window = opened(rounds)
    end_round(window, bytes(FLUSH_BYTES_HIGH + excess_bytes))
    assert window.size == size


def test_a_reply_in_pieces_leaves_the_least_limits():
    _, window = opened(rounds=2)
    window.note_large_reply(100_000)
    window.note_piece()
    assert (window.size, reads_of(window)) == (WINDOW_MIN, READS_MIN)


@pytest.mark.parametrize("rounds", [0, 1])
def test_a_round_in_which_no_command_has_begun_does_not_end(rounds):
    _, window = opened(rounds)
    before = window.size
    window.fit(SMALL, 0, has_large_replies=False)
    assert window.size == before


def test_no_round_opens_the_window_before_a_login():
    node, window = opened()
    window.restart(is_authenticated=False)
    node.now.now_ms += node.config.request_timeout_ms
    end_round(window)
    assert window.size < 0


def test_a_full_window_begins_one_command_for_each_reply_until_its_round_ends():
    site = Site(delay=True)
    wire = site.open()
    wire("SET first 1")
    wire(sets(WINDOW_MIN - 2))
    site.begun()
    wire(sets(2 * WINDOW_MIN))
    assert site.begun() == "key0"
    site.node.release(0)
    wire.settle()
    assert site.begun() == "key1"


def test_the_time_in_which_a_connection_was_idle_does_not_count_for_its_round():
    site = Site(delay=True)
    wire = site.open()
    site.node.now.now_ms += site.node.config.request_timeout_ms
    wire(sets(4 * WINDOW_MIN))
    site.node.release()
    wire.settle()
    assert len(site.begun().split()) == 3 * WINDOW_MIN


def test_shared_steps_widen_the_window():
    site = Site(delay=True)
    wire = site.open()
    wire(";".join(["INCR k"] * 3 * WINDOW_MIN))
    assert wire.rest()[-1] == 3 * WINDOW_MIN and site.begun() == "k k"


def test_commands_before_a_login_leave_the_whole_window():
    site = Site(delay=True)
    site.open("ACL SETUSER default resetpass >pw")
    wire = site.open()
    assert wire("PING; PING; AUTH pw")[-1] == "OK"
    wire(sets(2 * WINDOW_MIN))
    assert len(site.begun().split()) == WINDOW_MIN


def test_a_write_does_not_wait_for_the_read_limit():
    site = Site(delay=True)
    for _ in range(6):
        site.open()("SET busy 1")
    site.begun()
    site.open()("GET a; INCR b; GET c")
    assert site.begun() == "a b"


def test_a_pipeline_that_never_runs_dry_forgets_its_old_reads():
    site = Site(delay=True)
    wire = site.open()
    client = wire.session.client
    client.replies.window.note_large_reply(100)
    wire("GET first")
    for turn in range(WINDOW_MAX // 7):
        wire(";".join(f"GET {turn}:{number}" for number in range(16)))
        while len(site.node.waiting) > 16:
            site.node.release(0)
        wire.settle()
        assert client.replies.batches and len(client.order.reading) < 2 * WINDOW_MAX + 2 * WINDOW_MIN
    wire("PING")
    wire.rest()
    assert not client.order.reading
