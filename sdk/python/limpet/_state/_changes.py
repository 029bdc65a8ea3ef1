"""Finds the changes that turn the stored fields of a key into the state after a call."""

import contextlib
from typing import NamedTuple

from limpet._errors import StateError
from limpet._state._container_options import OPTIONS_FIELD
from limpet._state._lists import NO_LISTS, Lists
from limpet._state._ownership import Ownership
from limpet._state._read_back import ReadBack
from limpet._state._renamed_fields import remove_consumed
from limpet._state._state_type import Fields, StateType
from limpet._state._unknown_members import Merger

SET, APPEND, REMOVE = 1, 2, 3


class Change(NamedTuple):
    name: str
    operation: int
    value: bytes = b""


def apply_changes(fields: Fields, changes: list[Change]) -> Fields:
    """Returns the fields that the cluster has after the changes, in its order."""
    result = dict(fields)
    for name, operation, value in changes:
        if operation == REMOVE:
            del result[name]
        else:
            result[name] = b"%b,%b" % (result[name][:-1], value[1:]) if operation == APPEND else value
    return result if result.keys() <= fields.keys() else dict(sorted(result.items()))


class Snapshot(NamedTuple):
    version: str
    stored: Fields  # as the cluster has them, including fields that this code doesn't know
    seen: Fields  # as this code encodes the state that it has read from them
    is_own: bool = False  # true if this instance has written them, and so has already removed renamed fields
    lists: Lists = NO_LISTS


class Plan(NamedTuple):
    changes: list[Change]
    stored: Fields  # after the changes
    read_back: ReadBack


class Planner:
    """Tries several forms of the changes, until another worker would read the same state from the result."""

    def __init__(self, state_type: StateType, base: Snapshot, ownership: Ownership) -> None:
        self._type = state_type
        if OPTIONS_FIELD in base.stored:  # the plan omits this field, so that `ReadBack` finds the declared options
            base = base._replace(stored={name: text for name, text in base.stored.items() if name != OPTIONS_FIELD})
        self._base = base
        self._state = ownership.value
        self._earlier = ownership.earlier
        self._unreferenced_sets = ownership.find_unreferenced_sets() if state_type.has_sets else set()
        self.seen = state_type.encode(self._state)

    def plan(self) -> Plan:
        """Raises `StateError` if the state can't be stored exactly."""
        base = self._base
        if self.seen == base.seen:
            with contextlib.suppress(StateError):
                return self._check([])
        old_names: list[str] = []
        if not base.is_own:
            remaining, old_names = remove_consumed(self._type, base.stored, base.seen)
            if old_names:
                with contextlib.suppress(StateError):
                    return self._rewrite(remaining)
        with contextlib.suppress(StateError):
            return self._check(self._find_small_changes())
        try:
            return self._rewrite(base.stored)
        except StateError as error:
            if not (old_names := old_names or remove_consumed(self._type, base.stored, base.seen)[1]):
                raise
            advice = "it must also read the new name, for example with AliasChoices"
            raise StateError(f"{error}. The type reads the old field {', '.join(old_names)}: {advice}") from None

    def _find_small_changes(self) -> list[Change]:
        base, merger = self._base, Merger(self._state, self._earlier, rewrites=False)
        changes = []
        for name, value in self.seen.items():
            stored, seen = base.stored.get(name, b""), base.seen.get(name, b"")
            if stored and value == seen:  # missing fields are stored, so that readers without the class see defaults
                continue
            if _has_only_grown(stored, seen, value):
                changes.append(Change(name, APPEND, b"[" + value[len(seen) :]))
            else:
                changes.append(Change(name, SET, merger.merge_field(name, stored, seen, value)))
        return changes + [Change(name, REMOVE) for name in base.stored if name in base.seen and name not in self.seen]

    def _rewrite(self, stored: Fields) -> Plan:
        """Stores all fields as seen, since a validator has converted an old shape, or a default differs each time."""
        before, merger = self._base.seen, Merger(self._state, self._earlier, rewrites=True)
        wanted = {name: value for name, value in stored.items() if name not in before}
        for name, value in self.seen.items():
            wanted[name] = merger.merge_field(name, stored.get(name), before.get(name), value)
        with contextlib.suppress(StateError):
            return self._check_fields(wanted)
        plan = self._check_fields(self.seen)
        for name, value in wanted.items():
            if value != self.seen.get(name):
                with contextlib.suppress(StateError):  # the unknown members may be the old shape
                    plan = self._check_fields(plan.stored | {name: value})
        return plan

    def _check_fields(self, fields: Fields) -> Plan:
        stored = self._base.stored
        changes = [Change(name, SET, value) for name, value in fields.items() if value != stored.get(name)]
        return self._check(changes + [Change(name, REMOVE) for name in stored if name not in fields])

    def _check(self, changes: list[Change]) -> Plan:
        stored = apply_changes(self._base.stored, changes)
        read = self._type.decode(stored)
        return Plan(changes, stored, ReadBack(self._state, read, self._earlier, self._unreferenced_sets))


def _has_only_grown(stored: bytes, seen: bytes, value: bytes) -> bool:
    is_list = stored.startswith(b"[") and stored != b"[]" and seen.startswith(b"[")
    return is_list and value.startswith(b",", len(seen) - 1) and value.startswith(memoryview(seen)[:-1])
