"""Adapts the JSON of models and tools to Limpet's stored values, and to the browser's client."""

import json
import math
from collections.abc import Callable
from typing import Any

from limpet._base._values import BYTES_MEMBER
from limpet._instances._step_value import MAX_VALUE_BYTES

Json = dict[str, Any]

MAX_STEP_BYTES = MAX_VALUE_BYTES - (8 << 10)  # leaves room for an error that says so
_MAX_PAGE_INTEGER = 2**53


def measure_json(value: Any) -> int:
    """Returns the bytes that a value needs as an item of a JSON array."""
    return len(json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode(errors="replace")) + 1


def escape(value: Any) -> Any:
    """Returns JSON that a step or a list can store. The key that marks Limpet's bytes gets another dollar sign."""
    return _convert(value, lambda key: f"${key}" if _is_marker(key) else key)


def unescape(value: Any) -> Any:
    return _convert(value, lambda key: key[1:] if _is_marker(key) else key)


def for_page(value: Any) -> Any:
    """Returns JSON that the browser's client accepts, with strings for large integers. It is idempotent."""
    return _convert(value, lambda key: f"${key}" if key == BYTES_MEMBER else key, _MAX_PAGE_INTEGER)


def _is_marker(key: str) -> bool:
    return key.endswith(BYTES_MEMBER) and not key.removesuffix(BYTES_MEMBER).strip("$")


def _convert(value: Any, rename: Callable[[str], str], max_integer: float = math.inf) -> Any:
    match value:
        case dict():
            return {rename(key): _convert(item, rename, max_integer) for key, item in value.items()}
        case list():
            return [_convert(item, rename, max_integer) for item in value]
        case int() if abs(value) > max_integer:
            return str(value)
        case float() if not math.isfinite(value):
            return None
    return value
