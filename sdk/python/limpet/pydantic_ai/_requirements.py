"""Raises `ImportError` unless a version of Pydantic AI with the adapter's hooks is installed."""

import importlib.metadata
import re

_OLDEST = (2, 85)


def _check() -> None:
    try:
        version = importlib.metadata.version("pydantic-ai-slim")  # the package pydantic-ai depends on it
    except importlib.metadata.PackageNotFoundError:
        found = "it isn't installed"
    else:
        if tuple(map(int, re.findall(r"\d+", version)[:2])) >= _OLDEST:
            return
        found = f"{version} is installed"
    oldest = ".".join(map(str, _OLDEST))
    raise ImportError(
        f"limpet.pydantic_ai needs Pydantic AI {oldest} or later, but {found}: pip install 'pydantic-ai>={oldest}'"
    )


_check()
