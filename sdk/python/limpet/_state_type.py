"""Turns the state of a stored class into the JSON of its top-level fields, and back."""

import dataclasses
import functools
import json
import math
from collections import deque
from collections.abc import Iterable
from datetime import datetime, time
from typing import Any

from pydantic import BaseModel, PydanticUserError, TypeAdapter, ValidationError
from pydantic_core import to_json

from limpet._errors import StateError
from limpet._values import BYTES_MEMBER, Codec, explain, is_equal

Fields = dict[str, bytes]

_PLAIN_TYPES = frozenset([str, int, float, bool, bytes, type(None)])
_SEQUENCES = (list, tuple, deque)
_CONTAINERS = (dict, *_SEQUENCES)
_TIMES = (datetime, time)


class StateType:
    """Its methods raise `StateError` with the name of the field."""

    def __init__(self, title: str, annotation: Any) -> None:
        try:
            self._adapter = TypeAdapter[Any](annotation)
            self._codec = Codec(annotation, "state")  # slower, but it knows arbitrary bytes, and names fields in errors
            self.encode(self.decode({}))
        except (PydanticUserError, StateError) as error:
            raise TypeError(
                f"the state of {title} must be a pydantic model, a dataclass or a dict, "
                f"with a default for each field: {error}"
            ) from error

    def decode(self, fields: Fields) -> Any:
        """Returns a new state. Missing fields get their defaults."""
        text = b"{%b}" % b",".join([b"%b:%b" % (to_json(name), value) for name, value in fields.items()])
        try:
            if BYTES_MEMBER.encode() in text:
                return self._codec.decode(json.loads(text), {})
            return self._adapter.validate_json(text)
        except ValidationError as error:
            raise StateError(explain("state", error)) from None
        except Exception as error:  # the user's validators can raise anything
            raise StateError(f"state can't be read: {error!r}") from error

    def encode(self, state: Any) -> Fields:
        try:
            try:
                plain = self._adapter.dump_python(state, mode="json", by_alias=True, round_trip=True, warnings=False)
                return _encode_members(plain)
            except ValueError:
                return _encode_members(self._codec.encode(state, must_be_valid=True).json)
        except ValidationError as error:
            raise StateError(explain("state", error)) from None
        except (ValueError, TypeError) as error:
            raise StateError(str(error)) from None

    def check_exact(self, state: Any, fields: Fields) -> None:
        """Raises an error unless another worker would read the same state from the fields."""
        if problem := _find_loss(state, self.decode(fields), set()):
            raise StateError(f"state{problem}")


def members_of(value: Any) -> dict[str, Any]:
    """Returns the attributes of a model or a dataclass, or the items of a dict. The caller must not change them."""
    if isinstance(value, dict):
        return value
    members: dict[str, Any] = getattr(value, "__dict__", {})
    kind: type = type(value)
    if names := _dataclass_field_names(kind):  # they can be in slots
        return members | {name: getattr(value, name, None) for name in names}
    return members


@functools.lru_cache(maxsize=1000)  # pydantic's classes are slow to deny an attribute
def _dataclass_field_names(kind: type) -> tuple[str, ...]:
    return tuple(field.name for field in dataclasses.fields(kind)) if dataclasses.is_dataclass(kind) else ()


def _find_loss(kept: Any, read: Any, visited: set[tuple[int, int]]) -> str | None:
    """Describes the innermost part of a value that differs after its way through JSON, beginning with its path.

    `==` isn't enough: it ignores time zones, subclasses such as `defaultdict`, and undeclared attributes. `visited` has
    the IDs of the compared objects, because their attributes can refer back to their parents.
    """
    kind = type(kept)
    ours: dict[Any, Any]
    theirs: dict[Any, Any]
    if kind is not type(read) and _generic_origin(kind) is not _generic_origin(type(read)):
        is_scalar = isinstance(kept, str | int | float)  # such as 1 in a float field
        return None if is_scalar and kept == read else _describe(kept, read)
    if isinstance(kept, _SEQUENCES):
        if _PLAIN_TYPES.issuperset(map(type, kept)) and kept == read:
            return None
        ours, theirs = dict(enumerate(kept)), dict(enumerate(read))
    elif isinstance(kept, dict):
        if problem := _find_named_zone(kept):
            return problem
        ours, theirs = kept, read
    elif isinstance(kept, BaseModel) or dataclasses.is_dataclass(kept):
        if (pair := (id(kept), id(read))) in visited:
            return None
        visited.add(pair)
        ours, theirs = members_of(kept), members_of(read)
        for more in ("__pydantic_extra__", "__pydantic_private__"):
            if items := getattr(kept, more, None):
                ours, theirs = ours | items, theirs | (getattr(read, more) or {})
    else:
        return _find_loss_in_leaf(kept, read)
    if isinstance(kept, _CONTAINERS) and ours.keys() != theirs.keys():
        return _describe(kept, read)
    for name, item in ours.items():
        if name not in theirs:
            if name != "__orig_class__" and not isinstance(getattr(kind, name, None), functools.cached_property):
                return f".{name} would be lost: declare it as a field"
            continue
        is_same = type(item) in _PLAIN_TYPES and item == theirs[name]
        if not is_same and (problem := _find_loss(item, theirs[name], visited)):
            return f".{name}{problem}"
    return None


def _find_loss_in_leaf(kept: Any, read: Any) -> str | None:
    is_set = isinstance(kept, set | frozenset)
    # is_equal also accepts values with the same text, and all secrets have the same text.
    is_same = kept == read if is_set or hasattr(kept, "get_secret_value") else is_equal(kept, read)
    return _find_named_zone(kept if is_set else [kept]) or (None if is_same else _describe(kept, read))


def _find_named_zone(values: Iterable[Any]) -> str | None:
    for value in values:
        if isinstance(value, _TIMES) and (zone := value.tzinfo) and zone.utcoffset(None) is None:
            return f" would lose the time zone {zone}: store UTC, and the zone's name if you need it"
    return None


def _generic_origin(kind: type) -> type:
    """Returns Box for the pydantic model Box[int], and other types themselves."""
    return getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") or kind


def _describe(kept: Any, read: Any) -> str:
    members = kept if isinstance(kept, set | frozenset | dict) else [kept]
    if any(hasattr(member, "get_secret_value") for member in members):  # its JSON form has only asterisks
        advice = "store get_secret_value(), or keep the secret outside the state"
    else:
        advice = "give the field this value's type, or store its JSON form"
    # The caller gets this text, so it must not show a value that a serializer masks, or a field that the type omits.
    shown = repr(kept) if type(kept) is float and not math.isfinite(kept) else f"a {type(kept).__name__}"
    return f" is {shown}, but would be read as {read!r:.100}: {advice}"


def _encode_members(plain: Any) -> Fields:
    if not isinstance(plain, dict):
        raise TypeError(f"state is {plain!r:.100}: must be an object with fields")
    return {name: to_json(value, inf_nan_mode="null") for name, value in plain.items()}


def with_unknown_members(stored: bytes | None, seen: bytes | None, changed: bytes) -> bytes:
    """Returns the JSON `changed` with the members that only `stored` has.

    `seen` is `stored` as this code reads it. An item of a list has no name, so it keeps its unknown members only if it
    is unchanged.
    """
    if not stored or not seen or stored == seen:
        return changed
    # Fractions stay bytes, so that they keep all their digits.
    return _dump(_merge(*(json.loads(text, parse_float=str.encode) for text in (stored, seen, changed))))


def _merge(stored: Any, seen: Any, changed: Any) -> Any:
    if isinstance(stored, dict) and isinstance(seen, dict) and isinstance(changed, dict):
        unknown = {name: value for name, value in stored.items() if name not in seen}
        return unknown | {name: _merge(stored.get(name), seen.get(name), value) for name, value in changed.items()}
    if isinstance(stored, list) and isinstance(seen, list) and isinstance(changed, list) and len(stored) == len(seen):
        originals: dict[bytes, list[Any]] = {}
        for original, item in zip(reversed(stored), reversed(seen), strict=True):
            originals.setdefault(_dump(item), []).append(original)
        return [same.pop() if (same := originals.get(_dump(item))) else item for item in changed]
    return changed


def _dump(value: Any) -> bytes:
    if isinstance(value, dict):
        return b"{%b}" % b",".join([b"%b:%b" % (_dump(name), _dump(item)) for name, item in value.items()])
    if isinstance(value, list):
        return b"[%b]" % b",".join(map(_dump, value))
    return value if isinstance(value, bytes) else to_json(value)
