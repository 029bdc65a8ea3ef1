"""Fails a call whose state has a mutable object that another key, or the defaults of a class, have had.

Only identity counts. The end of each load and call, also of a failed one, records the new objects in `_owners`. An
object that a second key has had is refused for all keys from then on, because it can contain the data of both.

A call that is still running hasn't recorded its objects. So a call waits for `_running_calls` if it has changed a field
with an assigned object, unless reference counts show that no other state can have an object of the changed fields.

A rollback writes only into objects that the library has decoded for this key. An assigned object stays if it is
unchanged, and is replaced otherwise.
"""

import asyncio
import weakref
from collections import defaultdict
from collections.abc import Container
from typing import Any

from limpet._errors import StateError
from limpet._state._objects import Place, Places, code_of, find_objects, find_places, name_of, path_of, shape_of
from limpet._state._owners import NoKey, Owner, owners
from limpet._state._references import (
    can_instance_reach,
    can_others_reach,
    count_other_references,
    has_only_private_parts,
)
from limpet._state._rollback import move_into
from limpet._state._running_calls import running, search_running_calls


class Ownership:
    """The objects in the state of one key, or in a copy of it."""

    def __init__(self, owner: Owner, value: Any) -> None:
        self.value = value
        self.places: Places = {}  # as of the latest load, call or rollback
        self.earlier: Places = {}  # before the latest call
        self._owner = owner
        self._assigned: set[int] = set()  # the IDs of the objects that the library hasn't decoded
        self._left: list[Place] = []  # of objects that have left the state, but which a rollback may need
        self._replaced: dict[int, Any] = {}  # committed objects that `restore` has replaced, by ID
        self._problem = ""
        self._conflicts = owners.conflicts  # when this state was last known to have no object of several keys

    def __del__(self, release: Any = owners.release, running: dict[int, Any] = running) -> None:
        """The parameters keep these names valid while the process ends."""
        running.pop(id(self), None)
        if self.places or self._left:
            release([place[0] for place in [*self._left, *self.places.values()]])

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
            left, self._left = [place[0] for place in self._left if id(place[0]) not in self.places], []
            self._assigned.difference_update(map(id, left))
            owners.release(left)
        owners.forget_unreachable(only_after_release=not self.places)  # a shared call has recorded nothing
        running[id(self)] = weakref.ref(self)

    def end_call(self) -> None:
        """Records the new objects in the state. After a `StateError`, the caller must call `restore`."""
        self.abandon()
        self._raise_if_foreign()

    def end_shared_call(self) -> str:
        """Records the objects of a copy if they outlive it. Returns the problem if one of them is foreign."""
        if count_other_references((self.value, None, None)) or not has_only_private_parts(self.value):
            self._update(self._find_places(), are_assigned=True)
        running.pop(id(self), None)
        return self._problem

    def abandon(self) -> None:
        """Records the new objects in the state, without judging them."""
        self._update(self._find_places(), are_assigned=True)
        running.pop(id(self), None)

    def needs_search(self, instance: Any, unchanged_fields: Container[str]) -> bool:
        """Reports whether a running call can have written into an object of the changed fields."""

        def is_in_changed_field(place: Place) -> bool:
            while place[1] and place[1][1]:
                place = place[1]
            return place[1] is None or place[2] not in unchanged_fields

        return (
            bool(running)
            and any(map(is_in_changed_field, filter(None, map(self.places.get, self._assigned))))
            and can_others_reach(self.places, self.earlier, getattr(instance, "__dict__", {}), is_in_changed_field)
        )

    async def check_running_calls(self, instance: Any, unchanged_fields: Container[str]) -> None:
        """Raises `StateError` if a running call of another key has one of the recorded objects too."""
        await asyncio.sleep(0)  # the loop still refers to the future that has woken the method, and so to its result
        if self.needs_search(instance, unchanged_fields):
            await search_running_calls()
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
        """Continues with a decoded state, and reports whether that has replaced an object that code may refer to.

        The decoded objects in `earlier` that other code refers to stay, and get their content from `fresh`. So a
        reference like `self.lines = self.state.lines` stays valid.
        """
        self.abandon()
        writable, read_only, wanted = {}, {}, {}
        for key, place in earlier.items():
            if owners.by_id[key] != self._owner:
                pass
            elif key in self._assigned:
                read_only[path_of(place)] = place[0]
            # The factory of a new defaultdict can refer to the objects in `fresh`, which the kept objects replace.
            elif (
                type(place[0]) is defaultdict
                or self.places.get(key) is not place
                or _is_referenced(place)
                or (read_only and self._is_inside_assigned(place))
            ):
                writable[path_of(place)] = place[0]
            else:
                continue
            wanted[key] = place[0]
        self.value, self._problem = move_into(writable, read_only, fresh), ""
        self.claim_decoded()
        replaced = {key: value for key, value in wanted.items() if key not in self.places}
        self._replaced |= replaced
        return bool(replaced)

    def has_stale_reference(self, instance: Any) -> bool:
        """Reports whether the instance reaches a replaced object, so that its writes to this object would be lost."""
        if self._replaced and not can_instance_reach(instance, self._replaced, self.places):
            self._replaced = {}
        return bool(self._replaced)

    def find_conflicts(self) -> None:
        """Compares the new objects of a running call with the record."""
        objects = find_objects(self.value)
        with owners.lock:
            owners.find_conflicts(objects.keys() - self.places.keys(), self._owner)

    def _is_inside_assigned(self, place: Place) -> bool:
        return place[1] is not None and (id(place[1][0]) in self._assigned or self._is_inside_assigned(place[1]))

    def _find_places(self) -> Places:
        return find_places(self.value, self.places)

    def _update(self, places: Places, *, are_assigned: bool) -> None:
        old, self.places = self.places, places
        new = places.keys() - old.keys()
        if len(old) + len(new) > len(places):
            self._left += [place for key, place in old.items() if key not in places]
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
        f"copy the global object before you change it, as in {code_of(place)} = copy.deepcopy(ORIGINAL). "
        "A copy after the change would contain other keys' data"
    )
