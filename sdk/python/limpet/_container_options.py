"""Restores `maxlen` of a deque and the factory of a defaultdict, which JSON lacks, from the declared defaults."""

import contextlib
import functools
import weakref
from collections import defaultdict, deque
from typing import Any

from limpet._objects import PLAIN_TYPES, parts_of, shape_of

_limited: weakref.WeakValueDictionary[int, deque[Any]] = weakref.WeakValueDictionary()  # by `set_limit`


def set_limit(maxlen: int | None, value: deque[Any]) -> None:
    deque.__init__(value, list(value), maxlen)
    _limited[id(value)] = value


def has_own_limit(value: deque[Any]) -> bool:
    """Reports whether the program, and not the library, has set `maxlen`."""
    return value.maxlen is not None and id(value) not in _limited


def restore_options(value: Any, defaults: list[Any], visited: set[int]) -> None:
    """Changes a decoded value in place. `defaults` has the declared values for its place, the outermost first."""
    if (shape := shape_of(value)) is None or id(value) in visited:
        return
    visited.add(id(value))
    defaults = [default for default in defaults if type(default) is type(value)]
    if defaults:
        _copy_option(defaults[0], value)
    parts = {name: part for name, part in parts_of(value, shape).items() if type(part) not in PLAIN_TYPES}
    declared = [parts_of(default, shape) for default in defaults]
    cls: Any = type(value)
    for name, part in parts.items():
        if shape_of(part) is None:
            continue
        inner = [members[name] for members in declared if name in members]
        if shape.kind in ("model", "dataclass"):
            inner.append(_default_of(cls, name))
        elif isinstance(value, defaultdict):
            inner.append(_product_of(value.default_factory))
        restore_options(part, inner, visited)


def _copy_option(default: Any, value: Any) -> None:
    """Keeps an option that a validator has set. pydantic itself chooses no limit, and a class as the factory."""
    if isinstance(value, deque):
        if value.maxlen is None and default.maxlen is not None:
            # A stored deque can be longer than its limit. Either end can have the newest items, so all are kept.
            set_limit(max(default.maxlen, len(value)), value)
    elif isinstance(value, defaultdict) and default.default_factory:
        factory = value.default_factory
        if factory is None or isinstance(factory, type) or str(factory.__module__).startswith("pydantic."):
            value.default_factory = default.default_factory


@functools.lru_cache(maxsize=1000)
def _default_of(cls: Any, name: str) -> Any:
    fields = getattr(cls, "model_fields", None) or getattr(cls, "__dataclass_fields__", {})
    if (field := fields.get(name)) is None:
        return None
    if hasattr(field.default, "get_default"):  # pydantic's Field in a dataclass
        field = field.default
    return _product_of(field.default_factory) if callable(field.default_factory) else field.default


@functools.lru_cache(maxsize=1000)
def _product_of(factory: Any) -> Any:
    with contextlib.suppress(Exception):  # the factory may need the other fields
        return factory()
    return None
