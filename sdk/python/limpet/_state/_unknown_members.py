"""Keeps the stored members that this code doesn't know, because other versions of the code need them.

Three forms of a value matter: `stored` is its JSON in the cluster, `seen` is `stored` as this code reads and encodes
it, and `changed` is its JSON after a call. A member is unknown if only `stored` has it.

JSON has no identity, so an item of a changed list gets the unknown members of the old item that is the same object, or
else is equal, or else has the same "id".
"""

from collections import defaultdict
from typing import Any

from limpet._state._json_parts import dump_json, load_json
from limpet._state._objects import Path, Places, parts_of, path_of, shape_of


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
            merged = {name: member for name, member in stored.items() if name not in seen}
            parts = _parts_by_json_name(value)
            for name, member in changed.items():
                attribute, part = parts.get(name, (name, None))
                merged[name] = self._merge(stored.get(name), seen.get(name), member, part, (*path, attribute))
            return merged
        if kinds == {list}:
            return self._merge_items(stored, seen, changed, value, path)
        return changed

    def _merge_items(self, stored: list[Any], seen: list[Any], changed: list[Any], value: Any, path: Path) -> Any:
        shape = shape_of(value)
        items = parts_of(value, shape) if shape else {}
        merged = list(changed)
        is_aligned = len(stored) == len(seen) and not isinstance(value, set | frozenset)
        origins = self._find_origins(seen, changed, items, path) if is_aligned else {}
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
