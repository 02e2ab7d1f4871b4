"""The times that `ringwise restore --before` takes."""

import re
import time
from datetime import UTC, datetime

import pytest
from click.testing import CliRunner

from ringwise.cli import cli
from ringwise.cli.times import parse_time, time_text

NOW = datetime(2026, 12, 25, 13, 30, tzinfo=UTC)


@pytest.fixture(autouse=True)
def in_berlin():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "meaning"),
    [
        ("14:05", "2026-12-25 14:05:00 +01:00"),
        ("13:05 utc", "2026-12-25 13:05:00 +00:00"),
        ("Yesterday  23:59:30", "2026-12-24 23:59:30 +01:00"),
        ("01:05 Pacific/Auckland", "2026-12-26 01:05:00 +13:00"),
        ("2026-07-01 14:05", "2026-07-01 14:05:00 +02:00"),
        ("2026-07-01T14:05:00Z", "2026-07-01 14:05:00 +00:00"),
        ("2026-07-01T14:05:00-0530", "2026-07-01 14:05:00 -05:30"),
        ("2026-07-01 14:05 America/New_York", "2026-07-01 14:05:00 -04:00"),
        ("2026-10-25 02:30 +02:00", "2026-10-25 02:30:00 +02:00"),
        ("20m ago", "2026-12-25 14:10:00 +01:00"),
        ("1h30m ago", "2026-12-25 13:00:00 +01:00"),
        ("1.5 hours ago", "2026-12-25 13:00:00 +01:00"),
        ("10w 1d ago", "2026-10-15 15:30:00 +02:00"),
    ],
)
def test_a_time_is_understood_and_its_echo_means_the_same(text, meaning):
    assert time_text(parse_time(text, NOW)) == meaning
    assert parse_time(meaning, NOW).timestamp() == parse_time(text, NOW).timestamp()


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("2026-10-25 02:30", "put back: write '2026-10-25 02:30:00 +02:00' or '2026-10-25 02:30:00 +01:00'"),
        ("2026-11-01 01:30 America/New_York", "put back"),
        ("2026-03-29 02:30", "put forward"),
        ("2026-03-08 02:30 America/New_York", "put forward"),
        ("15:00", "it is only 14:30 CET today; write 'yesterday 15:00'"),
        ("2:05", "02:05 or 14:05"),
        ("2:05 pm", "without am or pm"),
        ("2026-12-24", "the start or the end of that day"),
        ("01/02/2026 14:05", "order of day and month"),
        ("12:05 CST", "zones share such names"),
        ("12:05 UTC+2", "opposite signs"),
        ("1M ago", "minutes or months"),
        ("2 months ago", "no unit of a fixed length"),
        ("20 ago", "a number and a unit"),
        ("ago", "a number and a unit"),
        ("20m", "'20m ago'"),
        ("", "is no time"),
        ("2026-12-26 00:00", "in the future"),
        ("2026-02-30 10:00", "is no time: day"),
        ("25:00", "is no time: hour"),
        ("12:05 Europe/Atlantis", "knows no zone"),
        ("12:05 Europe/../../x", "knows no zone"),
        ("12:05 +25:00", "knows no zone"),
        ("999999999999w ago", "beyond the calendar"),
    ],
)
def test_an_ambiguous_or_wrong_time_is_refused_with_the_cause(text, cause):
    with pytest.raises(ValueError, match=re.escape(cause)):
        parse_time(text, NOW)


def test_the_command_echoes_the_time_in_full_before_it_asks_a_node(tmp_path):
    result = CliRunner().invoke(cli, ["restore", str(tmp_path), "--before", "2025-07-01 14:05"])
    assert re.search(r"means 2025-07-01 14:05:00 \+02:00 \(2025-07-01 12:05:00 UTC, \d+ d ago\)", result.stderr)
    assert result.exit_code == 1 and "has no backup that ended before" in result.stderr
    result = CliRunner().invoke(cli, ["restore", str(tmp_path), "--before", "2025-07-01"])
    assert result.exit_code == 2 and "ambiguous" in result.stderr
