"""Loads the adapter for the published SDK, so that a program with only classes never imports that SDK."""

import functools
import importlib
import re
import sys
from importlib import metadata
from typing import Any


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
    if not (2, 0, 3) <= numbers < (3,):
        raise ImportError(
            f"this feature of limpet needs hatchet-sdk 2.0.3 or a later 2.x, and the installed version is {installed}; "
            "run pip install 'hatchet-sdk>=2.0.3,<3', or use another environment if your code needs the SDK 1"
        )
    return importlib.import_module("limpet._adapter._hatchet")


def adapter_if_used() -> Any:
    """Returns the adapter if the program has imported a fitting SDK, or else None."""
    return adapter() if "hatchet_sdk" in sys.modules and (2, 0, 3) <= _version()[0] < (3,) else None
