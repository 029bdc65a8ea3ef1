"""Checks the values of options and keys, with the limits of the cluster."""

import contextlib
import re
from datetime import UTC, datetime, timedelta

Duration = str | timedelta

MAX_STORED_DAYS = 3650

_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86400}


def duration(field: str, value: Duration, limit: int, *, unit: str = "d") -> timedelta:
    """Returns a duration such as "1h30m". `limit` is the maximum, in the given unit."""
    seconds = 0.0
    if isinstance(value, timedelta):
        seconds = value.total_seconds()
    elif isinstance(value, str) and re.fullmatch(r"(\d{1,9}[smhd])+", value):
        seconds = sum(int(number) * _SECONDS[letter] for number, letter in re.findall(r"(\d+)(\D)", value))
    if seconds % 1 or not 1 <= seconds <= limit * _SECONDS[unit]:
        raise ValueError(
            f"{field} is {value!r}: must be whole seconds from 1s to {limit}{unit}, "
            'as a timedelta or a text such as "90s" or "1h30m"'
        )
    return timedelta(seconds=seconds)


def delay(field: str, value: Duration) -> timedelta:
    """Like `duration`, but it also accepts 0 and parts of a second, as in "500ms" or "1.5s"."""
    given = value
    if isinstance(value, str) and re.fullmatch(r"(\d{1,9}(\.\d+)?(ms|[smhd]))+", value):
        units = _SECONDS | {"ms": 0.001}
        seconds = sum(float(number) * units[unit] for number, unit in re.findall(r"([\d.]+)([a-z]+)", value))
        given = timedelta(seconds=min(seconds, (MAX_STORED_DAYS + 1) * _SECONDS["d"]))
    if not isinstance(given, timedelta) or not timedelta() <= given <= timedelta(days=MAX_STORED_DAYS):
        raise ValueError(
            f"{field} is {value!r}: must be from 0s to {MAX_STORED_DAYS}d, "
            'as a timedelta or a text such as "500ms" or "1h30m"'
        )
    return given


def short_delay(field: str, value: Duration, max_hours: int) -> timedelta:
    """Like `delay`, with a lower limit."""
    with contextlib.suppress(ValueError):
        if (given := delay(field, value)) <= timedelta(hours=max_hours):
            return given
    raise ValueError(f'{field} is {value!r}: must be from 0s to {max_hours}h, as a timedelta or a text such as "40s"')


def date(field: str, value: datetime) -> datetime:
    if not isinstance(value, datetime) or value.utcoffset() is None:
        raise ValueError(f"{field} is {value!r}: must be a datetime with a time zone")
    if value - datetime.now(UTC) > timedelta(days=MAX_STORED_DAYS):
        raise ValueError(f"{field} is {value.isoformat()}: must be at most {MAX_STORED_DAYS} days from now")
    return value


def text(field: str, value: str, min_bytes: int = 1) -> str:
    """Checks a short text, such as the name of a timer or a part of a key."""
    if not isinstance(value, str) or not min_bytes <= len(value.encode()) <= 256 or "\0" in value:
        raise ValueError(f"{field} is {value!r:.300}: must be a text of {min_bytes} to 256 bytes without NUL")
    return value


def whole_number(field: str, value: int, low: int, high: int) -> int:
    if type(value) is not int or not low <= value <= high:
        raise ValueError(f"{field} is {value!r}: must be a whole number from {low} to {high}")
    return value


def boolean(field: str, value: bool) -> bool:
    if not isinstance(value, bool):
        raise ValueError(f"{field} is {value!r}: must be True or False")
    return value


def choice(field: str, value: str, allowed: tuple[str, ...]) -> str:
    if value not in allowed:
        raise ValueError(f"{field} is {value!r}: must be {' or '.join(map(repr, allowed))}")
    return value


def name(field: str, value: str) -> str:
    if not isinstance(value, str) or not re.fullmatch(r"[a-z0-9][a-z0-9_-]{0,99}", value):
        raise ValueError(
            f"{field} is {value!r}: must have 1 to 100 of the characters a-z, 0-9, _ and -, and not begin with _ or -"
        )
    return value


def key(value: str | int) -> str:
    text = str(value) if type(value) is int else value
    if not isinstance(text, str) or not 1 <= len(text.encode()) <= 256 or "\0" in text:
        raise ValueError(f"key is {value!r}: must be a whole number, or a text of 1 to 256 bytes without NUL")
    return text


def idempotency_key(value: str | None) -> str | None:
    is_valid = isinstance(value, str) and 1 <= len(value.encode()) <= 255 and "\0" not in value
    if value is not None and not is_valid:
        raise ValueError(f"idempotency_key is {value!r:.300}: must be a text of 1 to 255 bytes without NUL")
    return value


def run_id(value: object) -> str:
    if not re.fullmatch(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", str(value).lower()):
        raise ValueError(f"run_id is {value!r:.100}: must be the ID of a run, which is a UUID")
    return str(value).lower()
