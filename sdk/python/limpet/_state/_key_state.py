"""The state of one instance of a stored class, and the commits that its methods make.

A worker doesn't learn whether its commit has counted, so it keeps two snapshots until the next call names the version:

    committed --a method returns--> committed and pending --the pending version is named--> adopt
                                                          --the committed one is named----> roll back
                                                          --another one is named----------> load again

Methods and hooks run one at a time, and share one object. All other code gets a copy, so that a background task can't
change the state in the middle of a method. The object, the copy and the copy before it are checked for stray changes.
Each call of a shared method gets a `StateView` of its own, and never touches these objects.

After a method, `_ownership` refuses the objects of other keys, `_changes` finds the changes for the commit, and
`_read_back` makes the object like the state that a reload would return. `_lists` has the changes of the stored lists.
"""

import contextlib
import functools
import itertools
import math
import os
from collections.abc import Awaitable, Callable, Sequence, Sized
from contextvars import Context
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from pydantic_core import to_json

from limpet._base import _log
from limpet._errors import STATE_LIMIT, StateError
from limpet._state._changes import REMOVE, SET, Change, Planner, Snapshot, apply_changes
from limpet._state._container_options import OPTIONS_FIELD, Containers, find_options, set_options, settle_options
from limpet._state._lists import NO_LISTS, CallLists, ListChange, Lists, apply_list_changes
from limpet._state._objects import Places, name_of, path_of
from limpet._state._ownership import Ownership
from limpet._state._renamed_fields import describe_unreadable
from limpet._state._state_type import Fields, StateType
from limpet._state._unstored_defaults import UnstoredDefaults

MAX_FIELDS = 1000
MAX_KEY_BYTES = 1 << 20
_NEARLY_FULL = 0.8
_NAMED_FIELDS = 3  # in the error of a state that is too large
# Each read of a thread or listener encodes the state. After this many bytes, its copy stays the same until the
# method uses `self.state` again.
_FOLLOWED_BYTES = 10 << 20
_MAX_CALL_EVENTS = 250
_MAX_CALL_EVENT_BYTES = 256 << 10
_MILLISECOND = timedelta(milliseconds=1)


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
    list_changes: Sequence[ListChange] = ()
    is_shared: bool = False
    has_dropped_instance: bool = False

    def as_message(self) -> dict[str, Any]:
        if self.is_shared:
            return {"is_shared": True}
        message: dict[str, Any] = {
            "base_version": self.base_version,
            "version": self.version,
            "destroy": self.destroys,
            "changes": [{"name": name, "operation": how, "value": value} for name, how, value in self.changes],
            "keep_ms": self.keep // _MILLISECOND if self.keep else 0,
        }
        if self.list_changes:
            message["changes"] += [change._asdict() for change in self.list_changes]
        if self.timers:
            message["timers"] = [_timer_message(name, timer) for name, timer in self.timers.items() if timer]
            message["cancelled_timers"] = [name for name, timer in self.timers.items() if timer is None]
        if self.events:
            message["events"] = self.events
        if self.has_dropped_instance:
            message["has_dropped_instance"] = True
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


class _Copy:
    """A state for code that may only read it."""

    def __init__(self, state_type: StateType, title: str, value: Any, content: Fields) -> None:
        self.ownership = Ownership((state_type.number, title), value)
        self._type = state_type
        self._content = content

    def find_change(self) -> str | None:
        """Returns the name of a changed field. The objects that such a change has added then count as this key's."""
        name = _find_change(self._type, self.ownership.value, self._content)
        if name and not self._type.can_convert:  # the JSON may come from another object, whose sets have another order
            with contextlib.suppress(StateError):
                name = _find_change(
                    self._type, self.ownership.value, self._type.encode(self._type.decode(self._content))
                )
        if name:
            self.ownership.abandon()
        return name


class StateView:
    """The private copy of the committed state that one call of a shared method reads, or a step's copy."""

    def __init__(
        self,
        state_type: StateType,
        title: str,
        fields: Fields,
        seen: Fields | None,
        lists: Lists,
        *,
        is_for_step: bool = False,
    ) -> None:
        self.lists = lists
        self._type = state_type
        self._title = title
        self._fields = fields
        self._seen = seen
        self._is_for_step = is_for_step
        self._copy: _Copy | None = None  # set once the method has read the state
        self._defaults: UnstoredDefaults | None = None  # set if the copy has placeholders
        self._problem = ""

    @property
    def value(self) -> Any:
        if (copy := self._copy) is None:
            decoded = _decode_again(self._type, self._fields, self._seen, None if self._is_for_step else self._compare)
            copy = self._copy = _Copy(self._type, self._title, *decoded)
            if self._is_for_step:
                copy.ownership.claim_decoded()
            else:
                copy.ownership.begin_call()
            if self._defaults:
                copy.ownership.value = self._defaults.hide(copy.ownership.value)
        return copy.ownership.value

    def end_shared_call(self, error: BaseException | None = None) -> None:
        """Must follow each call of a shared method, also a failed one. Raises `StateError` if it used a placeholder."""
        if self._copy is None:
            return
        defaults, self._defaults = self._defaults, None
        if defaults:
            if error:
                defaults.explain(error)
            self._copy.ownership.value = defaults.reveal(self._copy.ownership.value)
        self._problem = self._copy.ownership.end_shared_call()
        if defaults and defaults.problem and isinstance(error, Exception | None):
            raise StateError(defaults.problem) from None

    def _compare(self, first: Fields, second: Fields) -> None:
        if self._fields:
            self._defaults = UnstoredDefaults(self._title, self._fields, first, second)

    def find_change(self) -> str | None:
        if self._copy is None or self._defaults is None:
            return self._copy.find_change() if self._copy else None
        ownership = self._copy.ownership
        ownership.value = self._defaults.reveal(ownership.value)
        name = self._copy.find_change()
        ownership.value = self._defaults.hide(ownership.value)
        return name

    def check_unchanged(self, method: str) -> None:
        if name := self.find_change():
            raise StateError(
                f"the shared method {method} has changed {name} of {self._title}; nothing is stored, "
                "because a shared method can only read the state"
            )
        if self._problem:
            raise StateError(f"the state of {self._title} in the shared method {method} is refused: {self._problem}")


class KeyState:
    def __init__(
        self, state_type: StateType, title: str, version: str, fields: Fields, lists: Lists = NO_LISTS
    ) -> None:
        self._type = state_type
        self._title = title
        # No other instance makes the same versions. os.urandom releases the GIL, which is too slow for each commit.
        self._version_prefix, self._version_numbers = os.urandom(12).hex(), itertools.count()
        try:
            self.ownership = Ownership((state_type.number, title), state_type.decode(fields))
            self.ownership.claim_decoded()
            self._committed = self._snapshot(version, fields, lists)
        except StateError as error:
            reason = describe_unreadable(state_type, fields, error)
            raise StateError(f"the stored state of {title} doesn't fit its type: {reason}") from error.__cause__
        self._pending: Snapshot | None = None
        self._cleared: Snapshot | None = None  # set from a call of destroy until its outcome is known
        self._copy: _Copy | None = None  # for code outside of methods and hooks
        self._old_copy: _Copy | None = None  # a background task may have kept it during a commit
        self.is_in_call = self.is_closed = False
        self.has_replaced_objects = False  # true if `discard_stray_change` has, until the hook `rollback` runs
        self._draft: _Copy | None = None  # like `_copy`, but with the changes of the running method
        self._draft_source: Fields = {}
        self._followed_bytes = 0
        self._warned: set[str] = set()
        self.shared_calls: Sized = ()  # that are unfinished
        self.timers: dict[str, Timer | None] = {}
        self.events: list[str] = []
        self._event_bytes = 0
        self._call_lists: CallLists | None = None  # set while a call runs, if the class has lists
        self.method_context: Context | None = None  # of the running method, for adapters that only know the instance
        self.wait_for_report: Callable[[], Awaitable[object]] | None = None

    @property
    def value(self) -> Any:
        return self.ownership.value

    def value_for_method(self) -> Any:
        self._followed_bytes = 0
        return self.ownership.value

    def copy(self) -> Any:
        """Returns the state after the latest method that has returned."""
        if (found := self._copy) is None:
            latest = self._pending or self._committed
            found = self._copy = self._new_copy(latest.stored, latest.seen)
        return found.ownership.value

    def copy_with_changes(self) -> Any:
        """Like `copy`, but with the changes of a running method, for the threads and listeners that work for it."""
        if not self.is_in_call:
            return self.copy()
        found = self._draft
        if found and self._followed_bytes > _FOLLOWED_BYTES:
            return found.ownership.value
        try:
            fields = self._type.encode(self.value)
            self._followed_bytes += _size_of(fields)
            # A changed draft stays, so that it fails the call.
            is_outdated = found and fields != self._draft_source and not found.find_change()
            if found is None or is_outdated:
                found = self._new_copy(_with_options(fields, self._committed.stored), None)
                self._draft, self._draft_source = found, fields
        except StateError as error:
            raise StateError(
                f"a thread or listener can't get a copy of the state of {self._title}, because the running method has "
                f"left it invalid: {error}. Pass the values that it needs as arguments"
            ) from None
        return found.ownership.value

    def _new_copy(self, stored: Fields, seen: Fields | None) -> _Copy:
        copy = _Copy(self._type, self._title, *_decode_again(self._type, stored, seen))
        copy.ownership.claim_decoded()
        return copy

    def view(self, version: str, fields: Fields | None = None, lists: Lists = NO_LISTS) -> StateView | None:
        """Returns a view of a version that the cluster has named, or None if its fields are unknown."""
        for snapshot in self._committed, self._pending:
            if snapshot and snapshot.version == version:
                return StateView(self._type, self._title, snapshot.stored, snapshot.seen, snapshot.lists)
        if version and fields is None:
            return None
        return StateView(self._type, self._title, fields or {}, None, lists)

    def view_for_step(self) -> StateView:
        """Returns a view of the state with the changes of the running method."""
        fields = _with_options(self._type.encode(self.value), self._committed.stored)
        return StateView(self._type, self._title, fields, None, NO_LISTS, is_for_step=True)

    def lists_of_call(self) -> CallLists:
        """Returns the lists for the running method and its steps."""
        assert self._call_lists
        return self._call_lists

    def possible_lists(self, version: str | None) -> list[Lists]:
        """Returns the lists of the snapshots with the stored version, or of all snapshots if it is unknown."""
        return [one.lists for one in (self._committed, self._pending) if one and version in (None, one.version)]

    def encode_current(self) -> Fields | None:
        """Returns the JSON for `find_change_since`, or None if the method has left the state unreadable for now."""
        try:
            return self._type.encode(self.value)
        except StateError:
            return None

    def find_change_since(self, before: Fields) -> str | None:
        return _find_change(self._type, self.value, before)

    def _warn_once(self, kind: str, problem: str) -> None:
        if kind not in self._warned:
            self._warned.add(kind)
            _log.warning(f"{self._title}: {problem}")

    def adopt(self, version: str) -> bool:
        """Continues with the state in memory if it has this version. After `destroy`, the instance must go instead."""
        latest = self._pending or self._committed
        if latest.version != version or self._cleared:
            return False
        self._committed, self._pending = latest, None
        return True

    def can_return_to(self, version: str) -> bool:
        """Reports whether the version shows that the pending commit hasn't counted."""
        is_pending = self._pending is not None and version == self._pending.version
        return version == self._committed.version and not is_pending

    def roll_back(self) -> None:
        self._end_draft()
        self._committed = self._restore(self._committed, self.ownership.earlier)[0]
        self._pending = self._cleared = self._call_lists = None
        self._retire_copy()

    def discard_stray_change(self, culprit: str) -> str | None:
        """Undoes a change that no method has made, and describes it. It replaces the objects that others have taken."""
        name = self._find_change_in_copy()
        if not name and self._old_copy and (name := self._old_copy.find_change()):
            self._old_copy = None
        latest, taken = self._pending or self._committed, self.ownership.find_taken()
        if (own := _find_change(self._type, self.value, latest.seen)) or taken:
            fresh, has_replaced = self._restore(latest, self.ownership.places)
            self.has_replaced_objects |= has_replaced
            if self._pending:
                self._pending = fresh
            else:
                self._committed = fresh
        if taken:
            return f"another key has taken {name_of(path_of(taken))} of {self._title}, which continues with a new copy"
        if own or name:
            return f"{culprit} has changed {own or name} of {self._title}; this is discarded, as only methods can"
        return None

    def begin_call(self, has_lists: bool = False) -> None:
        if has_lists:
            self._call_lists = CallLists(self._title, self._committed.lists)
        self.timers, self.events, self._event_bytes = {}, [], 0
        self.is_in_call, self._draft = True, None
        self.ownership.begin_call()

    def end_load(self) -> None:
        """Raises `StateError` if `load` has changed the state, or has assigned an equal object of another key."""
        try:
            self.ownership.end_call()
        except StateError as error:
            raise self._describe_refusal(error) from None
        if problem := self.discard_stray_change("load"):
            raise StateError(problem)

    async def check_running_calls(self, commit: Commit, instance: Any) -> None:
        """Raises `StateError` if the running call of another key may have written a part of the commit."""
        assert self._pending
        changed = {change.name for change in commit.changes}
        # With an alias or a validator, the name of a stored field doesn't show which attributes it comes from.
        unchanged = () if self._type.can_convert else self._pending.seen.keys() - changed
        try:
            if self.ownership.needs_search(instance, unchanged):
                await self.ownership.check_running_calls(instance, unchanged)
        except StateError as error:
            raise self._describe_refusal(error) from None

    def _describe_refusal(self, error: StateError) -> StateError:
        return StateError(f"the state of {self._title} can't be stored exactly: {error}")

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
        self.ownership.replace(self._type.decode({}))
        self.timers = {}
        self._cleared = self._snapshot("", {}, NO_LISTS)
        self._call_lists = CallLists(self._title, NO_LISTS)

    def end_call(self, keep: timedelta | None) -> Commit:
        """Returns the commit for a method that has returned. After a `StateError`, the caller must roll back."""
        if name := self._end_draft() or self._find_change_in_copy():
            raise StateError(
                f"code outside of the method has changed {name} of {self._title}; nothing is stored, "
                "because only methods can change the state. For a thread, use limpet.to_thread"
            )
        for name, timer in self.timers.items():
            if timer and not timer.method:
                raise StateError(f"the timer {name!r} has no method: write self.timer({name!r}, ...).METHOD(argument)")
        base = self._cleared or self._committed
        list_changes, self._call_lists = self._call_lists.find_changes() if self._call_lists else (), None
        try:
            self.ownership.end_call()
            changes, stored, seen = self._find_changes(base, bool(list_changes))
        except StateError as error:
            raise self._describe_refusal(error) from error.__cause__
        self._check_size(stored, seen)
        version = f"{self._version_prefix}{next(self._version_numbers)}" if changes or list_changes else ""
        if version or self._cleared:
            lists = apply_list_changes(base.lists, list_changes, version) if list_changes else base.lists
            is_own = base.is_own or bool(changes)
            self._pending = Snapshot(version, stored, _share(seen, stored), is_own, lists)
            self._retire_copy()
        elif seen != base.seen:
            self._committed = base._replace(seen=seen)
        events, self.events = self.events, []  # an idle instance must not keep them in memory
        destroys = self._cleared is not None
        return Commit(self._committed.version, version, destroys, changes, self.timers, keep, events, list_changes)

    def _find_changes(self, base: Snapshot, changes_lists: bool) -> tuple[list[Change], Fields, Fields]:
        """Returns the changes, and the stored fields and the seen fields after them."""
        planner = Planner(self._type, base, self.ownership)
        if base is self._cleared and not changes_lists and planner.seen == base.seen:
            return [], {}, planner.seen
        changes, stored, read_back = planner.plan()
        self.ownership.value = read_back.apply()
        if read_back.containers or OPTIONS_FIELD in base.stored:
            changes += self._settle_options(read_back.containers, base.stored.get(OPTIONS_FIELD, b""))
            stored = apply_changes(base.stored, changes)
        if not read_back.changes_form:
            return changes, stored, planner.seen
        self.ownership.claim_decoded()
        return changes, stored, self._type.encode(self.value)

    def _settle_options(self, containers: Containers, stored: bytes) -> list[Change]:
        find_fixed = functools.cache(lambda: self._type.find_fixed_options(self.value))
        field = settle_options(self.value, containers, find_fixed, stored)
        return [] if field == stored else [Change(OPTIONS_FIELD, SET if field else REMOVE, field)]

    def _check_size(self, stored: Fields, seen: Fields) -> None:
        advice = "keep a growing list in a limpet.StoredList, and other large data in a store of your own"
        if (size := _size_of(stored)) > MAX_KEY_BYTES:
            message = f"the state of {self._title} would have {size} bytes, but the limit is {MAX_KEY_BYTES}"
            raise StateError(f"{message}; {_describe_largest(stored, seen)}; {advice}", STATE_LIMIT)
        for count, limit, unit in (size, MAX_KEY_BYTES, "bytes"), (len(stored), MAX_FIELDS, "top-level fields"):
            if _NEARLY_FULL * limit <= count <= limit:
                largest = max(stored, key=lambda name: len(stored[name]))
                problem = f"the state has {count} {unit}, and the limit is {limit}"
                self._warn_once("full", f"{problem}; its largest field is state.{largest}; {advice}")

    def _end_draft(self) -> str | None:
        """Returns the name of a field that a thread or listener has changed."""
        draft, self._draft, self._draft_source, self.is_in_call = self._draft, None, {}, False
        if draft and (name := draft.find_change()):
            return name
        self._old_copy = draft or self._old_copy
        return None

    def _snapshot(self, version: str, stored: Fields, lists: Lists) -> Snapshot:
        return Snapshot(version, stored, _share(self._type.encode(self.value), stored), lists=lists)

    def _retire_copy(self) -> None:
        self._old_copy, self._copy = self._copy or self._old_copy, None

    def _find_change_in_copy(self) -> str | None:
        if self._copy and (name := self._copy.find_change()):
            self._copy = None
            return name
        return None

    def _restore(self, snapshot: Snapshot, places: Places) -> tuple[Snapshot, bool]:
        """Also reports whether it has replaced an object that code may refer to."""
        if snapshot.seen is snapshot.stored:  # no default is needed
            fresh = self._type.decode(snapshot.stored)
        else:
            fresh = _decode_again(self._type, snapshot.stored, snapshot.seen)[0]
        options = find_options(fresh) if self._type.has_options else {}
        has_replaced = self.ownership.restore(fresh, places)
        set_options(self.value, options)
        if snapshot is self._committed:
            self.ownership.earlier = self.ownership.places
        return snapshot._replace(seen=_share(self._type.encode(self.value), snapshot.stored)), has_replaced


def _decode_again(
    state_type: StateType,
    stored: Fields,
    seen: Fields | None,
    on_difference: Callable[[Fields, Fields], None] | None = None,
) -> tuple[Any, Fields]:
    """Returns a new state and its JSON. Defaults that differ each time, such as random IDs, come from `seen`."""
    value = state_type.decode(stored)
    if seen is stored and not state_type.can_convert:  # no default was needed
        return value, seen
    content = state_type.encode(value)
    if seen is None and on_difference and content != stored:
        seen = state_type.encode(state_type.decode(stored))
    if seen is not None and content != seen:
        if on_difference:
            on_difference(content, seen)
        with contextlib.suppress(StateError):
            value = state_type.decode(_with_options(seen, stored))
        content = state_type.encode(value)
    return value, content


def _with_options(fields: Fields, stored: Fields) -> Fields:
    return fields | {OPTIONS_FIELD: stored[OPTIONS_FIELD]} if OPTIONS_FIELD in stored else fields


def _describe_largest(stored: Fields, seen: Fields) -> str:
    """Names the largest fields. A field that was removed from the code stays stored, but no method can see it."""
    sizes = {name: _size_of({name: value}) for name, value in sorted(stored.items()) if name != OPTIONS_FIELD}
    largest = sorted(sizes, key=lambda name: -sizes[name])[:_NAMED_FIELDS]
    text = "largest fields: " + ", ".join(f"state.{name} ({sizes[name]} bytes)" for name in largest)
    if removed := " and ".join(f"state.{name}" for name in largest if name not in seen):
        text += (
            f"; the code doesn't declare {removed}, but a removed field stays stored: "
            "to free its room, declare it again, and empty it in a method"
        )
    return text


def _size_of(fields: Fields) -> int:
    return len("".join(fields).encode()) + sum(map(len, fields.values()))


def _find_change(state_type: StateType, value: Any, before: Fields) -> str | None:
    """Returns the path of the first field that differs from its earlier JSON."""
    try:
        now = state_type.encode(value)
    except StateError:
        return "state"
    if now == before:
        return None
    return next(f"state.{name}" for name in now | before if now.get(name) != before.get(name))


def _share(seen: Fields, stored: Fields) -> Fields:
    """Saves the memory of a second copy."""
    if seen == stored:
        return stored
    return {name: stored[name] if stored.get(name) == value else value for name, value in seen.items()}
