"""Turns the state of a stored class into the JSON of its top-level fields, and back."""

import contextlib
import itertools
import json
import re
from collections.abc import Hashable
from typing import Any

from pydantic import PydanticUserError, TypeAdapter, ValidationError
from pydantic_core import to_json

from limpet._base._iterables import has_iterables, read_lazy_parts
from limpet._base._numbers import NumberRules
from limpet._base._values import BYTES_MEMBER, Codec, explain
from limpet._errors import StateError
from limpet._state._container_options import (
    OPTIONS_FIELD,
    apply_stored_options,
    find_chosen_options,
    restore_options,
)
from limpet._state._objects import Path, find_places, name_of, path_of, replace_with_copies
from limpet._state._owners import owners
from limpet._state._references import is_referenced_elsewhere
from limpet._state._strict_types import find_forbidden

Fields = dict[str, bytes]

_numbers = itertools.count()


class _SharedDefaultError(StateError):
    pass


class StateType:
    """Its methods raise `StateError` with the name of the field."""

    def __init__(
        self, title: str, annotation: Any, *, copies_defaults: bool = False, allows_booleans: bool = False
    ) -> None:
        """A default that all values share is an error. With `copies_defaults`, each value gets a copy instead.

        With `allows_booleans`, it reads true as 1.
        """
        self.number = next(_numbers)  # tells classes with one name apart
        self._copies_defaults = copies_defaults
        try:
            self._adapter = TypeAdapter[Any](annotation)
            self._codec = Codec(annotation, "state")  # slower, but it knows arbitrary bytes, and names fields in errors
            self._codec.rules = NumberRules(True, allows_booleans, allows_boolean_choices=True)
            self._read_schema()
            self.encode(self.decode({}))
        except _SharedDefaultError as error:
            raise TypeError(f"the state of {title} would be shared by its keys: {error}") from None
        except (PydanticUserError, StateError) as error:
            raise TypeError(
                f"the state of {title} must be a pydantic model, a dataclass or a dict, "
                f"with a default for each field: {error}"
            ) from error
        if not copies_defaults:
            with owners.lock:
                owners.record_defaults(node["default"] for node in self._codec.facts.nodes if "default" in node)

    def _read_schema(self) -> None:
        """Finds out which of the slower steps this type needs."""
        self._has_iterables = has_iterables(self._codec.facts)
        defaults = self._validate(b"{}")
        len(self._adapter.core_schema)  # builds a deferred schema
        nodes = self._codec.facts.nodes
        runs_code = any(map(_runs_code, nodes))
        self.can_convert = runs_code or any("validation_alias" in node for node in nodes)
        self.field_names = {name for node in nodes for name in _field_names_of(node)}
        self._can_share = runs_code or any(map(_can_share_default, nodes))
        self.has_sets = runs_code or any(node["type"] == "set" for node in nodes)
        self.has_options = bool(re.search("deque|default.?dict", repr(self._adapter.core_schema)))
        # JSON has no infinity, and other languages refuse it. But a type must be able to store its own defaults.
        self._spells_infinity = any(map(_has_infinity, [defaults, *(n["default"] for n in nodes if "default" in n)]))
        self._codec.rules = self._codec.rules._replace(allows_infinity=self._spells_infinity)

    def decode(self, fields: Fields) -> Any:
        """Returns a new state, which shares no mutable object with other code. Missing fields get their defaults."""
        text = _join(fields)
        state = self._validate(text)
        if self._can_share:
            places = find_places(state)
            if any(map(is_referenced_elsewhere, places.values())):  # the reference can also be inside the state
                shared = places.keys() & find_places(self._validate(text)).keys()
                if shared and not self._copies_defaults:
                    raise _describe_shared(next(path_of(place) for key, place in places.items() if key in shared))
                state = replace_with_copies(state, shared, {}) if shared else state
        if self.has_options:
            restore_options(state, [], set())
        if OPTIONS_FIELD in fields:
            apply_stored_options(state, fields[OPTIONS_FIELD], self.find_fixed_options(state))
        return state

    def find_fixed_options(self, state: Any) -> set[Path]:
        """Returns the paths whose options a validator sets. It reads all fields again, so that no default is used."""
        with contextlib.suppress(StateError):
            if self.can_convert:
                return find_chosen_options(self._validate(_join(self.encode(state))))
        return set()

    def _validate(self, text: bytes) -> Any:
        try:
            while True:
                try:
                    if BYTES_MEMBER.encode() in text:
                        return self._codec.decode(json.loads(text), {})
                    return self._codec.get_validator().validate_json(text)
                except ValidationError as error:
                    text = _without_forbidden(text, error)
        except ValidationError as error:
            raise StateError(explain("state", error)) from None
        except Exception as error:  # the user's validators can raise anything
            raise StateError(f"state can't be read: {error!r}") from error

    def encode(self, state: Any) -> Fields:
        try:
            if self._has_iterables:
                read_lazy_parts(state)
            try:
                dump = self._adapter.serializer.to_python  # `dump_python` would pass a dozen more options
                plain = dump(state, mode="json", by_alias=True, round_trip=True, warnings=False)
                return self._encode_members(plain)
            except ValueError:
                return self._encode_members(self._codec.encode(state, must_be_valid=True).json)
        except ValidationError as error:
            raise StateError(explain("state", error)) from None
        except (ValueError, TypeError) as error:
            raise StateError(str(error)) from None

    def _encode_members(self, plain: Any) -> Fields:
        if not isinstance(plain, dict):
            raise TypeError(f"state is {plain!r:.100}: must be an object with fields")
        if self._spells_infinity:
            return {name: _spell_infinity(to_json(value)) for name, value in plain.items()}
        return {name: to_json(value, inf_nan_mode="null") for name, value in plain.items()}


def _describe_shared(path: Path) -> StateError:
    return _SharedDefaultError(
        f"{name_of(path)} gets the same mutable object from its default or its validator each time: return a copy, "
        "as in default_factory=lambda: copy.deepcopy(value)"
    )


def _join(fields: Fields) -> bytes:
    members = [b"%b:%b" % (to_json(name), value) for name, value in fields.items() if name != OPTIONS_FIELD]
    return b"{%b}" % b",".join(members)


def _without_forbidden(text: bytes, error: ValidationError) -> bytes:
    """Hides removed fields from a type with extra="forbid". If they aren't the cause, it raises the error."""
    data = json.loads(text)
    if not (members := find_forbidden(data, error.errors(include_url=False))):
        raise error
    for parent, name in members:
        parent.pop(name, None)
    return to_json(data)


def _spell_infinity(text: bytes) -> bytes:
    """Turns Infinity and NaN into strings, which pydantic reads in a float field."""
    return to_json(json.loads(text, parse_constant=str)) if b"Infinity" in text or b"NaN" in text else text


def _has_infinity(value: Any) -> bool:
    with contextlib.suppress(ValueError):
        text = to_json(TypeAdapter(Any).dump_python(value), serialize_unknown=True)
        return _spell_infinity(text) != text
    return False


def _runs_code(node: dict[str, Any]) -> bool:
    return bool(node["type"].startswith("function") or node.get("post_init") or node.get("custom_init"))


def _can_share_default(node: dict[str, Any]) -> bool:
    if factory := node.get("default_factory"):
        return not isinstance(factory, type)
    default = node.get("default")
    return isinstance(default, Hashable) and bool(find_places(default))  # pydantic copies the other defaults


def _field_names_of(node: dict[str, Any]) -> list[str]:
    if node["type"] in ("model-fields", "typed-dict"):
        return [field.get("serialization_alias", name) for name, field in node["fields"].items()]
    return [node.get("serialization_alias", node["name"])] if node["type"] == "dataclass-field" else []
