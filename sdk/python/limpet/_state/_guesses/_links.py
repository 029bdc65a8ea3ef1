"""An object stays in two places of the state if `load` may link these places again after each reload."""

from typing import Any

from limpet._state._objects import Path, Place, Places, edit, find_part, parts_of, path_of, pattern_of, shape_of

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
    has_same_value = target is not None and target == find_part(state, path_of(second))
    return edit(state, path_of(second), lambda _: target) if has_same_value else state


def may_be_linked_by_load(linked: set[Path], present: set[Path], first: Place, second: Place) -> bool:
    """`linked` has the fields that `load` has linked in this instance, and `present` the fields that had an object.

    `load` may have had nothing to link, as in a new key. In doubt the link stays: if the two objects began to differ,
    each later `load` would change the state, and so fail.
    """
    fields = {field_of(first), field_of(second)}
    may_have_lacked_object = len(fields) > 1 and any(None in field or field not in present for field in fields)
    return bool(fields & linked) or may_have_lacked_object


def field_of(place: Place) -> Path:
    return path_of(place)[:1] + pattern_of(place)[1:]
