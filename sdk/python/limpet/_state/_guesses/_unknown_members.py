"""Keeps the stored members that this code doesn't know, because other versions of the code need them.

Three forms of a value matter: `stored` is its JSON in the cluster, `seen` is `stored` as this code reads and encodes
it, and `changed` is its JSON after a call. A member is unknown if only `stored` has it.
"""

import contextlib
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator
from decimal import Decimal
from typing import Any

from limpet._state._json_parts import dump_json, load_json, pair_parts
from limpet._state._objects import Path, Places, name_of, parts_of, path_of, shape_of

_LOST_TEXT = (
    "is stored as a text, and loses characters such as leading zeros as a number; "
    "declare it as str, or add another field"
)


def describe_lost_text(stored: dict[str, bytes], seen: dict[str, bytes]) -> str | None:
    """Returns a warning about a text such as "00501" that was read as a number that doesn't spell it."""
    for name in (name for name in seen if stored.get(name, seen[name]) != seen[name]):
        for path, ours, theirs in pair_parts(load_json(stored[name]), load_json(seen[name]), (name,)):
            if isinstance(ours, dict) and isinstance(theirs, dict):
                if find_number_keys(ours, theirs):
                    return f"a key of {name_of(path)} {_LOST_TEXT}"
                continue
            # The items of a set are read in another order.
            texts, read = (ours, theirs) if isinstance(ours, list) and isinstance(theirs, list) else ([ours], [theirs])
            numbers = {_number_of(item): dump_json(item).decode() for item in read if type(item) in (int, bytes)}
            if any(numbers.get(_number_of(t), t) not in (t, f"{t}.0") for t in texts if isinstance(t, str)):
                return f"{name_of(path)} {_LOST_TEXT}"
    return None


def find_number_keys(stored: dict[str, Any], seen: dict[str, Any]) -> dict[str, str]:
    """Maps the keys that were read as numbers to their stored texts, such as "501" to "00501"."""
    texts = {number: name for name in stored if name not in seen and (number := _number_of(name)) is not None}
    return {name: texts[number] for name in seen if name not in stored and (number := _number_of(name)) in texts}


def _number_of(value: Any) -> Decimal | None:
    if type(value) in (str, int, bytes):
        with contextlib.suppress(ArithmeticError):
            number = Decimal(value.decode() if isinstance(value, bytes) else value)
            return number if number.is_finite() else None
    return None


def _find_numbers(parent: Any, steps: Iterable[Any], names: Path = ()) -> Iterator[tuple[Any, Any, Any]]:
    """Yields the numbers and numeric texts in some items: the parent, the step, and the number with its field."""
    for step in steps:
        if isinstance(item := parent[step], dict):
            for name in item:
                yield from _find_numbers(item, [name], (*names, name))
        elif isinstance(item, list):
            yield from _find_numbers(item, range(len(item)), names)
        elif (number := _number_of(item)) is not None:
            yield parent, step, (names, number)


def _keep_texts(stored: Any, seen: Any, removed: Iterable[Any], merged: Any, added: Iterable[Any]) -> None:
    """Gives the numbers in added items the texts that they had in removed items, which a method may have rebuilt."""
    forms = defaultdict[Any, deque[Any]](deque)
    for parent, step, key in _find_numbers(stored, removed):
        forms[key].append(parent[step])
    steps = seen if isinstance(seen, dict) else range(len(seen))
    for parent, step, key in _find_numbers(seen, steps) if forms else ():
        if isinstance(parent[step], str):  # the type allows a text here, so only a method can have made it a number
            forms.pop(key, None)
    for parent, step, key in _find_numbers(merged, added) if forms else ():
        if not isinstance(parent[step], str) and forms[key] and isinstance(form := forms[key].popleft(), str):
            parent[step] = form


class Merger:
    """Adds the unknown members to the changed fields of a state. `earlier` has its objects' places before the call.

    Unchanged items of lists keep their stored form, unless `rewrites` is true.
    """

    def __init__(self, state: Any, earlier: Places, *, rewrites: bool) -> None:
        self._state = state
        self._earlier = earlier
        self._rewrites = rewrites

    def merge_field(self, name: str, stored: bytes | None, seen: bytes | None, changed: bytes) -> bytes:
        if not stored or not seen or stored == seen:
            return changed
        attribute, value = _parts_by_json_name(self._state).get(name, (name, None))
        return dump_json(self._merge(load_json(stored), load_json(seen), load_json(changed), value, (attribute,)))

    def _merge(self, stored: Any, seen: Any, changed: Any, value: Any, path: Path) -> Any:
        """`value` is the object whose JSON is `changed`, if it is known. `path` leads to its place before the call."""
        if stored == seen:
            return changed
        kinds = {type(stored), type(seen), type(changed)}
        if kinds == {dict}:
            keys = find_number_keys(stored, seen)
            known = {keys.get(name, name) for name in seen}
            merged = {name: member for name, member in stored.items() if name not in known}
            parts = _parts_by_json_name(value)
            for name, member in changed.items():
                attribute, part = parts.get(name, (name, None))
                key = keys.get(name, name)
                merged[key] = self._merge(stored.get(key), seen.get(name), member, part, (*path, attribute))
            removed = [name for name in stored if name not in merged and stored[name] != seen.get(name)]
            _keep_texts(stored, seen, removed, merged, [name for name in changed if name not in seen])
            return merged
        if kinds == {list}:
            return self._merge_items(stored, seen, changed, value, path)
        is_number = isinstance(stored, str) and type(seen) in (int, bytes) and _number_of(stored) == _number_of(seen)
        return stored if is_number and seen == changed else changed

    def _merge_items(self, stored: list[Any], seen: list[Any], changed: list[Any], value: Any, path: Path) -> Any:
        shape = shape_of(value)
        items = parts_of(value, shape) if shape else {}
        merged = list(changed)
        is_aligned = len(stored) == len(seen) and not isinstance(value, set | frozenset)
        origins = self._find_origins(seen, changed, items, path) if is_aligned else {}
        removed = sorted(set(range(len(stored))) - set(origins.values()))
        converted = [index for index in removed if not is_aligned or stored[index] != seen[index]]
        _keep_texts(stored, seen, converted, merged, [index for index in range(len(merged)) if index not in origins])
        for index, origin in origins.items():
            original, before, after = stored[origin], seen[origin], changed[index]
            if not self._rewrites and dump_json(before) == dump_json(after):
                merged[index] = original
            elif _is_same_item(original, before):
                merged[index] = self._merge(original, before, after, items.get(index), (*path, origin))
        return merged

    def _find_origins(self, seen: list[Any], changed: list[Any], items: dict[int, Any], path: Path) -> dict[int, int]:
        """Maps the indexes of items to their earlier ones. It tries the object, then the content, then the "id"."""
        origins: dict[int, int] = {}
        for index in range(len(changed)):
            place = self._earlier.get(id(items.get(index)))
            if place and path_of(place)[:-1] == path and place[2] in range(len(seen)):
                origins[index] = place[2]
        for identify in dump_json, _id_of:
            unused = defaultdict(list)
            for origin in sorted(set(range(len(seen))) - set(origins.values()), reverse=True):
                unused[identify(seen[origin])].append(origin)
            unused.pop(b"", None)
            for index, item in enumerate(changed):
                if index not in origins and (candidates := unused.get(identify(item))):
                    origins[index] = candidates.pop()
        return origins


def _id_of(item: Any) -> bytes:
    return dump_json(item["id"]) if isinstance(item, dict) and item.get("id") else b""


def _is_same_item(stored: Any, seen: Any) -> bool:
    """Reports whether two items at one index belong together. A validator may have sorted the list."""
    if not isinstance(stored, dict) or not isinstance(seen, dict):
        return True
    scalars = {name: member for name, member in stored.items() if isinstance(member, str | int | bytes)}
    return all(seen[name] == member for name, member in scalars.items() if type(seen.get(name)) is type(member))


def _parts_by_json_name(value: Any) -> dict[str, tuple[Any, Any]]:
    """Returns the name in Python and the value of each part."""
    if (shape := shape_of(value)) is None:
        return {}
    fields = type(value).model_fields if shape.kind == "model" else {}
    return {
        getattr(fields.get(name), "serialization_alias", None) or str(name): (name, part)
        for name, part in parts_of(value, shape).items()
    }
