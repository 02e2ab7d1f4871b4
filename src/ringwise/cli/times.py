"""Times as people write them, and as commands show them. A text that could mean two times is refused, and never guessed at."""

from __future__ import annotations

import re
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import click

FORMS = "'14:05', 'yesterday 14:05', '2026-12-25 14:05', each also with a zone such as UTC, +01:00 or Europe/Berlin, or '20m ago'"
_SECONDS = {
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3_600),
    **dict.fromkeys(("d", "day", "days"), 86_400),
    **dict.fromkeys(("w", "week", "weeks"), 7 * 86_400),
}
_FLAGS = re.ASCII | re.IGNORECASE
_AMOUNT = re.compile(r"(\d{1,12}(?:\.\d+)?) ?([a-z]+) ?", _FLAGS)
_DAY = r"\d{4}-\d\d-\d\d|today|yesterday"
_MOMENT = re.compile(rf"(?:({_DAY})[T ])?(\d\d?:\d\d(?::\d\d(?:[.,]\d+)?)?) ?([a-z+-].*)?", _FLAGS)


def past_time(_context: click.Context, _option: click.Parameter, text: str | None) -> datetime | None:
    """Parses the value of an option as a time in the past. It is a callback for click, and raises click.BadParameter."""
    try:
        return None if text is None else parse_time(text, datetime.now(UTC))
    except ValueError as error:
        raise click.BadParameter(str(error)) from error


def parse_time(text: str, now: datetime) -> datetime:
    """Parses a time such as "yesterday 14:05" or "20m ago", into the zone that it names or else this machine's. Raises ValueError
    with the cause if the text is invalid or ambiguous, or means a time after `now`.
    """
    text = " ".join(text.split())
    try:
        moment = _ago(text, now) if text.lower().endswith("ago") else _moment(text, now)
        if moment > now:
            raise ValueError(f"{text!r} means {time_text(moment)}, which is in the future; name the day and the zone")
    except OverflowError as error:
        raise ValueError(f"{text!r} is beyond the calendar") from error
    return moment


def time_text(moment: datetime) -> str:
    """Returns a time as text that `parse_time` can read, such as "2026-12-25 14:05:00 +01:00"."""
    text = moment.isoformat(" ", "seconds")
    return f"{text[:19]} {text[19:]}"


def local_time(wall_ms: int) -> datetime:
    """Converts a Unix time in milliseconds to a time in the zone of this machine."""
    return datetime.fromtimestamp(wall_ms / 1000, UTC).astimezone()


def full_text(moment: datetime) -> str:
    """Returns a time with its zone, its time in UTC and its age, so that a wrong day or zone stands out."""
    in_utc = f"{moment.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC, " if moment.utcoffset() else ""
    return f"{time_text(moment)} ({in_utc}{age_text(int((datetime.now(UTC) - moment).total_seconds()))} ago)"


def age_text(seconds: int) -> str:
    unit, size = next((each for each in (("d", 86_400), ("h", 3_600), ("min", 60)) if seconds >= 2 * each[1]), ("s", 1))
    return f"{max(0, seconds) // size} {unit}"


def duration_text(seconds: int) -> str:
    """Returns a number of seconds in the largest unit that divides it, such as "30m", which `duration_s` can read."""
    unit = next(each for each in "dhms" if not seconds % _SECONDS[each])
    return f"{seconds // _SECONDS[unit]}{unit}"


def duration_s(text: str) -> float:
    """Parses a duration such as "20m" or "1h 30m". Raises ValueError with the cause."""
    amounts = " ".join(text.split())
    if not amounts or _AMOUNT.sub("", amounts):
        raise ValueError(f"{amounts!r} needs a number and a unit, as in '20m' or '1h 30m'")
    seconds = 0.0
    for number, unit in _AMOUNT.findall(amounts):
        if unit == "M":
            raise ValueError(f"{text!r} is ambiguous: M could mean minutes or months; write m for minutes")
        if unit.lower() not in _SECONDS:
            raise ValueError(f"{unit!r} is no unit of a fixed length; the units are s, m, h, d and w")
        seconds += float(number) * _SECONDS[unit.lower()]
    return seconds


def _ago(text: str, now: datetime) -> datetime:
    return (now.astimezone(UTC) - timedelta(seconds=duration_s(text[: -len("ago")]))).astimezone()


def _moment(text: str, now: datetime) -> datetime:
    found = _MOMENT.fullmatch(text)
    if found is None:
        raise ValueError(_why_not(text))
    day = (found[1] or "today").lower()
    clock = found[2]
    zone = _zone(found[3])
    if clock[1] == ":":
        raise ValueError(
            f"{text!r} is ambiguous: it could mean 0{clock} or {int(clock[0]) + 12}{clock[1:]}; write two digits"
        )
    today = now.astimezone(zone).date()
    try:
        named = {"today": today, "yesterday": today - timedelta(days=1)}.get(day) or date.fromisoformat(day)
        wall = datetime.combine(named, time.fromisoformat(clock))
        # Where clocks are changed, `fold` chooses between the offsets before and after that.
        first, second = (
            datetime.fromtimestamp(wall.replace(tzinfo=zone, fold=fold).timestamp(), UTC).astimezone(zone)
            for fold in (0, 1)
        )
    except ValueError as error:
        raise ValueError(f"{text!r} is no time: {error}") from error
    if first.replace(tzinfo=None) != wall:
        raise ValueError(f"there was no {wall} in that zone, because its clocks were put forward")
    if first.utcoffset() != second.utcoffset():
        raise ValueError(
            f"{text!r} is ambiguous, because the clocks were put back: write '{time_text(first)}' or '{time_text(second)}'"
        )
    if not found[1] and first > now:
        raise ValueError(
            f"{text!r} is ambiguous: it is only {now.astimezone(zone):%H:%M %Z} today; write 'yesterday {text}', or name the zone"
        )
    return first


def _zone(name: str | None) -> tzinfo | None:
    """Returns the zone for UTC, an offset or a name, or None for this machine's. Raises ValueError if it is not clear."""
    if name is None:
        return None
    if name.upper() in ("Z", "UTC", "GMT"):
        return UTC
    if re.fullmatch(r"[+-]([01]\d|2[0-3])(:?[0-5]\d)?", name, _FLAGS):
        return time.fromisoformat(f"00:00{name}").tzinfo
    if re.fullmatch(r"[ap]\.?m\b.*", name, _FLAGS):
        raise ValueError("write the hours from 00 to 23, without am or pm")
    if re.match(r"(UTC|GMT) ?[+-]", name, _FLAGS):
        raise ValueError(f"the zone {name!r} is ambiguous: POSIX and ISO 8601 give it opposite signs; write as +01:00")
    if name.isalpha():
        raise ValueError(
            f"the zone {name!r} is ambiguous: zones share such names; write an offset such as +01:00, or as Europe/Berlin"
        )
    try:
        return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError) as error:
        raise ValueError(f"this machine knows no zone {name!r}; write an offset such as +01:00") from error


def _why_not(text: str) -> str:
    if re.fullmatch(_DAY, text, _FLAGS):
        return (
            f"{text!r} is ambiguous: it could mean the start or the end of that day; add a time, as in '{text} 14:05'"
        )
    if re.match(r"\d\d?[/.-]\d\d?[/.-]\d", text):
        return f"{text!r} is ambiguous: countries differ in the order of day and month; write as '2026-12-25 14:05'"
    return f"{text!r} is no time; write {FORMS}"
