"""Compares a state with the state that a reload would return, and removes the harmless differences.

`==` isn't enough: it ignores time zones, subclasses such as `defaultdict`, undeclared attributes, and key order.
A difference that loses data is an error, and so is one object in two places that the type doesn't link. In the other
cases, the state in memory becomes like the reloaded one: 1 in a float field becomes 1.0. Objects keep their identity.
"""

import copy
import functools
import math
from collections import defaultdict, deque
from collections.abc import Callable, Container, Iterable
from datetime import datetime, time
from typing import Any

from limpet._base._values import is_equal, is_plain_json, quote_briefly
from limpet._errors import StateError
from limpet._state._container_options import Containers
from limpet._state._objects import (
    PLAIN_TYPES,
    Place,
    Places,
    Shape,
    code_of,
    edit,
    members_of,
    name_of,
    path_of,
    place_of_root,
    shape_of,
)

_TYPE_ADVICE = "give the field this value's type"
_JSON_ADVICE = ", or store its JSON form"
DICT_ADVICE = "use dict as the type"

_WITH_OPTIONS = (deque, defaultdict)
_TIMES = (datetime, time)
_MAX_NAMED_KEYS = 10


class ReadBack:
    """The constructor changes nothing. It raises `StateError` with the name of a field that would lose data.

    `earlier` has the places of the objects before the call. `unreferenced_sets` has the IDs of replaceable sets.
    `is_copy` means that the program continues with `read`, so that an object can be in two places of `state`.
    """

    def __init__(
        self, state: Any, read: Any, earlier: Places, unreferenced_sets: Container[int], *, is_copy: bool = False
    ) -> None:
        self.changes_form = False  # true if `apply` can change the JSON of the state, or replace an object
        self.containers: Containers = {}  # their options aren't compared
        self._state, self._read = state, read
        self._earlier = earlier
        self._is_copy = is_copy
        self._unreferenced_sets = unreferenced_sets
        self._places: Places = {}
        self._partners: dict[int, Any] = {}  # the object in memory for the ID of each object that was read
        self._checked: set[tuple[int, int]] | None = None  # set while an object that will be replaced is checked
        self._fixes: list[tuple[Place, Callable[[Any], Any]]] = []
        # An object stays at its earlier place, which the instance may refer to. So other places are compared last.
        self._postponed: list[tuple[Place, Any]] = [(place_of_root(state, earlier), read)]
        for place, other in self._postponed:
            self._compare(place, other)

    def apply(self) -> Any:
        """Adjusts the state, and returns it."""
        for place, fix in self._fixes:
            self._state = edit(self._state, path_of(place), fix)
        return self._state

    def _compare(self, place: Place, read: Any) -> None:
        kept = place[0]
        if type(kept) is not type(read) and _generic_origin(kept) is not _generic_origin(read):
            if not isinstance(kept, str | int | float) or isinstance(kept, bool) or kept != read:
                raise _describe_loss(place, read)
            self._replace(place, read)
        elif (shape := shape_of(kept)) is None:
            self._compare_leaf(place, read)
        elif self._checked is not None:
            if (pair := (id(kept), id(read))) not in self._checked:  # attributes can refer back to their parents
                self._checked.add(pair)
                self._compare_members(place, read, shape)
        elif (partner := self._partners.get(id(read))) is not None:
            if partner is not kept:  # a validator links the two places
                self._check_and_replace(place, read, partner)
        elif shape.is_mutable and (first := self._places.setdefault(id(kept), place)) is not place:
            if not self._is_copy:
                raise _describe_repeat(first, place)
            self._check_and_replace(place, read, read)
        else:
            self._partners[id(read)] = kept
            self._compare_members(place, read, shape)

    def _compare_members(self, place: Place, read: Any, shape: Shape) -> None:
        kept = place[0]
        if issubclass(type(kept), _WITH_OPTIONS):
            self.containers.setdefault(path_of(place), (place, read))
        if shape.kind == "set":
            self._compare_leaf(place, read)
            return
        if shape.kind == "sequence":
            if len(kept) != len(read):
                raise _describe_loss(place, read)
            if _have_same_plain_types(kept, read) and kept == read:
                return
        ours, theirs = members_of(kept, shape), members_of(read, shape)
        if shape.kind == "dict":
            self._compare_dict(place, read)
        elif shape.kind == "model" and kept.__pydantic_fields_set__ != read.__pydantic_fields_set__:
            self._adjust(place, functools.partial(_set_fields_set, read.__pydantic_fields_set__))
        if len(ours) < len(theirs) and shape.kind == "model":  # a deleted field gets its default
            self._adjust(place, lambda value: object.__setattr__(value, "__dict__", vars(read) | vars(value)))
            self.changes_form = True
        for name, item in ours.items():
            if name not in theirs:
                self._compare_unstored(place, name)
            elif (kind := type(item)) in PLAIN_TYPES:
                if kind is not type(other := theirs[name]) or item != other:
                    self._compare((item, place, name), other)
            elif self._checked is not None or (earlier := self._earlier.get(id(item))) is None:
                self._compare((item, place, name), theirs[name])
            elif earlier[1] is place and earlier[2] == name:
                self._compare(earlier, theirs[name])
            elif _has_moved(earlier, kept, name, shape):
                self._postponed.append(((item, place, name), theirs[name]))
            else:
                self._compare((item, place, name), theirs[name])

    def _compare_unstored(self, place: Place, name: str) -> None:
        if isinstance(getattr(type(place[0]), name, None), functools.cached_property):
            self._adjust(place, lambda value: vars(value).pop(name, None))
            self.changes_form = True
        elif name != "__orig_class__":
            raise _error((None, place, name), "would be lost: declare it as a field")

    def _compare_dict(self, place: Place, read: Any) -> None:
        kept = place[0]
        keys, read_keys = list(kept), list(read)
        if keys != read_keys or not _have_same_plain_types(keys, read_keys):
            _check_zones(place, keys)
            if kept.keys() > read.keys() and all(type(key) is str for key in keys):
                raise _describe_lost_keys(place, [key for key in keys if key not in read])
            if kept.keys() != read.keys():
                raise _describe_loss(place, read)
            if keys != read_keys or list(map(type, keys)) != list(map(type, read_keys)):
                self._adjust(place, functools.partial(_set_keys, read_keys))
                self.changes_form |= place[1] is not None

    def _compare_leaf(self, place: Place, read: Any) -> None:
        kept = place[0]
        is_set = isinstance(kept, set | frozenset)
        _check_zones(place, kept if is_set else [kept])
        if isinstance(kept, float):
            is_same = kept == read or (math.isnan(kept) and math.isnan(read))
        elif is_set or hasattr(kept, "get_secret_value"):  # is_equal accepts equal texts, as all secrets have
            is_same = kept == read
        else:
            is_same = is_equal(kept, read)
        if not is_same or (is_set and _has_booleans(kept) and not _has_booleans(read)):
            raise _describe_loss(place, read)
        # The order of a set depends on its history.
        if isinstance(kept, frozenset) or id(kept) in self._unreferenced_sets:
            self._replace(place, read)
        elif isinstance(kept, _TIMES) and (type(kept.tzinfo), kept.fold) != (type(read.tzinfo), read.fold):
            self._add_fix(place, lambda _: read)

    def _check_and_replace(self, place: Place, read: Any, replacement: Any) -> None:
        self._checked = set()
        self._compare(place, read)
        self._checked = None
        self._replace(place, replacement)

    def _replace(self, place: Place, replacement: Any) -> None:
        self._add_fix(place, lambda _: replacement)
        self.changes_form = True

    def _adjust(self, place: Place, change: Callable[[Any], object]) -> None:
        """Plans a change in place. A frozen object is copied first, because other keys can have it too."""

        def fix(value: Any) -> Any:
            if (shape := shape_of(value)) and not shape.is_mutable:
                value = copy.copy(value)
            change(value)
            return value

        self._add_fix(place, fix)

    def _add_fix(self, place: Place, fix: Callable[[Any], Any]) -> None:
        if self._checked is None:
            self._fixes.append((place, fix))


def without_type_advice(problem: str) -> str:
    return problem.removesuffix(_JSON_ADVICE).removesuffix(f": {_TYPE_ADVICE}")


def _has_moved(earlier: Place, parent: Any, name: Any, shape: Shape) -> bool:
    if earlier[1] is None or earlier[1][0] is not parent:
        return True
    return shape.kind != "sequence" and bool(earlier[2] != name)


def _set_fields_set(names: set[str], model: Any) -> None:
    object.__setattr__(model, "__pydantic_fields_set__", set(names))


def _set_keys(keys: list[Any], value: dict[Any, Any]) -> None:
    items = {key: value[key] for key in keys}
    value.clear()
    value.update(items)


def _have_same_plain_types(ours: Iterable[Any], theirs: Iterable[Any]) -> bool:
    kinds = list(map(type, ours))
    return PLAIN_TYPES.issuperset(kinds) and kinds == list(map(type, theirs))


def _has_booleans(values: Iterable[Any]) -> bool:
    return bool in map(type, values)


def _check_zones(place: Place, values: Iterable[Any]) -> None:
    for value in values:
        if isinstance(value, _TIMES) and (zone := value.tzinfo) and zone.utcoffset(None) is None:
            raise _error(place, f"would lose the time zone {zone}: store UTC, and the zone's name if you need it")


def _generic_origin(value: Any) -> Any:
    """Returns Box for an instance of the pydantic model Box[int], and otherwise the class of the value."""
    return getattr(type(value), "__pydantic_generic_metadata__", {}).get("origin") or type(value)


def _error(place: Place, problem: str) -> StateError:
    return StateError(f"{name_of(path_of(place))} {problem}")


def _describe_repeat(first: Place, second: Place) -> StateError:
    return _error(
        second,
        f"is the same object as {name_of(path_of(first))}, but would be read as another one: assign a copy, as in "
        f'{code_of(second)} = copy.deepcopy(value), or link the two in a model_validator(mode="after") of the state',
    )


def _describe_lost_keys(place: Place, keys: list[str]) -> StateError:
    noun = "key" if len(keys) == 1 else "keys"
    names = ", ".join(map(quote_briefly, keys[:_MAX_NAMED_KEYS]))
    more = f" and {len(keys) - _MAX_NAMED_KEYS} more" if len(keys) > _MAX_NAMED_KEYS else ""
    problem = f"has the {noun} {names}{more}, which its type lacks and would lose"
    return _error(place, f"{problem}: remove the {noun}, or {DICT_ADVICE}")


def _describe_loss(place: Place, read: Any) -> StateError:
    kept = place[0]
    members = kept if isinstance(kept, set | frozenset | dict) else [kept]
    if any(hasattr(member, "get_secret_value") for member in members):  # its JSON form has only asterisks
        advice = "store get_secret_value(), or keep the secret outside the state"
    elif place[1] and place[2] in (getattr(place[1][0], "__pydantic_private__", None) or ()):
        advice = "a private attribute isn't stored, so make it a field, or an attribute of the instance"
    elif isinstance(kept, bool) and type(read) in (int, float):
        advice = "assign int(value), or declare the field as bool"
    else:
        advice = _TYPE_ADVICE if is_plain_json(kept) else _TYPE_ADVICE + _JSON_ADVICE
    # The caller gets this text, so it must not show a value that a serializer masks, or a field that the type omits.
    shown = repr(kept) if type(kept) is float and not math.isfinite(kept) else f"a {type(kept).__name__}"
    outcome = f"as {quote_briefly(read)}"
    is_long = len(repr(read)) > 100 and type(kept) is type(read)
    if is_long and isinstance(kept, str | bytes | list | tuple | deque | dict):
        differing = (index for index, pair in enumerate(zip(kept, read, strict=False)) if not is_equal(*pair))
        index = next(differing, min(len(kept), len(read)))
        rest = (read if isinstance(read, str | bytes) else list(read))[index:]
        shown += f" of length {len(kept)}"
        outcome = f"with length {len(read)}, and from index {index} on as {quote_briefly(rest)}"
    return _error(place, f"is {shown}, but would be read {outcome}: {advice}")
