"""Checks the amounts of resources, and converts them to whole thousandths, whose sums are exact in all languages."""

import re
from collections.abc import Mapping
from fractions import Fraction
from numbers import Real
from typing import Any, NamedTuple

PER_UNIT = 1000
NAME_PATTERN = r"[A-Za-z0-9_]{1,32}"
NAME_RULE = "1 to 32 ASCII letters, digits and underscores"

_MAX_UNITS = 10**12


class Amount(NamedTuple):
    """The amount of a key."""

    given: float
    thousandths: int  # rounded up, so that a key never uses more than it holds


def read_amount(field: str, value: Any) -> Amount:
    if not _is_in_range(value) or value == 0:
        raise ValueError(f"{field} is {value!r:.100}: must be a number above 0 and up to 10^12")
    return Amount(float(value), max(-(-_to_millionths(value) // 1000), 1))


def read_totals(resources: Mapping[str, float] | None) -> dict[str, int]:
    """Returns the option `resources` in thousandths. It rounds down, so that a worker never offers more than it has."""
    if resources is not None and not isinstance(resources, Mapping):
        raise ValueError(f'resources is {resources!r:.100}: must be a dict such as {{"gpu": 24}}')
    totals: dict[str, int] = {}
    for name, value in (resources or {}).items():
        if not isinstance(name, str) or not re.fullmatch(NAME_PATTERN, name):
            raise ValueError(f"resources has the name {name!r:.100}: must have {NAME_RULE}")
        if not _is_in_range(value):
            raise ValueError(f"resources[{name!r}] is {value!r:.100}: must be a number from 0 to 10^12")
        totals[name] = _to_millionths(value) // 1000
    return totals


def _is_in_range(value: Any) -> bool:
    is_number = isinstance(value, Real) and not isinstance(value, bool)
    return is_number and bool(0 <= value <= _MAX_UNITS)


def _to_millionths(value: float) -> int:
    """Removes the noise of floats, so that 0.1 + 0.2 isn't rounded up to 0.301."""
    return round(Fraction(float(value)) * 1_000_000)
