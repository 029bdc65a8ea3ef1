"""Finds out from reference counts whether code outside of a state can reach one of its objects.

An answer that no code can is exact. A reference that this module doesn't expect only causes more work.
"""

import asyncio
import gc
import itertools
import sys
import types
from collections import Counter, deque
from collections.abc import Callable, Container, Iterable, Iterator
from typing import Any

from limpet._state._objects import PLAIN_TYPES, Place, Places, can_be_changed, parts_of, shape_of

# These objects live as long as the program, and lead to most of its memory.
_PERMANENT = (type, types.ModuleType, asyncio.AbstractEventLoop)
_CONTAINERS: tuple[Any, ...] = (list, tuple, dict, set, frozenset, deque)

# These limit the references that one walk follows, because an instance or a private attribute can have a large model.
_MAX_INSTANCE_REFERENCES = 50_000
_MAX_HOLDER_REFERENCES = 1000  # and the next number for each object of the state
_REFERENCES_PER_OBJECT = 20
_MAX_GARBAGE_REFERENCES = 5000  # likewise, for each candidate


def _count_references(place: Place) -> int:
    return sys.getrefcount(place[0])


_USUAL_REFERENCES = _count_references(([], None, None)) + 1
_USUAL_REFERENCES_IN_LIST = max(map(sys.getrefcount, [[]])) + 1


def count_other_references(place: Place) -> int:
    """Counts the references to an object, except from this place and from one parent."""
    return sys.getrefcount(place[0]) - _USUAL_REFERENCES


def is_referenced_elsewhere(place: Place) -> bool:
    """Reports whether other code can reach an object, directly or through the immutable objects around it."""
    while not count_other_references(place):
        place = place[1]
        if place is None or (shape := shape_of(place[0])) is None or shape.is_mutable:
            return False
    return True


def has_only_private_parts(root: Any) -> bool:
    """Reports whether only its parent refers to each object inside a value. It is much quicker than `find_places`."""
    level = gc.get_referents(root)
    while not PLAIN_TYPES.issuperset(kinds := list(map(type, level))):
        wanted = set(filter(can_be_changed, set(kinds)))
        level = list(itertools.compress(level, map(wanted.__contains__, kinds)))
        if level and max(map(sys.getrefcount, level)) > _USUAL_REFERENCES_IN_LIST:
            return False
        level = gc.get_referents(*level)
    return True


def can_others_reach(
    places: Places, earlier: Places, attributes: dict[str, Any], is_wanted: Callable[[Place], bool]
) -> bool:
    """Reports whether another state can have one of the wanted objects in `places`.

    References from the instance's `attributes`, and from objects that have left the state since `earlier`, don't count.
    """
    unexplained = _count_unusual_references(places, earlier, is_wanted)
    if not unexplained:
        return False
    explained = Counter(map(id, attributes.values()))
    holders = {key: place for key, place in earlier.items() if key not in places}
    queue = [*holders.values(), *_add_holders(attributes, places, holders)]
    budget = _MAX_HOLDER_REFERENCES + _REFERENCES_PER_OBJECT * len(places.keys() | earlier.keys())
    for place in queue:
        if count_other_references(place) < explained[id(place[0])] and _count_items(place[0]) < budget:
            budget -= len(parts := _parts_of_holder(place[0]))
            explained.update(map(id, parts.values()))
            queue += _add_holders(parts, places, holders)
            del parts  # it can be a copy, with references of its own
    return any(count > explained[key] for key, count in unexplained.items())


def _parts_of_holder(value: Any) -> dict[Any, Any]:
    if shape := shape_of(value):
        return parts_of(value, shape)
    cls: Any = type(value)
    return vars(value) if can_be_changed(cls) and cls.__dictoffset__ else {}


def _count_items(value: Any) -> int:
    """Runs no code of the program."""
    for kind in _CONTAINERS:
        if issubclass(type(value), kind):
            return int(kind.__len__(value))
    return 0


def _count_unusual_references(places: Places, earlier: Places, is_wanted: Callable[[Place], bool]) -> dict[int, int]:
    """Counts by ID, also for the immutable objects around mutable ones. It ignores the references from places."""
    counts = {}
    for key, place in places.items():
        old = earlier.get(key)
        while True:
            if count := sys.getrefcount(place[0]) - _USUAL_REFERENCES:
                has_old_place = old is not None and old is not place and old[0] is place[0]
                if count > has_old_place and is_wanted(place):
                    counts[id(place[0])] = count - has_old_place
            if (place := place[1]) is None or id(place[0]) in places:
                break
            old = old and old[1]
    return counts


def _add_holders(parts: dict[Any, Any], places: Places, holders: Places) -> list[Place]:
    """Adds the parts that are outside of the state to `holders`, and returns the new places."""
    new: Places = {
        id(part): (part, None, None)
        for part in list(parts.values())
        if type(part) not in PLAIN_TYPES and id(part) not in places and id(part) not in holders
    }
    holders.update(new)
    return list(new.values())


def find_garbage(candidates: dict[int, Any]) -> tuple[list[int], int]:
    """Returns the IDs of the candidates that only `candidates` keeps alive, and how many reachable objects it has met.

    Like Python's collector, it subtracts the references among the objects from their counts, so it finds cycles too.
    """
    objects = _find_connected(candidates)
    objects.append([])  # shows the count of an object that only `objects` refers to
    # One call of native code reads the references and the counts, so that no thread changes them in between.
    references = map(map, itertools.repeat(id), map(gc.get_referents, objects))
    facts: list[Any] = list(itertools.chain(map(tuple, references), map(sys.getrefcount, objects)))
    parts = dict(zip(map(id, objects), facts, strict=False))
    inner = Counter(itertools.chain(candidates, *parts.values()))
    counts = facts[len(objects) :]
    reachable = [key for key, count in zip(parts, counts, strict=True) if count - inner[key] > counts[-1]]
    for key in reachable:
        reachable += parts.pop(key, ())
    return [key for key in candidates if key in parts], len(objects) - len(parts)


def can_instance_reach(instance: Any, targets: Container[int], ignored: Iterable[int]) -> bool:
    """Reports whether the program's own attributes lead to one of the targets, without passing an ignored object."""
    seen = {*ignored, *(id(value) for name, value in vars(instance).items() if name.startswith("_limpet_"))}
    return any(id(value) in targets for value, _ in _walk([instance], seen, _MAX_INSTANCE_REFERENCES))


def _find_connected(roots: dict[int, Any]) -> list[Any]:
    """Returns the roots, and near objects through which they could refer to each other.

    A reference from an omitted object counts as an outside reference, which is safe.
    """
    limit = _MAX_GARBAGE_REFERENCES + _REFERENCES_PER_OBJECT * len(roots)
    return [value for value, is_entered in _walk(list(roots.values()), {id(roots)}, limit) if is_entered]


def _walk(queue: list[Any], seen: set[int], budget: int) -> Iterator[tuple[Any, bool]]:
    """Yields the objects in `queue` and the objects that they lead to, the nearest first, and whether it enters each.

    Beyond the first objects, it follows `budget` references, and skips containers that exceed the rest of the budget.
    """
    seen.update(map(id, queue))
    roots = len(queue)
    for index, value in enumerate(queue):
        is_entered = index < roots or (budget > 0 and gc.is_tracked(value) and _count_items(value) < budget)
        yield value, is_entered
        if not is_entered:
            continue
        if type(value) is types.FunctionType:
            function: Any = value  # the stubs of some versions lack `__builtins__`
            seen.update([id(function.__globals__), id(function.__builtins__)])
        for part in gc.get_referents(value):
            budget -= index >= roots
            if type(part) not in PLAIN_TYPES and id(part) not in seen and not issubclass(type(part), _PERMANENT):
                seen.add(id(part))
                queue.append(part)
