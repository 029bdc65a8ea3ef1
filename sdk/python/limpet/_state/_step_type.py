"""Turns the value of a step, or an item of a stored list, into JSON and back, with the rules of stored state."""

import asyncio
import collections.abc
import functools
import re
import typing
from typing import Any

from pydantic_core import to_json

from limpet._base._values import is_plain_json
from limpet._errors import StateError
from limpet._state._container_options import settle_options
from limpet._state._read_back import ReadBack
from limpet._state._state_type import StateType

_AWAITABLES = (collections.abc.Awaitable, collections.abc.Coroutine, asyncio.Future, asyncio.Task)
_SCALARS = (str, int, bool, type(None))


class StepType:
    """Handles a value as a state with the single field "value". Its methods raise `StateError`."""

    def __init__(self, annotation: Any, *, is_item: bool = False) -> None:
        """For the item of a list, it refuses a deque or a defaultdict that would lose its maxlen or factory."""
        self._checks_options = is_item
        self.is_any = annotation is Any
        self._exact_scalars = tuple(kind for kind in _SCALARS if self.is_any or annotation is kind)
        try:
            self._type = StateType("a step", dict[str, annotation], copies_defaults=True, allows_booleans=not is_item)
        except TypeError as error:
            # After its first sentence, pydantic advises settings of a model, which don't help here.
            problem = re.split(r"\.\s|\n", str(error.__cause__ or error), maxsplit=1)[0]
            raise TypeError(f"pydantic doesn't support {annotation!r}: {problem}") from None
        self.can_convert = self._type.can_convert

    def encode(self, value: Any) -> tuple[str, Any]:
        """Returns the JSON of a value, and the value that later attempts will read from this JSON."""
        kind = type(value)
        if kind in self._exact_scalars and _fits_json(value):
            return to_json(value).decode(), value
        state = {"value": value}
        try:
            fields = self._type.encode(state)
            read = self._type.decode(fields)
            containers = ReadBack(state, read, {}, (), is_copy=True).containers
            if containers and self._checks_options:
                find_fixed = functools.cache(lambda: self._type.find_fixed_options(state))
                settle_options(read, containers, find_fixed)
        except StateError as error:
            raise _rename_field(error) from None
        return fields["value"].decode(), read["value"]

    def decode(self, text: str) -> Any:
        try:
            return self._type.decode({"value": text.encode() or b"null"})["value"]
        except StateError as error:
            raise _rename_field(error) from None


def _fits_json(scalar: str | int | None) -> bool:
    """Other text can have lone surrogates, and other numbers can be too long to read."""
    return scalar is None or (scalar.isascii() if isinstance(scalar, str) else scalar.bit_length() <= 64)


def advise_json_form(value: Any, verb: str) -> str:
    """Returns a sentence for the error about a value that can't be stored, unless it is plain JSON or a secret."""
    if is_plain_json(value) or hasattr(value, "get_secret_value"):
        return ""
    return f'. For an object of a library, {verb} its JSON form, such as value.model_dump(mode="json")'


def _rename_field(error: StateError) -> StateError:
    return StateError(str(error).replace("state.value", "value"))


_cached_type = functools.lru_cache(maxsize=1000)(StepType)


def step_type_of(annotation: Any) -> StepType:
    """Returns the type for the values of an annotation, or for their result if they are awaitable."""
    if typing.get_origin(annotation) in _AWAITABLES or annotation in _AWAITABLES:
        annotation = (Any, *typing.get_args(annotation))[-1]
    if annotation in (None, typing.NoReturn, typing.Never):
        annotation = type(None)
    try:
        hash(annotation)
    except TypeError:
        return StepType(annotation)
    return _cached_type(annotation)
