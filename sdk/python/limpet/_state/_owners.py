"""Records which key of the process has had each mutable object, for as long as the object exists.

The record goes by ID, so the library must keep each recorded object alive: lists and dicts have no weak references.
An `Ownership` does that while the object is in its state, and then releases it. This module drops a released object
and its record as soon as the reference counts show that no other code can reach the object.
"""

import enum
import sys
import threading
from collections import deque
from collections.abc import Iterable
from typing import Any

from limpet._state._objects import find_places
from limpet._state._references import find_garbage


class NoKey(enum.Enum):
    """The owners of objects that no state may have."""

    DEFAULTS = enum.auto()
    SEVERAL_KEYS = enum.auto()


Owner = tuple[int, str] | NoKey  # a key is the number of its class's `StateType`, and its title

# A search for garbage waits for this many calls or released objects for each object that the previous search has kept.
_CREDIT_PER_KEPT_OBJECT = 2
_MIN_CREDIT = 32
_MAX_KEPT_BYSTANDERS = 500  # reachable objects that aren't recorded delay the next search only up to this number


def _count_single_reference() -> int:
    value: Any = []
    return sys.getrefcount(value)


_SINGLE_REFERENCE = _count_single_reference()


class Owners:
    """The caller must hold `lock`, except for `release` and `forget_unreachable`."""

    def __init__(self) -> None:
        self.lock = threading.RLock()  # the threads of methods get copies of the state, and workers can have threads
        self.by_id: dict[int, Owner] = {}
        self.conflicts = 0  # grows whenever an object gets the owner SEVERAL_KEYS
        self._released: deque[list[Any]] = deque()
        self._survivors: dict[int, Any] = {}  # released objects that still had other references
        self._credit = 0

    def record(self, keys: Iterable[int], owner: Owner) -> bool:
        """Notes that an owner has objects, and reports whether it may. It must keep them alive until `release`."""
        is_allowed = True
        for key in keys:
            if (earlier := self.by_id.setdefault(key, owner)) != owner:
                is_allowed = False
                self._note_conflict(key, earlier)
            elif self._survivors:
                self._survivors.pop(key, None)
        return is_allowed

    def find_conflicts(self, keys: Iterable[int], owner: Owner) -> None:
        """Like `record`, but it ignores the objects that have no owner yet."""
        for key in keys:
            if (earlier := self.by_id.get(key, owner)) != owner:
                self._note_conflict(key, earlier)

    def record_defaults(self, defaults: Iterable[Any]) -> None:
        places = find_places(tuple(defaults))
        self.conflicts += 1  # a key may have one of them already
        self.by_id.update(dict.fromkeys(places, NoKey.DEFAULTS))
        self.release([place[0] for place in places.values()])

    def release(self, objects: list[Any]) -> None:
        """Takes over a list of recorded objects, with parents before their parts. A finalizer can call it."""
        self._released.append(objects)

    def forget_unreachable(self, *, only_after_release: bool = False) -> None:
        """Drops released objects. Its amortized cost is constant for each call of it, and for each such object."""
        if not self._released and (only_after_release or not self._survivors):
            return
        with self.lock:
            self._credit += 1
            while self._released:
                self._drop_unreferenced(self._released.popleft())
            if self._credit > _MIN_CREDIT:
                garbage, kept = find_garbage(self._survivors)
                for key in garbage:
                    self.by_id.pop(key, None)
                    del self._survivors[key]
                self._credit = -_CREDIT_PER_KEPT_OBJECT * min(kept, len(self._survivors) + _MAX_KEPT_BYSTANDERS)

    def _drop_unreferenced(self, objects: list[Any]) -> None:
        objects.reverse()
        while objects:
            value = objects.pop()  # this frees the previous object, and with it a reference to each of its parts
            if sys.getrefcount(value) == _SINGLE_REFERENCE:
                self.by_id.pop(id(value), None)
            else:
                self._survivors[id(value)] = value
                self._credit += 1

    def _note_conflict(self, key: int, earlier: Owner) -> None:
        if not isinstance(earlier, NoKey):
            self.by_id[key] = NoKey.SEVERAL_KEYS
            self.conflicts += 1


owners = Owners()
