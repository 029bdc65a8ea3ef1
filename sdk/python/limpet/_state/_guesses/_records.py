"""Remembers the content of an object that keys may share, and who has changed it."""

import operator
import weakref
from collections import deque
from collections.abc import Collection, Iterable
from typing import Any, NamedTuple, Protocol

from limpet._state._objects import parts_of, shape_of


class Suspect(Protocol):
    has_left: bool


class Blame(NamedTuple):
    """An object has changed during a call that had it in its state."""

    content: list[Any]  # after the change
    # Set if the call has waited, so that other code can have made the change. The blame then ends when the key leaves.
    suspect: weakref.ref[Suspect] | None

    @property
    def has_ended(self) -> bool:
        return self.suspect is not None and getattr(self.suspect(), "has_left", True)


class Record:
    """The content of an object before a key could change it."""

    def __init__(self, value: Any, owner: str = "") -> None:
        self.value = value
        self.owner = owner  # the title of the key that has adopted the object; empty for a constant
        self.is_shared = False  # true once another key has taken the adopted object
        # Only watched constants need their content. A global can be huge, or a cache that must free its items.
        self.content = content_of(value) if owner else None
        self.blame: Blame | None = None

    def accept_content(self) -> None:
        """Notes that the present content comes from the program."""
        self.content, self.blame = content_of(self.value) if self.owner else None, None

    @property
    def has_new_change(self) -> bool:
        """True for a change that no key has the blame for."""
        known = self.blame.content if self.blame else self.content
        return known is not None and not _has_content(self.value, known)

    @property
    def has_key_data(self) -> bool:
        if not self.blame or self.blame.has_ended or self._is_as_before:
            return False
        return self.blame.suspect is None or not self.has_new_change

    @property
    def _is_as_before(self) -> bool:
        return self.content is not None and _has_content(self.value, self.content)

    def follow_rollback(self) -> None:
        """Notes that the library has restored an earlier content."""
        if self.blame:
            self.blame = None if self._is_as_before else self.blame._replace(content=content_of(self.value))


class _Content:
    """Lets any object be copied and compared like a list."""

    def __init__(self, value: Any) -> None:
        self._value = value

    def copy(self) -> list[Any]:
        return content_of(self._value)

    def __eq__(self, other: object) -> bool:
        return self.copy() == other


def accept_changes(records: Iterable[Record]) -> None:
    """Attributes the changes of constants that weren't watched to the program."""
    for record in records:
        if record.has_new_change:
            record.accept_content()


def _has_content(value: Any, content: list[Any]) -> bool:
    now = content_of(value)
    return len(now) == len(content) and (all(map(operator.is_, now, content)) or are_equal(now, content))


def content_of(value: Any) -> list[Any]:
    shape = shape_of(value)
    if shape is None or shape.kind in ("sequence", "set"):
        return list(value)
    parts = parts_of(value, shape)
    return [*dict.keys(parts), *dict.values(parts)]  # the methods of a subclass may load its values


def size_of(value: Any) -> int:
    """Returns the length of an object's content, without copying a container."""
    if isinstance(value, dict):
        return 2 * dict.__len__(value)
    return len(value if isinstance(value, list | set | deque) else content_of(value))


def container_of(value: Any) -> Any:
    """Returns an object that follows the content of a value, and can be compared with its `copy()`."""
    if type(value) in (list, dict, set):
        return value
    is_container = isinstance(value, Collection)
    return _Content(value) if is_container or not hasattr(value, "__dict__") else vars(value)


def are_equal(first: list[Any], second: list[Any]) -> bool:
    try:
        return first == second
    except Exception:  # for example, == of arrays returns no bool
        return False
