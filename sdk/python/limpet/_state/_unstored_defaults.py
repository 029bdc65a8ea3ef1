"""Keeps a shared method from using a generated default, such as a random ID, that its key hasn't stored yet.

A shared method can't store the value, so a later load would generate another one. Its copy of the state has a
placeholder instead, and only a call that uses the placeholder fails.
"""

import functools
from collections.abc import Callable
from typing import Any, NoReturn

from limpet._errors import StateError
from limpet._state._objects import Path, edit, find_part, name_of, parts_of, shape_of
from limpet._state._renamed_fields import find_changing_defaults
from limpet._state._state_type import Fields


class UnstoredDefault:
    """A placeholder. Each operation on it, except for copying it and `is`, calls a function that raises an error."""

    __slots__ = ("refuse",)

    def __init__(self, refuse: Callable[[], NoReturn]) -> None:
        object.__setattr__(self, "refuse", refuse)

    def __getattribute__(self, name: str) -> Any:
        return (lambda _: self) if name == "__deepcopy__" else _refuse(self)


def _refuse(placeholder: UnstoredDefault, *_: Any, **__: Any) -> Any:
    object.__getattribute__(placeholder, "refuse")()


_BINARY = "add sub mul truediv floordiv mod divmod pow and or xor lshift rshift".split()  # noqa: SIM905
_OTHERS = (  # noqa: SIM905
    "eq ne lt le gt ge hash bool str repr format bytes fspath int float complex index round trunc floor ceil neg pos "
    "abs invert len iter reversed contains getitem setitem delitem setattr delattr call"
).split()
for _name in [*_OTHERS, *_BINARY, *(f"r{name}" for name in _BINARY)]:
    setattr(UnstoredDefault, f"__{_name}__", _refuse)


class UnstoredDefaults:
    """The placeholders of one shared call. `first` and `second` are two readings of the stored fields."""

    def __init__(self, title: str, stored: Fields, first: Fields, second: Fields) -> None:
        self.problem = ""  # set by the first use, also if the method or pydantic catches the error
        self._title = title
        self._json_paths = find_changing_defaults(stored, first, second)
        self._hidden: dict[Path, tuple[UnstoredDefault, Any]] = {}

    def hide(self, state: Any) -> Any:
        """Puts the placeholders into a state, and returns it."""
        for path in sorted({_find_object_path(state, path) for path in self._json_paths}, key=len, reverse=True):
            placeholder = UnstoredDefault(functools.partial(self._refuse, path))
            self._hidden[path] = placeholder, find_part(state, path)
            state = _put(state, path, placeholder)
        return state

    def reveal(self, state: Any) -> Any:
        """Undoes `hide`, except where the method has changed the state."""
        while self._hidden:
            path, (placeholder, value) = self._hidden.popitem()
            if find_part(state, path) is placeholder:
                state = _put(state, path, value)
        return state

    def explain(self, error: BaseException) -> None:
        """Native code such as `str.join` refuses a placeholder by its type's name, without calling it."""
        if self._hidden and UnstoredDefault.__name__ in str(error):
            self.problem = self.problem or self._describe(next(iter(self._hidden)))

    def _refuse(self, path: Path) -> NoReturn:
        self.problem = self.problem or self._describe(path)
        raise StateError(self._describe(path))

    def _describe(self, path: Path) -> str:
        return (
            f"{name_of(path)} of {self._title} has a default that differs after each load, and a shared method can't "
            "store it: call a method that isn't shared once for this key, such as async def touch(self) -> None: pass"
        )


def _put(state: Any, path: Path, value: Any) -> Any:
    return edit(state, path, lambda _: value)


def _find_object_path(value: Any, json_path: Path) -> Path:
    """Returns the path of the innermost object that is known to contain a part of the JSON."""
    if not json_path or (shape := shape_of(value)) is None:
        return ()
    cls, parts = type(value), parts_of(value, shape)
    if getattr(cls, "__pydantic_root_model__", False):
        return "root", *_find_object_path(value.root, json_path)
    fields = getattr(cls, "model_fields", {}) if shape.kind == "model" else {}
    aliases = {field.serialization_alias: name for name, field in fields.items()}
    name = aliases.get(json_path[0], json_path[0])
    if name not in parts:
        name = next((key for key in parts if str(key) == name), None)
    return () if name is None else (name, *_find_object_path(parts[name], json_path[1:]))
