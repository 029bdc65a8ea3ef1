"""Orders the sets in an argument alike in all processes, so that the cluster recognizes a repeated call."""

from collections.abc import Iterable, Iterator
from decimal import Decimal
from typing import Any
from uuid import UUID

from pydantic_core import to_json


class _Ordered:
    def __init__(self, items: Iterable[Any]) -> None:
        self._items = list(items)

    def __iter__(self) -> Iterator[Any]:
        return iter(self._items)


class _OrderedSet(_Ordered, set[Any]):
    def __init__(self, items: Iterable[Any]) -> None:
        super().__init__(items)
        self.update(self._items)


class _OrderedFrozenSet(_Ordered, frozenset[Any]):
    pass


def in_fixed_order(items: set[Any] | frozenset[Any]) -> Any:
    """Returns an equal set whose order depends only on its items."""
    try:
        if all(map(_has_fixed_hash, items)):
            # The stored keys of child calls contain Python's order, and a later attempt must find these calls.
            ordered = list(set(sorted(items)))
        else:
            ordered = sorted(items, key=lambda item: to_json(item, bytes_mode="base64", serialize_unknown=True))
    except (TypeError, ValueError, ArithmeticError):
        ordered = sorted(items, key=repr)
    return _OrderedSet(ordered) if isinstance(items, set) else _OrderedFrozenSet(ordered)


def _has_fixed_hash(item: Any) -> bool:
    if isinstance(item, tuple):
        return all(map(_has_fixed_hash, item))
    function: object = type(item).__hash__
    return function in (int.__hash__, float.__hash__, Decimal.__hash__, UUID.__hash__)
