"""Fails a call whose state has a mutable object that another key, or the defaults of a class, have had.

Only identity counts. The end of each load and call, also of a failed one, records the new objects in `_owners`. An
object that a second key has had is refused for all keys from then on, because it can contain the data of both.

A call that is still running hasn't recorded its objects. So a call that has changed its state waits for a search in the
states of the running calls, unless reference counts show that no other state can have one of its objects. All waiting
calls share one search.

A rollback writes only into objects that the library has decoded for this key. It replaces the others.
"""

import asyncio
import weakref
from collections import defaultdict
from dataclasses import dataclass
from typing import Any

from limpet._errors import StateError
from limpet._state._objects import Place, Places, code_of, find_places, move_into, name_of, path_of, shape_of
from limpet._state._owners import NoKey, Owner, owners
from limpet._state._references import can_others_reach, count_other_references, has_only_private_parts

# After a long search, the next one waits. So searches use a bounded share of the time, however many calls run.
_OBJECTS_WITHOUT_PAUSE = 1000
_PAUSE_SECONDS_PER_OBJECT = 5e-6


@dataclass
class _Searches:
    """The searches of one event loop."""

    pending: asyncio.Task[None] | None = None
    earliest: float = 0  # the loop's time for the next search


_running: dict[int, weakref.ref["Ownership"]] = {}  # by ID
_searches: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _Searches] = weakref.WeakKeyDictionary()


class Ownership:
    """The objects in the state of one key, or in a copy of it."""

    def __init__(self, owner: Owner, value: Any) -> None:
        self.value = value
        self.places: Places = {}  # as of the latest load, call or rollback
        self.earlier: Places = {}  # before the latest call
        self.is_exposed = False  # true if a running call of another key may have had an object at the latest call's end
        self._owner = owner
        self._assigned: set[int] = set()  # the IDs of the objects that the library hasn't decoded
        self._left: list[Any] = []  # objects that have left the state, but which a rollback may need
        self._problem = ""
        self._conflicts = owners.conflicts  # when this state was last known to have no object of several keys

    def __del__(self, release: Any = owners.release, running: dict[int, Any] = _running) -> None:
        """The parameters keep these names valid while the process ends."""
        running.pop(id(self), None)
        if self.places or self._left:
            release(self._left + [place[0] for place in self.places.values()])

    def claim_decoded(self) -> None:
        """Records the objects that the library has put into the state. Raises `StateError` for a foreign object."""
        self._update(self._find_places(), are_assigned=False)
        self._raise_if_foreign()

    def replace(self, decoded: Any) -> None:
        """Continues a call with another state. If the old one has a foreign object, the call fails at its end."""
        self._update(self._find_places(), are_assigned=True)
        self.value = decoded
        self._update(self._find_places(), are_assigned=False)

    def begin_call(self) -> None:
        self.earlier, self._problem = self.places, ""
        if self._left:
            left, self._left = [value for value in self._left if id(value) not in self.places], []
            self._assigned.difference_update(map(id, left))
            owners.release(left)
        owners.forget_unreachable()
        _running[id(self)] = weakref.ref(self)

    def end_call(self, instance: Any) -> None:
        """Records the new objects in the state. After a `StateError`, the caller must call `restore`."""
        places, attributes = self._find_places(), getattr(instance, "__dict__", {})
        self.is_exposed = len(_running) > 1 and can_others_reach(places, self.earlier, attributes)
        self._update(places, are_assigned=True)
        _running.pop(id(self), None)
        self._raise_if_foreign()

    def end_shared_call(self) -> str:
        """Records the objects of a copy if they outlive it. Returns the problem if one of them is foreign."""
        if count_other_references((self.value, None, None)) or not has_only_private_parts(self.value):
            self._update(self._find_places(), are_assigned=True)
        _running.pop(id(self), None)
        return self._problem

    def abandon(self) -> None:
        """Records the new objects in a state that won't be stored."""
        self._update(self._find_places(), are_assigned=True)
        _running.pop(id(self), None)

    async def check_running_calls(self) -> None:
        """Raises `StateError` if a running call of another key has one of the recorded objects too."""
        loop = asyncio.get_running_loop()
        searches = _searches.setdefault(loop, _Searches())
        searches.pending = searches.pending or loop.create_task(_search_running_calls(searches))
        await asyncio.shield(searches.pending)
        self._raise_if_foreign()

    def find_taken(self) -> Place | None:
        """Returns the outermost object of the state that another key has had since this key has recorded it."""
        if self._conflicts != (conflicts := owners.conflicts):
            if place := self._find_foreign():
                return place
            self._conflicts = conflicts
        return None

    def find_unreferenced_sets(self) -> set[int]:
        """Returns the IDs of the sets that only the state and the library refer to."""
        return {
            key
            for key, place in self.places.items()
            if type(place[0]) is set
            and not _is_referenced(place, self.earlier.get(key, place) is not place)
            and not weakref.getweakrefcount(place[0])
        }

    def restore(self, fresh: Any, earlier: Places) -> bool:
        """Continues with a decoded state, and reports whether that has replaced an assigned or foreign object.

        The decoded objects in `earlier` that other code refers to stay, and get their content from `fresh`. So a
        reference like `self.lines = self.state.lines` stays valid.
        """
        self.abandon()
        kept, has_replaced = {}, False
        for key, place in earlier.items():
            if key in self._assigned or owners.by_id[key] != self._owner:
                has_replaced = True
            # The factory of a new defaultdict can refer to the objects in `fresh`, which the kept objects replace.
            elif type(place[0]) is defaultdict or self.places.get(key) is not place or _is_referenced(place):
                kept[path_of(place)] = place[0]
        self.value, self._problem = move_into(kept, fresh), ""
        self.claim_decoded()
        return has_replaced

    def _find_places(self) -> Places:
        return find_places(self.value, self.places)

    def _update(self, places: Places, *, are_assigned: bool) -> None:
        old, self.places = self.places, places
        new = places.keys() - old.keys()
        if len(old) + len(new) > len(places):
            self._left += [place[0] for key, place in old.items() if key not in places]
        if new:
            if are_assigned:
                self._assigned |= new
            with owners.lock:
                if not owners.record(new, self._owner) and (place := self._find_foreign()):
                    self._problem = self._problem or _describe_foreign(place)

    def _find_foreign(self) -> Place | None:
        """Returns the outermost foreign object, because the names inside it can be another key's data."""
        return next((place for key, place in self.places.items() if owners.by_id[key] != self._owner), None)

    def _raise_if_foreign(self) -> None:
        if self._problem:
            raise StateError(self._problem)
        if place := self.find_taken():
            raise StateError(_describe_foreign(place))

    def _find_conflicts(self) -> int:
        """Compares the new objects of a running call with the record. Returns the size of the state, in objects."""
        places = self._find_places()
        with owners.lock:
            owners.find_conflicts(places.keys() - self.places.keys(), self._owner)
        return len(places)


async def _search_running_calls(searches: _Searches) -> None:
    loop = asyncio.get_running_loop()
    try:
        if searches.earliest > loop.time():
            await asyncio.sleep(searches.earliest - loop.time())
    finally:
        searches.pending = None
    count = sum(ownership._find_conflicts() for reference in list(_running.values()) if (ownership := reference()))
    searches.earliest = loop.time() + max(0, count - _OBJECTS_WITHOUT_PAUSE) * _PAUSE_SECONDS_PER_OBJECT


def _is_referenced(place: Place, has_second_place: bool = False) -> bool:
    """Reports whether anything but its parent and the library refers to an object that is at its place."""
    parent = place[1] and shape_of(place[1][0])
    if not parent or not parent.is_mutable:  # code can refer to a frozen parent, which can't get a replacement
        return True
    return count_other_references(place) != has_second_place


def _describe_foreign(place: Place) -> str:
    """Never names the other key, because keys are often the IDs of users."""
    is_default = owners.by_id[id(place[0])] is NoKey.DEFAULTS
    problem = "belongs to the defaults of a class" if is_default else "another key has had too"
    return (
        f"{name_of(path_of(place))} is a mutable object that {problem}: "
        f"assign a copy, as in {code_of(place)} = copy.deepcopy(value)"
    )
