"""The state of one instance of a stored class, and the commits that its methods make.

A worker doesn't learn whether its commit has counted, so it keeps two snapshots until the next call names the version:

    committed --a method returns--> committed and pending --the pending version is named--> adopt
                                                          --the committed one is named----> roll back
                                                          --another one is named----------> load again

Methods and hooks run one at a time, and share one object. All other code gets a copy, so that a background task can't
change the state in the middle of a method. The object, the copy and the copy before it are checked for stray changes.
Each call of a shared method gets a `StateView` of its own, and never touches these objects.
"""

import contextlib
import dataclasses
import itertools
import math
import os
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from pydantic import BaseModel
from pydantic_core import to_json

from limpet._errors import STATE_LIMIT, StateError
from limpet._state_type import Fields, StateType, members_of, with_unknown_members

SET, APPEND, REMOVE = 1, 2, 3
MAX_KEY_BYTES = 1 << 20
_MAX_CALL_EVENTS = 250
_MAX_CALL_EVENT_BYTES = 256 << 10
_MILLISECOND = timedelta(milliseconds=1)


class Change(NamedTuple):
    name: str
    operation: int
    value: bytes = b""


class Timer(NamedTuple):
    """`method` is None until the code has chosen one. `envelope` has the argument."""

    when: timedelta | datetime
    method: str | None = None
    envelope: dict[str, Any] = {}  # noqa: RUF012


class Commit(NamedTuple):
    base_version: str
    version: str
    destroys: bool
    changes: list[Change]
    timers: dict[str, Timer | None]  # None cancels a timer
    keep: timedelta | None
    events: Sequence[str] = ()  # as JSON
    is_shared: bool = False

    def as_message(self) -> dict[str, Any]:
        if self.is_shared:
            return {"is_shared": True}
        message = {
            "base_version": self.base_version,
            "version": self.version,
            "destroy": self.destroys,
            "changes": [{"name": name, "operation": how, "value": value} for name, how, value in self.changes],
            "keep_ms": self.keep // _MILLISECOND if self.keep else 0,
        }
        if self.timers:
            message["timers"] = [_timer_message(name, timer) for name, timer in self.timers.items() if timer]
            message["cancelled_timers"] = [name for name, timer in self.timers.items() if timer is None]
        if self.events:
            message["events"] = self.events
        return message


SHARED_COMMIT = Commit("", "", False, [], {}, None, is_shared=True)


def _timer_message(name: str, timer: Timer) -> dict[str, Any]:
    message: dict[str, Any] = {"name": name, "method": timer.method}
    for field, member in [("argument", "input"), ("hints", "hints")]:
        if member in timer.envelope:
            message[field] = to_json(timer.envelope[member])
    if isinstance(timer.when, datetime):
        return message | {"at_unix_ms": max(1, math.ceil(timer.when.timestamp() * 1000))}
    return message | {"after_ms": math.ceil(timer.when / _MILLISECOND)}


def apply_changes(fields: Fields, changes: list[Change]) -> Fields:
    """Returns the fields that the cluster has after the changes, in its order."""
    result = dict(fields)
    for name, operation, value in changes:
        if operation == REMOVE:
            del result[name]
        else:
            result[name] = b"%b,%b" % (result[name][:-1], value[1:]) if operation == APPEND else value
    return result if result.keys() <= fields.keys() else dict(sorted(result.items()))


class _Snapshot(NamedTuple):
    version: str
    stored: Fields  # as the cluster has them, including fields that this code doesn't know
    seen: Fields  # as this code encodes the state that it has read from them


class StateView:
    """The private copy of the committed state that one call of a shared method reads."""

    def __init__(self, state_type: StateType, title: str, fields: Fields) -> None:
        self._type = state_type
        self._title = title
        self._fields = fields
        self._copy: tuple[Any, Fields] | None = None  # with its first content, once the method has read the state

    @property
    def value(self) -> Any:
        if self._copy is None:
            value = self._type.decode(self._fields)
            self._copy = value, self._type.encode(value)
        return self._copy[0]

    def check_unchanged(self, method: str) -> None:
        if self._copy and (name := _find_change(self._type, *self._copy)):
            raise StateError(
                f"the shared method {method} has changed {name} of {self._title}; nothing is stored, "
                "because a shared method can only read the state"
            )


class KeyState:
    def __init__(self, state_type: StateType, title: str, version: str, fields: Fields) -> None:
        self._type = state_type
        self._title = title
        # No other instance makes the same versions. os.urandom releases the GIL, which is too slow for each commit.
        self._version_prefix, self._version_numbers = os.urandom(12).hex(), itertools.count()
        try:
            self.value = state_type.decode(fields)
            self._committed = self._snapshot(version, fields)
        except StateError as error:
            raise StateError(f"the stored state of {title} doesn't fit its type: {error}") from error.__cause__
        self._pending: _Snapshot | None = None
        self._cleared: _Snapshot | None = None  # set from a call of destroy until its outcome is known
        self._copy: tuple[Any, Fields] | None = None  # for code outside of methods and hooks, with its first content
        self._old_copy: tuple[Any, Fields] | None = None  # a background task may have kept it during a commit
        self._originals = self.value, dict(members_of(self.value))
        self.timers: dict[str, Timer | None] = {}
        self.events: list[str] = []
        self._event_bytes = 0
        self.wait_for_report: Callable[[], Awaitable[object]] | None = None

    def copy(self) -> Any:
        """Returns the state after the latest method that has returned."""
        if self._copy is None:
            value = self._type.decode((self._pending or self._committed).stored)
            self._copy = value, self._type.encode(value)
        return self._copy[0]

    def fields_of(self, version: str) -> Fields | None:
        """Returns the fields of a version that the cluster has named, or None if they aren't in memory."""
        known = (snapshot for snapshot in (self._committed, self._pending) if snapshot and snapshot.version == version)
        return next((snapshot.stored for snapshot in known), None) if version else {}

    def view(self, fields: Fields) -> StateView:
        return StateView(self._type, self._title, fields)

    def adopt(self, version: str) -> bool:
        """Continues with the state in memory if it has this version. After `destroy`, the instance must go instead."""
        latest = self._pending or self._committed
        if latest.version != version or self._cleared:
            return False
        self._committed, self._pending = latest, None
        return True

    def can_return_to(self, version: str) -> bool:
        """Reports whether the version shows that the pending commit hasn't counted."""
        return version == self._committed.version and (self._pending is None or version != self._pending.version)

    def roll_back(self) -> None:
        self._restore(self._committed)
        self._pending, self._cleared = None, None
        self._retire_copy()
        self._committed = self._snapshot(self._committed.version, self._committed.stored)

    def discard_stray_change(self, culprit: str) -> str | None:
        """Undoes a change that no method has made, and describes it."""
        name = self._find_change_in_copy()
        if not name and self._old_copy and (name := _find_change(self._type, *self._old_copy)):
            self._old_copy = None
        latest = self._pending or self._committed
        if own := _find_change(self._type, self.value, latest.seen):
            self._restore(latest)
            fresh = self._snapshot(latest.version, latest.stored)  # a default such as the current time can differ now
            if self._pending:
                self._pending = fresh
            else:
                self._committed = fresh
        if own or name:
            return f"{culprit} has changed {own or name} of {self._title}; this is discarded, as only methods can"
        return None

    def begin_call(self) -> None:
        self.timers, self.events, self._event_bytes = {}, [], 0
        self._originals = self.value, dict(members_of(self.value))

    def publish(self, event: str) -> None:
        size = self._event_bytes + len(event.encode())
        for count, limit, unit in [
            (len(self.events) + 1, _MAX_CALL_EVENTS, "events"),
            (size, _MAX_CALL_EVENT_BYTES, "bytes of events"),
        ]:
            if count > limit:
                message = f"a call of {self._title} would publish {count} {unit}, but the limit is {limit}"
                raise StateError(message, STATE_LIMIT)
        self.events.append(event)
        self._event_bytes = size

    def destroy(self) -> None:
        self.value, self.timers = self._type.decode({}), {}
        self._cleared = self._snapshot("", {})

    def end_call(self, keep: timedelta | None) -> Commit:
        """Returns the commit for a method that has returned. After a `StateError`, the caller must roll back."""
        if name := self._find_change_in_copy():
            raise StateError(
                f"code outside of the method has changed {name} of {self._title}; nothing is stored, "
                "because only methods can change the state. For a thread, use limpet.to_thread"
            )
        for name, timer in self.timers.items():
            if timer and not timer.method:
                raise StateError(f"the timer {name!r} has no method: write self.timer({name!r}, ...).METHOD(argument)")
        base = self._cleared or self._committed
        try:
            seen = self._type.encode(self.value)
            changes, stored = self._find_changes(base, seen)
        except StateError as error:
            raise StateError(f"the state of {self._title} can't be stored exactly: {error}") from error.__cause__
        if (size := len("".join(stored).encode()) + sum(map(len, stored.values()))) > MAX_KEY_BYTES:
            message = f"the state of {self._title} would have {size} bytes, but the limit is {MAX_KEY_BYTES}"
            raise StateError(f"{message}; keep larger data in a store of your own", STATE_LIMIT)
        version = f"{self._version_prefix}{next(self._version_numbers)}" if changes else ""
        if changes or self._cleared:
            self._pending = _Snapshot(version, stored, _share(seen, stored))
            self._retire_copy()
        events, self.events = self.events, []  # an idle instance must not keep them in memory
        return Commit(self._committed.version, version, self._cleared is not None, changes, self.timers, keep, events)

    def _find_changes(self, base: _Snapshot, seen: Fields) -> tuple[list[Change], Fields]:
        """Returns the changes, and the fields after them."""
        if base is self._cleared and seen == base.seen:
            return [], {}
        removals = [Change(name, REMOVE) for name in base.stored if name in base.seen and name not in seen]
        changes: list[Change] = []
        if seen != base.seen:  # missing fields are stored too, so that readers without the class see the defaults
            names = [name for name in seen if seen[name] != base.seen.get(name) or name not in base.stored]
            changes = [_change_of(name, base, seen[name]) for name in names] + removals
        with contextlib.suppress(StateError):
            self._type.check_exact(self.value, stored := apply_changes(base.stored, changes))
            return changes, stored
        # A validator may convert an old shape, or a default may differ each time. Then fields are stored as seen.
        stored = apply_changes(base.stored, [*(Change(name, SET, value) for name, value in seen.items()), *removals])
        self._type.check_exact(self.value, stored)
        for name, value in seen.items():
            if (whole := with_unknown_members(base.stored.get(name), base.seen.get(name), value)) != value:
                with contextlib.suppress(StateError):  # the unknown members may be the old shape
                    self._type.check_exact(self.value, stored | {name: whole})
                    stored[name] = whole
        changes = [Change(name, SET, stored[name]) for name in seen if stored[name] != base.stored.get(name)]
        return changes + removals, stored

    def _snapshot(self, version: str, stored: Fields) -> _Snapshot:
        return _Snapshot(version, stored, _share(self._type.encode(self.value), stored))

    def _retire_copy(self) -> None:
        self._old_copy, self._copy = self._copy or self._old_copy, None

    def _find_change_in_copy(self) -> str | None:
        if self._copy and (name := _find_change(self._type, *self._copy)):
            self._copy = None
            return name
        return None

    def _restore(self, snapshot: _Snapshot) -> None:
        """Refills the objects from before the call, so that a reference like `self.lines = self.state.lines` holds."""
        fresh = self._type.decode(snapshot.stored)
        root, originals = self._originals if snapshot is self._committed else (self.value, dict(members_of(self.value)))
        for name, member in list(members_of(fresh).items()):
            if _refill(originals.get(name), member):
                _set_member(fresh, name, originals[name])
        self.value = root if _refill(root, fresh) else fresh


def _find_change(state_type: StateType, value: Any, before: Fields) -> str | None:
    """Returns the path of the first field that differs from its earlier JSON."""
    try:
        now = state_type.encode(value)
    except StateError:
        return "state"
    if now == before:
        return None
    return next(f"state.{name}" for name in now | before if now.get(name) != before.get(name))


def _change_of(name: str, base: _Snapshot, value: bytes) -> Change:
    stored, seen = base.stored.get(name, b""), base.seen.get(name, b"")
    is_list = stored.startswith(b"[") and stored != b"[]" and seen.startswith(b"[")
    if is_list and value.startswith(b",", len(seen) - 1) and value.startswith(memoryview(seen)[:-1]):
        return Change(name, APPEND, b"[" + value[len(seen) :])
    return Change(name, SET, with_unknown_members(stored, seen, value))


def _share(seen: Fields, stored: Fields) -> Fields:
    """Saves the memory of a second copy."""
    if seen == stored:
        return stored
    return {name: stored[name] if stored.get(name) == value else value for name, value in seen.items()}


def _set_member(value: Any, name: str, member: Any) -> None:
    if isinstance(value, dict):
        value[name] = member
    else:
        object.__setattr__(value, name, member)


def _refill(old: Any, new: Any) -> bool:
    """Gives a container or a model the content of another. It returns False for other values."""
    if type(old) is not type(new):
        return False
    if isinstance(old, list | deque | dict | set):
        old.clear()
        (old.extend if isinstance(old, list | deque) else old.update)(new)
    elif isinstance(old, BaseModel):
        old.__setstate__(new.__getstate__())
    elif dataclasses.is_dataclass(old):
        getattr(old, "__dict__", {}).clear()  # it can have undeclared attributes and cached properties
        for name, member in members_of(new).items():
            _set_member(old, name, member)
    else:
        return False
    return True
