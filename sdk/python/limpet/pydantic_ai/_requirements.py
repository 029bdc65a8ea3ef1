"""Raises `ImportError` unless a version of Pydantic AI with the adapter's hooks is installed."""

import importlib.metadata
import re

_OLDEST, _FIRST_UNTESTED = (2, 85), (3,)


def _check() -> None:
    try:
        version = importlib.metadata.version("pydantic-ai-slim")  # the package pydantic-ai depends on it
    except importlib.metadata.PackageNotFoundError:
        found = "it isn't installed"
    else:
        if _OLDEST <= tuple(map(int, re.findall(r"\d+", version)[:2])) < _FIRST_UNTESTED:
            return
        found = f"{version} is installed"
    requirement = "pydantic-ai-slim>={}.{},<{}".format(*_OLDEST, *_FIRST_UNTESTED)
    raise ImportError(f"limpet.pydantic_ai needs {requirement}, but {found}: pip install '{requirement}'")


_check()
