"""Keeps one object in two places of the state if `load` links these places, as it does again after each reload."""

import dis
import inspect
import itertools
from typing import Any

from limpet._objects import Path, Place, Places, edit, find_part, parts_of, path_of, pattern_of, shape_of

Links = tuple[tuple[Place, Place], ...]  # the outermost place of an object, and another one


def find_links(places: Places) -> Links:
    return tuple(
        (first, (part, place, name))
        for place in places.values()
        if (shape := shape_of(place[0]))
        for name, part in parts_of(place[0], shape).items()
        if (first := places.get(id(part))) and (first[1] is not place or first[2] != name)
    )


def restore_link(state: Any, first: Place, second: Place) -> Any:
    target = find_part(state, path_of(first))
    is_equal = target is not None and target == find_part(state, path_of(second))
    return edit(state, path_of(second), lambda _: target) if is_equal else state


def is_linked_by_load(load: Any, fields: set[Path], first: Place, second: Place) -> bool:
    """`fields` has the fields that `load` has linked in this instance."""
    if {field_of(first), field_of(second)} <= fields:
        return True
    # A new key has had nothing to link. So it also counts if the code assigns one field, and names the other.
    if (code := getattr(inspect.unwrap(load), "__code__", None)) is None:
        return False
    steps = itertools.pairwise(dis.get_instructions(code))
    assigned = {step.argval for owner, step in steps if step.opname == "STORE_ATTR" and owner.argval == "state"}
    names = {*path_of(first)[:1], *path_of(second)[:1]}
    return len(names) > 1 and names <= set(code.co_names) and len(names & assigned) == 1


def field_of(place: Place) -> Path:
    return path_of(place)[:1] + pattern_of(place)[1:]
