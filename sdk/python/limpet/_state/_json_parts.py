"""Reads, writes and compares stored JSON without the state's type."""

import json
from collections.abc import Iterator
from typing import Any

from pydantic_core import to_json

from limpet._state._objects import Path


def load_json(text: bytes) -> Any:
    """Fractions stay bytes, so that they keep all their digits."""
    return json.loads(text, parse_float=str.encode)


def dump_json(value: Any) -> bytes:
    if isinstance(value, dict):
        return b"{%b}" % b",".join([b"%b:%b" % (dump_json(name), dump_json(item)) for name, item in value.items()])
    if isinstance(value, list):
        return b"[%b]" % b",".join(map(dump_json, value))
    return value if isinstance(value, bytes) else to_json(value)


def pair_parts(stored: Any, seen: Any, path: Path) -> Iterator[tuple[Path, Any, Any]]:
    """Yields the parts that both forms have and that differ, at any depth."""
    if stored == seen:
        return
    yield path, stored, seen
    if isinstance(stored, dict) and isinstance(seen, dict):
        for name in stored:
            if name in seen:
                yield from pair_parts(stored[name], seen[name], (*path, name))
    elif isinstance(stored, list) and isinstance(seen, list):
        for index, pair in enumerate(zip(stored, seen, strict=False)):
            yield from pair_parts(*pair, (*path, index))
