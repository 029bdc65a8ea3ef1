"""Walks and edits the containers, models and dataclasses that make up a state."""

import copy
import dataclasses
import enum
import functools
import operator
import types
from collections import deque
from collections.abc import Callable, Container, Iterable
from itertools import chain, repeat
from typing import Any

import pydantic_core
from pydantic import BaseModel

PLAIN_TYPES = frozenset([str, int, float, bool, bytes, type(None)])
_CONSTANTS = (type, types.FunctionType, types.ModuleType, enum.Enum, type(getattr(pydantic_core, "MISSING", None)))

# An object, the place of its parent, and its name or index there. Named tuples would be too slow for large states.
Place = tuple[Any, Any, Any]
Places = dict[int, Place]  # by the ID of the object
Path = tuple[Any, ...]


@dataclasses.dataclass(frozen=True, slots=True)
class Shape:
    kind: str  # "sequence", "dict", "set", "model" or "dataclass"
    is_mutable: bool = True
    field_names: tuple[str, ...] = ()  # of a dataclass


@functools.lru_cache(maxsize=1000)  # pydantic's classes are slow to inspect
def _shape_of_class(cls: Any) -> Shape | None:
    if issubclass(cls, list | deque | tuple):
        return Shape("sequence", not issubclass(cls, tuple))
    if issubclass(cls, dict | set):
        return Shape("dict" if issubclass(cls, dict) else "set")
    if issubclass(cls, BaseModel):
        return Shape("model", not cls.model_config.get("frozen"))
    if (options := getattr(cls, "__dataclass_params__", None)) and not hasattr(cls, "__members__"):  # no enum
        return Shape("dataclass", not options.frozen, tuple(field.name for field in dataclasses.fields(cls)))
    return None


def shape_of(value: Any) -> Shape | None:
    """Returns None for a value without parts, such as a number or a date."""
    cls: Any = type(value)
    return _shape_of_class(cls)


@functools.lru_cache(maxsize=1000)
def _is_mutable_leaf(cls: Any) -> bool:
    """Judges a class without a shape, such as a custom type of pydantic. An immutable value has a hash of its own."""
    if issubclass(cls, _CONSTANTS):
        return False
    return cls.__hash__ is None or (cls.__hash__ is object.__hash__ and bool(cls.__dictoffset__))


@functools.lru_cache(maxsize=1000)
def can_be_changed(cls: Any) -> bool:
    """Reports whether an instance is mutable, or can have a mutable part."""
    return _shape_of_class(cls) is not None or _is_mutable_leaf(cls)


def parts_of(value: Any, shape: Shape) -> dict[Any, Any]:
    """Returns the items or the stored fields of an object, but no items of a set. The caller must not change them."""
    parts: dict[Any, Any]
    if shape.kind == "model":
        parts = value.__dict__ | extra if (extra := value.__pydantic_extra__) else value.__dict__
    elif shape.kind == "dict":
        parts = value
    elif shape.kind == "sequence":
        parts = dict(enumerate(value))
    else:
        parts = {name: getattr(value, name, None) for name in shape.field_names}
    return parts


def members_of(value: Any, shape: Shape) -> dict[Any, Any]:
    """Like `parts_of`, but with private and undeclared attributes."""
    if shape.kind == "model":
        extra, private = value.__pydantic_extra__, value.__pydantic_private__
        members: dict[str, Any] = value.__dict__
        return {**members, **(extra or {}), **(private or {})} if extra or private else members
    if shape.kind == "dataclass":
        return parts_of(value, shape) | getattr(value, "__dict__", {})
    return parts_of(value, shape)


def find_places(root: Any, earlier: Places | None = None) -> Places:
    """Returns the outermost place of each mutable object in a value. Parents come before their parts.

    It reuses the unchanged places in `earlier`, which saves memory and runs of the garbage collector.
    """
    places: Places = {}
    immutable: Places = {}
    find_earlier = (earlier or {}).get
    queue = [place_of_root(root, earlier or {})]
    for place in queue:
        value = place[0]
        cls: Any = type(value)
        if (shape := _shape_of_class(cls)) is None:
            if _is_mutable_leaf(cls):
                places.setdefault(id(value), place)
            continue
        if (places if shape.is_mutable else immutable).setdefault(id(value), place) is not place:
            continue
        parts = None if shape.kind == "sequence" else parts_of(value, shape)
        if PLAIN_TYPES.issuperset(map(type, value if parts is None else parts.values())):
            continue
        # A thread may be changing the parts, so they are copied.
        for name, part in enumerate(list(value)) if parts is None else dict(parts).items():
            if type(part) not in PLAIN_TYPES:
                old = find_earlier(id(part))
                queue.append(old if old and old[1] is place and old[2] == name else (part, place, name))
    return places


def find_objects(root: Any) -> dict[int, Any]:
    """Returns the objects of `find_places` by ID, and also the immutable objects with parts.

    It is several times as fast, because native code reads the parts of all objects with the same depth and class.
    """
    found: dict[int, Any] = {}
    level = [root]
    while level:
        parts: list[Any] = []
        for cls in filter(can_be_changed, set(map(type, level))):
            group = {key: value for value in level if type(value) is cls and (key := id(value)) not in found}
            found |= group
            if shape := _shape_of_class(cls):
                parts += _chain_parts(group.values(), shape)
        level = parts
    return found


def _chain_parts(values: Iterable[Any], shape: Shape) -> Iterable[Any]:
    """Like `parts_of`, but for several objects, and without the names."""
    if shape.kind == "model":
        values = chain(map(vars, values), filter(None, map(operator.attrgetter("__pydantic_extra__"), values)))
    if shape.kind in ("model", "dict"):
        values = map(operator.methodcaller("values"), values)  # a subclass can keep its items elsewhere
    elif shape.kind != "sequence":
        return chain.from_iterable(map(getattr, values, repeat(name), repeat(None)) for name in shape.field_names)
    return chain.from_iterable(values)


def place_of_root(root: Any, earlier: Places) -> Place:
    old = earlier.get(id(root))
    return old if old and old[1] is None else (root, None, "state")


def path_of(place: Place) -> Path:
    return () if place[1] is None else (*path_of(place[1]), place[2])


def pattern_of(place: Place) -> Path:
    """Like `path_of`, but with None for indexes and for the keys of dicts."""
    if (parent := place[1]) is None:
        return ()
    return *pattern_of(parent), None if isinstance(parent[0], dict | list | tuple | deque) else place[2]


def name_of(path: Iterable[Any]) -> str:
    return ".".join(["state", *map(str, path)])


def code_of(place: Place) -> str:
    """Returns the expression with which a method reaches a place, such as self.state.lines[0]."""
    if (parent := place[1]) is None:
        return "self.state"
    is_item = isinstance(parent[0], dict | list | tuple | deque)
    return f"{code_of(parent)}[{place[2]!r}]" if is_item else f"{code_of(parent)}.{place[2]}"


def with_member(value: Any, shape: Shape, name: Any, member: Any) -> Any:
    """Sets a member without validation, and returns the object. For an immutable object, it returns a copy."""
    if isinstance(value, tuple):
        return getattr(value, "_make", type(value))([*value[:name], member, *value[name + 1 :]])
    if not shape.is_mutable:
        value = copy.copy(value)
    if shape.kind == "model":
        stores = value.__dict__, value.__pydantic_extra__, value.__pydantic_private__
        next(store for store in stores if store and name in store)[name] = member
    elif shape.kind == "dataclass":
        object.__setattr__(value, name, member)
    else:
        value[name] = member
    return value


def replace_with_copies(value: Any, chosen: Container[int], results: dict[int, Any]) -> Any:
    """Replaces the objects with the chosen IDs inside a value, and returns it. `results` gets the outcome by ID."""
    if (shape := shape_of(value)) is None:
        return value
    if id(value) not in results:
        results[id(value)] = copy.copy(value) if id(value) in chosen else value
        for name, part in list(parts_of(value, shape).items()):
            if (new := replace_with_copies(part, chosen, results)) is not part:
                results[id(value)] = with_member(results[id(value)], shape, name, new)
    return results[id(value)]


def edit(value: Any, path: Path, fix: Callable[[Any], Any]) -> Any:
    if not path or (shape := shape_of(value)) is None:
        return fix(value)
    old = (value if shape.kind == "sequence" else members_of(value, shape))[path[0]]
    new = edit(old, path[1:], fix)
    return value if new is old else with_member(value, shape, path[0], new)


def find_part(value: Any, path: Path) -> Any:
    try:
        for name in path:
            if (shape := shape_of(value)) is None:
                return None
            value = value[name] if shape.kind == "sequence" else parts_of(value, shape).get(name)
    except (IndexError, TypeError):
        return None
    return value
