"""Puts the objects of a state into a newly decoded state, so that references to them survive a rollback."""

from collections import deque
from typing import Any

from limpet._state._container_options import have_same_option
from limpet._state._objects import (
    PLAIN_TYPES,
    Path,
    Shape,
    can_be_changed,
    find_part,
    members_of,
    shape_of,
    with_member,
)

_Pairs = dict[
    int, tuple[Any, Any, Shape]
]  # an old object, its decoded counterpart, and their shape; by the latter's ID


def move_into(writable: dict[Path, Any], read_only: dict[Path, Any], fresh: Any) -> Any:
    """Returns the state `fresh`, with the given objects at their paths. Parents must come before their parts.

    The objects in `writable` get the content of `fresh`. An object in `read_only` is used only if it has that content.
    """
    pairs: _Pairs = {}
    for path, old in writable.items():
        new = find_part(fresh, path)
        if type(new) is type(old) and (shape := shape_of(new)):
            pairs[id(new)] = old, new, shape
    refills = list(pairs.values())
    for path, old in reversed(read_only.items()):
        new = find_part(fresh, path)
        if type(new) is type(old) and (shape := shape_of(new)) and _has_same_members(old, new, shape, pairs):
            pairs[id(new)] = old, new, shape
    root = _redirect(fresh, pairs, {})
    for pair in refills:
        _refill(*pair)
    return root


def _has_same_members(old: Any, new: Any, shape: Shape, pairs: _Pairs) -> bool:
    if shape.kind == "set":
        return bool(old == new) and set(map(repr, old)) == set(map(repr, new))
    if not have_same_option(old, new) or (shape.kind == "model" and old.model_fields_set != new.model_fields_set):
        return False
    ours, theirs = dict(members_of(old, shape)), members_of(new, shape)
    if shape.kind == "dict" and list(map(repr, ours)) != list(map(repr, theirs)):
        return False
    return ours.keys() == theirs.keys() and all(_is_same(ours[name], theirs[name], pairs) for name in ours)


def _is_same(old: Any, new: Any, pairs: _Pairs) -> bool:
    """A mutable member must stay in the state itself. `==` alone would ignore time zones and the digits of decimals."""
    if old is new or type(old) is not type(new):
        return old is new
    if id(new) in pairs:
        return pairs[id(new)][0] is old
    if (shape := shape_of(old)) and not shape.is_mutable:
        return _has_same_members(old, new, shape, pairs)
    cls: Any = type(old)
    return not can_be_changed(cls) and (old == new) is True and (cls is str or repr(old) == repr(new))


def _redirect(value: Any, pairs: _Pairs, visited: dict[int, Any]) -> Any:
    """Replaces each reference to the new object of a pair with the old object, also in private attributes."""
    key = id(value)
    if key not in visited and (shape := shape_of(value)):
        members = members_of(value, shape)
        if PLAIN_TYPES.issuperset(map(type, members.values())):
            return pairs[key][0] if key in pairs else value
        visited[key] = value
        for name in [name for name, member in members.items() if type(member) not in PLAIN_TYPES]:
            if (target := _redirect(members[name], pairs, visited)) is not members[name]:
                visited[key] = with_member(visited[key], shape, name, target)
    return pairs[key][0] if key in pairs else visited.get(key, value)


def _refill(old: Any, new: Any, shape: Shape) -> None:
    """Gives a mutable object the content of another object of its class."""
    if shape.kind == "model":
        old.__setstate__(new.__getstate__())
    elif shape.kind == "dataclass":
        getattr(old, "__dict__", {}).clear()  # it can have undeclared attributes and cached properties
        for name, member in members_of(new, shape).items():
            object.__setattr__(old, name, member)
    elif isinstance(old, deque):
        fits = old.maxlen is None or len(new) <= old.maxlen
        deque.__init__(old, new, old.maxlen if fits else new.maxlen)
    elif isinstance(old, list):
        old[:] = new
    else:
        old.clear()
        old.update(new)
