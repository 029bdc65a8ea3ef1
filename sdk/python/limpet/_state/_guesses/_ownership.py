"""Keeps each mutable object in the state of at most one key of the process.

A method can put any object into its state. Each new object there is of one of three kinds:

    a constant       The class's code can reach it through a global name; see `_constants`. The key gets a copy: at
                     the next use of `self.state`, or at the end of the call if the method or the instance refers to it.
    another key's    The key gets a copy at the end of the call.
    any other        The key owns it from now on, so all references to it stay valid.

A copy comes too late if a key has already changed the object. So constants have a `Record` of their content, and so
do other new objects that something outside of the state refers to. If such an object changes during a call that has it,
the key gets the `Blame`, and other calls that take the object fail. Any other change is the program's, such as a new
price. The library never writes to a constant.
"""

import asyncio
import inspect
import itertools
import sys
import threading
import weakref
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from limpet._base import _log
from limpet._errors import StateError
from limpet._state._guesses._constants import find_constants, find_reachable
from limpet._state._guesses._records import Blame, Record, accept_changes, are_equal, container_of, content_of, size_of
from limpet._state._guesses._references import count_other_references, is_referenced_elsewhere
from limpet._state._objects import (
    Place,
    Places,
    find_places,
    move_into,
    name_of,
    path_of,
    replace_with_copies,
    shape_of,
)

# These limits bound the cost of a call. Constants beyond them are still copied when the call ends.
_MAX_WATCHED_ITEMS = 2000
_MAX_CHECKS_PER_CALL = 32
_OBJECTS_PER_CHECK = 500  # a search in a larger state counts as several checks
_SMALL_STATE = 16  # objects
_MAX_RECORDS = 20_000
_ADVICE = "assign a copy, such as copy.deepcopy(value)"
_CAUSES = "The cause is a method, or other code that ran while the method waited"


_lock = threading.RLock()  # the threads of methods use `self.state` too
_owned: set[int] = set()  # the IDs of the objects in all states
_running: weakref.WeakSet["Ownership"] = weakref.WeakSet()
_constants: weakref.WeakValueDictionary[int, Record] = weakref.WeakValueDictionary()
_adopted: dict[int, Record] = {}  # the records of other objects, which outlive their keys' instances


class Constants:
    """The constants of one class."""

    def __init__(self, cls: type[Any], state_code: Iterable[Any] = ()) -> None:
        with _lock:
            found = find_constants(cls, state_code, _owned)
            self.records = {key: _constants.setdefault(key, Record(value)) for key, value in found.items()}
        accept_changes(self.records.values())
        self.has_warned = False  # of a shared object that the search has missed
        self._counted = list(found.values())[: _MAX_WATCHED_ITEMS // 4]
        self._watch(self.records.values())

    def count_references(self) -> list[int]:
        """Returns numbers that grow when code takes a constant. That is much quicker than a search in a state."""
        return list(map(sys.getrefcount, self._counted))

    def check(self, caller: "Ownership") -> None:
        """Blames the running calls for the changed constants in their states. Other changed objects are variables."""
        if not self._containers or are_equal(self._containers, self._copies):
            return
        changed = {id(record.value): record for record in self._watched if record.has_new_change}
        for ownership in list(_running) if changed else ():
            ownership.has_waited |= ownership is not caller
            ownership.take_blame(changed)
        for record in changed.values():
            if record.has_new_change:  # no call had it, so this also ends an earlier blame
                record.accept_content()
        self._watch(record for record in self._watched if record.content is not None)

    def watch_again(self, records: list[Record]) -> None:
        """Watches objects that a state has taken. The program may have filled them only after its start."""
        watched = set(self._watched)
        if unwatched := [record for record in records if record not in watched or record.content is None]:
            accept_changes(unwatched)
            self._watch(dict.fromkeys(unwatched + self._watched))

    def _watch(self, records: Iterable[Record]) -> None:
        chosen, room = [], _MAX_WATCHED_ITEMS
        for record in records:
            if (size := size_of(record.value)) < room:
                room -= size + 1
                if record.content is None:
                    record.content = content_of(record.value)
                chosen.append(record)
        self._watched: list[Record] = chosen
        self._containers = [container_of(record.value) for record in chosen]
        self._copies = [container.copy() for container in self._containers]


class Lookout:
    """Decides at which uses of `self.state` a call searches its state for constants."""

    def __init__(self, constants: Constants) -> None:
        self.checks_left = _MAX_CHECKS_PER_CALL if constants.records else 0
        self._constants = constants
        self._counts = constants.count_references()

    def find_taken(self, state: Any, earlier: Places) -> Places:
        """Returns the places of all objects in the state if one of them is a constant, and otherwise nothing."""
        if self.checks_left <= 0:
            return {}
        self.checks_left -= 1
        # The counts miss a new reference if other code has just dropped one, so a small state is always searched.
        is_small = 0 < len(earlier) <= _SMALL_STATE
        if not is_small and self._constants.count_references() == self._counts:
            return {}
        places = find_places(state, earlier)
        self.checks_left -= len(places) // _OBJECTS_PER_CHECK
        return {} if places.keys().isdisjoint(self._constants.records.keys()) else places

    def protect_constants(self, view: Any) -> None:
        """Replaces the constants in the state of a shared call. Its changes fail the call, so none can be lost."""
        if self.find_taken(view, {}):
            replace_with_copies(view, self._constants.records, {})


class Ownership:
    """The objects in the state of one key."""

    def __init__(self, title: str, value: Any, constants: Constants) -> None:
        self.value = value
        self.places: Places = {}  # as of the latest load, call or rollback
        self.has_waited = False  # true once other code can have run during the latest call
        self.has_left = False
        self._title = title
        self._constants = constants
        self._instance: Callable[[], Any] = lambda: None
        self._next_turn: asyncio.Handle | None = None
        self._objects: dict[int, Any] = {}  # keeps the IDs in `_owned` valid until the finalizer has run
        self._taken: dict[int, str] = {}  # the constants that this call has got copies of, with the fields' names
        self._still_referenced: dict[int, str] = {}  # copied constants that the instance still refers to
        self._changed: set[int] = set()  # the constants that this call has changed
        self._attributes: dict[str, Any] = {}  # of the instance, before the call
        self._problem = ""
        self._lookout: Lookout | None = None  # set during a call, if the class has constants
        weakref.finalize(self, _owned.difference_update, self._objects)
        self.claim()

    def begin_call(self, instance: Any) -> None:
        self._attributes = dict(getattr(instance, "__dict__", {}))
        if instance is not None:
            self._instance = weakref.ref(instance)
        with _lock:
            self._constants.check(self)
            for record in self._adopted_records().values():
                # Another key has renewed the record, and the program may have changed the object back since then.
                if record.is_shared and record.has_new_change and not record.has_key_data:
                    record.accept_content()
            _running.add(self)
        self.has_waited = False
        if (self._constants.records or _adopted) and (loop := asyncio._get_running_loop()):
            self._next_turn = loop.call_soon(setattr, self, "has_waited", True)
        self._taken, self._changed, self._problem = dict(self._still_referenced), set(), ""
        self._lookout = Lookout(self._constants) if self._constants.records else None

    def copy_constants_early(self, instance: Any) -> None:
        """Replaces the constants that a method has just assigned, before it can change them through `self.state`."""
        if (lookout := self._lookout) is None or lookout.checks_left <= 0:
            return
        with _lock:
            self._constants.check(self)
            if places := lookout.find_taken(self.value, self.places):
                taken = self._with_parts(places, places.keys() & self._constants.records.keys())
                self._copy(self._unless_referenced(taken, instance))

    def end_call(self, instance: Any) -> None:
        """Copies or adopts the new objects in the state. After a `StateError`, the caller must call `restore`."""
        with _lock:
            self._stop_running()
            places = self._find_places()
            self._refuse_disputed(places)
            new = places.keys() - self.places.keys()
            if new and (foreign := self._with_parts(places, filter(self._is_foreign, new))):
                self._rebind(instance, foreign, self._copy(foreign))
                places = self._find_places()
                new = places.keys() - self.places.keys()
            self._attributes = {}
            if self._problem:
                raise StateError(self._problem)
            if new and (shared := [key for key in new if is_referenced_elsewhere(places[key])]):
                for key, place in self._with_parts(places, shared).items():
                    if key not in _adopted:
                        _adopted[key] = Record(place[0], self._title)
                    elif not _adopted[key].has_key_data:  # the program can have changed it outside the state
                        _adopted[key].accept_content()
            # A blame refers to the object's parts, so it must come after their references were counted.
            for record in self._adopted_records().values():
                if record.has_new_change:
                    self._blame(record)
            if _adopted:
                _prune_records(2 * len(new) + 2)
            self.claim(places)

    def claim(self, places: Places | None = None) -> None:
        """Declares that the key owns exactly the objects that its state has now."""
        self.places = self._find_places() if places is None else places
        for key in self._objects.keys() - self.places.keys():
            _owned.discard(key)
            del self._objects[key]
        if len(self._objects) < len(self.places):
            self._objects.update({key: place[0] for key, place in self.places.items()})
            _owned.update(self._objects)

    def find_unreferenced_sets(self, earlier: Places) -> set[int]:
        """Returns the IDs of the sets that only the state and the library refer to."""
        sets = [key for key, place in self.places.items() if type(place[0]) is set]
        return {key for key in sets if not self._is_referenced(key, self.places[key], earlier)}

    def restore(self, fresh: Any, earlier: Places, *, is_stray: bool = False) -> None:
        """Continues with a decoded state. Earlier objects that other code refers to get their content from it.

        So a reference like `self.lines = self.state.lines` stays valid. `is_stray` means that no call is running.
        """
        with _lock:
            of_program = self._find_objects_of_program() if is_stray else set()
            self._stop_running()
        now = self._find_places()
        kept = {}
        for key, place in earlier.items():
            has_options = type(place[0]) in (deque, defaultdict)  # a decoded object can lack them
            must_stay = has_options or now.get(key) is not place or self._is_referenced(key, place, self.places)
            if must_stay and self._may_refill(key) and key not in of_program:
                kept[path_of(place)] = place[0]
        self.value = move_into(kept, fresh)
        self.claim()
        with _lock:
            for record in self._adopted_records().values():
                record.follow_rollback()

    def _find_objects_of_program(self) -> set[int]:
        """Returns the adopted objects that must keep a change from outside a call, such as a catalogue's new price."""
        records = self._adopted_records()
        changed = {key for key, record in records.items() if record.has_new_change}
        of_instance = self._find_reachable([self._instance()]) if records else set()
        found = {key for key, record in records.items() if record.is_shared} | (changed - of_instance)
        # A restored parent would get the part's copy, so it stays as it is too, unless it is the key's own container.
        parents = {key for key, record in records.items() if key not in of_instance and not record.blame}
        for key in list(found):
            place = self.places[key]
            while (place := place[1]) and id(place[0]) in parents:
                found.add(id(place[0]))
        return found

    def _adopted_records(self) -> dict[int, Record]:
        return {key: _adopted[key] for key in self.places.keys() & _adopted.keys()} if _adopted else {}

    def _is_referenced(self, key: int, place: Place, other_places: Places) -> bool:
        """Reports whether anything but its parent and the library refers to an object that is at its place."""
        parent = place[1] and shape_of(place[1][0])
        if not parent or not parent.is_mutable:  # code can refer to a frozen parent, which can't get a replacement
            return True
        own_references = (key in self._objects) + (other_places.get(key, place) is not place)
        return count_other_references(place) != own_references

    def _may_refill(self, key: int) -> bool:
        return key in self.places or key not in _owned

    def take_blame(self, changed: dict[int, Record]) -> None:
        """Marks the changed constants that the running call has in its state, or has got a copy of."""
        places = self._find_places()
        for key, record in changed.items():
            if key in places and key not in self._changed:
                if (
                    record.blame and not record.blame.has_ended
                ):  # two calls have had the object, and either may have changed it
                    self._refuse(places[key])
                else:
                    self._changed.add(key)
                    name = name_of(path_of(places[key]))
                    _log.warning(f"{self._title}: {name} is a global object, and has changed: {_ADVICE}. {_CAUSES}")
            elif key in self._taken:
                problem = "was taken from a global object, which has then changed"
                self._problem = f"{self._taken[key]} {problem}: {_ADVICE}. {_CAUSES}"
            if key in places or key in self._still_referenced:  # otherwise, a variable was changed by its name
                self._blame(record)

    def _blame(self, record: Record) -> None:
        is_certain = not self.has_waited or (record.blame is not None and record.blame.suspect is None)
        record.blame = Blame(content_of(record.value), None if is_certain else weakref.ref(self))

    def _find_places(self) -> Places:
        return find_places(self.value, self.places)

    def _stop_running(self) -> None:
        self._constants.check(self)
        _running.discard(self)
        if self._next_turn:
            self._next_turn.cancel()
        self._lookout = None

    def _refuse_disputed(self, places: Places) -> None:
        """Fails the call if it has changed a constant that another running call may have changed too."""
        if self._changed and (changed := self._changed & places.keys()):
            for other in list(_running):
                for key in changed & other._find_places().keys():
                    self._refuse(places[key])

    def _is_foreign(self, key: int) -> bool:
        if key in _owned or key in self._constants.records:
            return True
        return key in _adopted and _adopted[key].owner != self._title

    def _with_parts(self, places: Places, keys: Iterable[int]) -> Places:
        """Returns the places of some objects and of all objects inside them, except for the key's own objects."""
        objects = tuple(places[key][0] for key in keys)
        inside = find_places(objects) if objects else {}
        return {key: places[key] for key in inside if key in places and key not in self.places}

    def _unless_referenced(self, taken: Places, instance: Any) -> Places:
        """Returns nothing if the method can change an object through a variable, as a copy would miss that change."""
        variables = [value for value in _local_variables() if value is not instance]
        reachable = self._find_reachable([*self._assigned_attributes(instance).values(), *variables])
        return {} if reachable & taken.keys() else taken

    def _find_reachable(self, roots: list[Any]) -> set[int]:
        """Ignores references through the state's own objects, because these get the copies."""
        return set(find_reachable(roots, self._constants.records.keys() | self._find_places().keys()))

    def _copy(self, foreign: Places) -> dict[int, Any]:
        """Replaces objects in the state, and returns their copies by the IDs of the originals."""
        constants = self._constants.records
        for key, place in foreign.items():
            record = constants.get(key) or _adopted.get(key)
            if record and key not in self._changed:
                record.is_shared = True
                if record.has_key_data or self._is_contested(key, record):
                    self._refuse(place)
                elif record.blame or record.owner:
                    record.accept_content()
            self._taken[key] = name_of(path_of(place))
        adopted = next((place for key, place in foreign.items() if key in _adopted), None)
        if adopted and not self._constants.has_warned:
            self._constants.has_warned = True
            # The record dates from the end of the first key's call, so it can't show changes during that call.
            problem = "is an object that another key has had in its state, and may have changed"
            _log.warning(f"{name_of(path_of(adopted))} {problem}: {_ADVICE}")
        self._constants.watch_again([constants[key] for key in foreign if key in constants])
        copies: dict[int, Any] = {}
        self.value = replace_with_copies(self.value, foreign, copies)
        return copies

    def _is_contested(self, key: int, record: Record) -> bool:
        """Reports whether the running call of an adopted object's owner may have changed the object."""
        return bool(record.owner) and record.has_new_change and any(key in other.places for other in _running)

    def _refuse(self, place: Place) -> None:
        """Fails this call, and the other running calls that have the object. The caller must not learn their keys."""
        key = id(place[0])
        problem = "is an object that keys share, and it has changed during a call"
        self._problem = f"{name_of(path_of(place))} {problem}: {_ADVICE}. {_CAUSES}"
        for other in _running:
            if key in other.places or key in other._changed:
                other._problem = f"{other._name_of(key)} is an object that another key has taken too: {_ADVICE}"

    def _name_of(self, key: int) -> str:
        place = self._find_places().get(key)
        return name_of(path_of(place) if place else ())

    def _assigned_attributes(self, instance: Any) -> dict[str, Any]:
        attributes = dict(getattr(instance, "__dict__", {}))
        return {name: value for name, value in attributes.items() if value is not self._attributes.get(name)}

    def _rebind(self, instance: Any, foreign: Places, copies: dict[int, Any]) -> None:
        """Lets the attributes that the call has assigned follow the copies, and notes the other references."""
        for name, value in self._assigned_attributes(instance).items():
            if id(value) in foreign:
                vars(instance)[name] = copies[id(value)]
        for key in self._find_reachable([instance]) & foreign.keys():
            self._still_referenced[key] = name_of(path_of(foreign[key]))


def _local_variables() -> Iterator[Any]:
    """Yields the variables of the program's functions that have led to the use of `self.state`."""
    frame = inspect.currentframe()
    while frame and not (module := frame.f_globals.get("__name__", "")).startswith("limpet._instances."):
        if module.startswith("asyncio."):
            return
        if not module.startswith("limpet."):
            yield from map(frame.f_locals.get, frame.f_code.co_varnames + frame.f_code.co_cellvars)
        frame = frame.f_back


def _prune_records(count: int) -> None:
    """Examines the next records, and drops a record if no code can reach its object any more."""
    for key in list(itertools.islice(_adopted, count)):
        record = _adopted.pop(key)
        is_reachable = count_other_references((record.value, None, None)) > 0
        if is_reachable and len(_adopted) < _MAX_RECORDS:
            _adopted[key] = record
