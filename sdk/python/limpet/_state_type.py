"""Turns the state of a stored class into the JSON of its top-level fields, and back."""

import json
from typing import Any

from pydantic import PydanticUserError, TypeAdapter, ValidationError
from pydantic_core import to_json

from limpet._errors import StateError
from limpet._values import BYTES_MEMBER, Codec, explain, find_difference

Fields = dict[str, bytes]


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
        if problem := find_difference(state, self.decode(fields), "state"):
            raise StateError(problem)


def _encode_members(plain: Any) -> Fields:
    if not isinstance(plain, dict):
        raise TypeError(f"state is {plain!r:.100}: must be an object with fields")
    return {name: to_json(value, inf_nan_mode="null") for name, value in plain.items()}


def keep_unknown_members(stored: Any, seen: Any, changed: Any) -> Any:
    """Returns the JSON value `changed` with the members that only `stored` has.

    `seen` is `stored` as this code reads it. An item of a list has no name, so it keeps its unknown members only if it
    is unchanged.
    """
    if isinstance(stored, dict) and isinstance(seen, dict) and isinstance(changed, dict):
        unknown = {name: value for name, value in stored.items() if name not in seen}
        return unknown | {k: keep_unknown_members(stored.get(k), seen.get(k), value) for k, value in changed.items()}
    if isinstance(stored, list) and isinstance(seen, list) and isinstance(changed, list) and len(stored) == len(seen):
        originals: dict[bytes, list[Any]] = {}
        for original, item in zip(reversed(stored), reversed(seen), strict=True):
            originals.setdefault(to_json(item), []).append(original)
        return [same.pop() if (same := originals.get(to_json(item))) else item for item in changed]
    return changed
