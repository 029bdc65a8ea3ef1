"""Loads the adapter for the published SDK, so that a program with only classes never imports that SDK."""

import functools
import importlib
import re
import sys
from importlib import metadata
from typing import Any

# The adapter uses private parts of the SDK, which change in minor releases. pyproject.toml has the same range.
_OLDEST, _FIRST_UNTESTED = (2, 0, 3), (2, 7)
_REQUIREMENT = "hatchet-sdk>={}.{}.{},<{}.{}".format(*_OLDEST, *_FIRST_UNTESTED)


@functools.cache
def _version() -> tuple[tuple[int, ...], str]:
    try:
        installed = metadata.version("hatchet-sdk")
    except metadata.PackageNotFoundError:
        installed = "none"
    return tuple(int(number) for number in re.findall(r"\d+", installed)[:3]), installed


@functools.cache
def adapter() -> Any:
    """Returns the module `_hatchet`. It raises `ImportError` if the installed SDK doesn't fit."""
    numbers, installed = _version()
    problem = f"this feature of limpet needs {_REQUIREMENT}, and the installed version is {installed}"
    if not _OLDEST <= numbers < _FIRST_UNTESTED:
        other_way = "use another environment if your code needs the SDK 1" if numbers < _OLDEST else "upgrade limpet"
        raise ImportError(f"{problem}; run pip install '{_REQUIREMENT}', or {other_way}")
    try:
        return importlib.import_module("limpet._adapter._hatchet")
    except ImportError as error:
        raise ImportError(f"{problem}, but {error}; upgrade limpet, or install another of these versions") from error


def adapter_if_used() -> Any:
    """Returns the adapter if the program has imported the SDK, or else None. Classes ignore an SDK that is too old."""
    return adapter() if "hatchet_sdk" in sys.modules and _version()[0] >= _OLDEST else None
