"""The stored keys and the clock of a `FakeCluster`, with the rules and limits of a real cluster."""

import dataclasses
import uuid
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, NamedTuple

from pydantic_core import to_json

from limpet._declare import Class
from limpet._errors import STATE_LIMIT, StateError
from limpet._instances import _failure
from limpet._state._changes import apply_changes
from limpet._state._key_state import MAX_FIELDS, MAX_KEY_BYTES, Commit
from limpet._state._lists import APPEND_ITEMS
from limpet._state._state_type import Fields
from limpet._task import MAX_NOTE_BYTES, ChildKey
from limpet.testing._fake_events import FakeEvents
from limpet.testing._fake_steps import FakeSteps

Key = tuple[Class, str]

_MAX_NAME_BYTES = 256
_MAX_TIMERS = 16
_MAX_PAUSE_SECONDS = 600
_MIN_PAUSE, _MAX_CHOSEN_PAUSE = timedelta(seconds=2), timedelta(days=1)


@dataclass(eq=False)
class FakeTimer:
    """A timer whose call hasn't completed. `due` is the time of its next try, and `error` that of its latest one."""

    method: str
    due: datetime
    failures: int = 0
    error: BaseException | None = None
    _envelope: dict[str, Any] = field(default_factory=dict, repr=False)
    _run_id: str | None = field(default=None, repr=False)  # set while its call is unfinished
    _call_id: str = field(default_factory=lambda: str(uuid.uuid4()), repr=False)
    _steps: FakeSteps = field(default_factory=FakeSteps, repr=False)
    _children: dict[tuple[str, str], ChildKey] = field(default_factory=dict, repr=False)

    @property
    def argument(self) -> Any:
        """The argument of the method, as JSON values."""
        return self._envelope.get("input")


class FakeNote(NamedTuple):
    text: str
    call_id: str  # of the call whose commit deletes the note


class FakeList(NamedTuple):
    generation: str
    items: list[bytes]


@dataclass(frozen=True)
class Row:
    version: str = ""
    fields: Fields = field(default_factory=dict)
    timers: dict[str, FakeTimer] = field(default_factory=dict)
    expires: datetime | None = None
    lists: dict[str, FakeList] = field(default_factory=dict)  # a commit changes them in place
    folder: Path | None = None

    @property
    def has_data(self) -> bool:
        return bool(self.version or self.timers or self.folder)

    def get_list(self, name: str) -> FakeList:
        return self.lists.get(name) or FakeList("", [])


class FakeStore:
    def __init__(self, on_deleted_folder: Callable[[Key, Path], object]) -> None:
        self._on_deleted_folder = on_deleted_folder
        self.now = datetime.now(UTC)
        self.rows: dict[Key, Row] = {}
        self.notes: dict[Key, FakeNote] = {}
        self.events: dict[Key, FakeEvents] = defaultdict(lambda: FakeEvents(lambda: self.now))

    def move_clock(self, now: datetime) -> None:
        self.now = now
        for events in self.events.values():
            events.remove_old_events()

    def get(self, key: Key) -> Row:
        return self.rows.get(key) or Row()

    def commit(self, key: Key, commit: Commit, run_id: str, call_id: str) -> list[str]:
        """Applies a commit, or raises `StateError` at a limit. Returns the runs of other timers that it has removed."""
        old = Row() if commit.destroys else self.get(key)
        timers = {name: t for name, t in old.timers.items() if t._run_id != run_id and name not in commit.timers}
        for name, timer in commit.timers.items():
            if timer and timer.method:
                due = timer.when if isinstance(timer.when, datetime) else self.now + timer.when
                timers[name] = FakeTimer(timer.method, due, _envelope=timer.envelope)
        expires = old.expires if commit.is_shared else self.now + commit.keep if commit.keep else None
        fields = apply_changes(old.fields, commit.changes)
        row = Row(commit.version or old.version, fields, timers, expires, old.lists, old.folder)
        _check_limits(key[1], row)
        for name, operation, items, kept in commit.list_changes:
            if operation != APPEND_ITEMS:
                remaining = row.lists.pop(name).items
                del remaining[kept:]
                if remaining:
                    row.lists[name] = FakeList(commit.version, remaining)
            if items:
                row.lists.setdefault(name, FakeList(commit.version, [])).items.extend(items)
        if (note := self.notes.get(key)) and (note.call_id == call_id or commit.destroys):
            del self.notes[key]
        self.events[key].commit(commit.events, destroys=commit.destroys, has_data=row.has_data)
        return [other for other in self._put(key, row) if other != run_id]

    def replace(self, key: Key, row: Row) -> list[str]:
        """Like `_put`, for a deletion or an import. The key's watchers get a reset."""
        self.notes.pop(key, None)
        self.events[key].replace(is_import=bool(row.version))
        return self._put(key, row)

    def _put(self, key: Key, row: Row) -> list[str]:
        """Stores a row, or deletes an empty one. It returns the unfinished runs of the removed timers."""
        old = self.rows.pop(key, Row())
        if row.has_data:
            self.rows[key] = row
        if old.folder and not row.folder:
            self._on_deleted_folder(key, old.folder)
        return [t._run_id for t in old.timers.values() if t._run_id and t not in row.timers.values()]

    def put_note(self, key: Key, call_id: str, note: str) -> None:
        if key[0].state_type is None:
            raise StateError("the cluster has refused the key's note: its class isn't stored", STATE_LIMIT)
        if (size := len(note.encode())) > MAX_NOTE_BYTES:
            problem = f"it has {size} bytes, but the limit is {MAX_NOTE_BYTES}"
            raise StateError(f"the cluster has refused the key's note: {problem}", STATE_LIMIT)
        self.notes[key] = FakeNote(note, call_id)

    def put_folder(self, key: Key, path: Path) -> None:
        keep = key[0].keep
        old = self.rows.get(key) or Row(expires=self.now + keep if keep else None)
        self.rows[key] = dataclasses.replace(old, folder=path)

    def import_fields(self, key: Key, fields: dict[str, Any]) -> list[str]:
        encoded = {name: to_json(value) for name, value in sorted(fields.items())}
        row = Row(uuid.uuid4().hex, encoded, folder=self.get(key).folder)
        _check_limits(key[1], row)
        return self.replace(key, row)

    def waiting_timers(self) -> list[tuple[Key, FakeTimer]]:
        """Returns the timers without an unfinished call, the earliest first."""
        timers = [(key, timer) for key, row in self.rows.items() for timer in row.timers.values() if not timer._run_id]
        return sorted(timers, key=lambda item: item[1].due)

    def expiries(self) -> dict[Key, datetime]:
        return {key: row.expires for key, row in self.rows.items() if row.expires and not row.timers}

    def pause(self, timer: FakeTimer, error: BaseException | None) -> None:
        """Counts a call of a timer that has ended without a commit."""
        timer._run_id, timer.error, timer.failures = None, error, timer.failures + 1
        pause = _failure.describe(error.__cause__).retry_after if error and error.__cause__ else None
        if pause is None:
            pause = timedelta(seconds=min(2**timer.failures, _MAX_PAUSE_SECONDS))
        timer.due = self.now + min(max(pause, _MIN_PAUSE), _MAX_CHOSEN_PAUSE)

    def halt(self, timer: FakeTimer, reason: str) -> None:
        """Gives a timer no further tries."""
        timer.due, timer.error = datetime.max.replace(tzinfo=UTC), StateError(reason, STATE_LIMIT)

    def timers_of(self, key: Key) -> dict[str, FakeTimer]:
        return {name: dataclasses.replace(timer) for name, timer in self.get(key).timers.items()}


def _check_limits(key: str, row: Row) -> None:
    for name in row.fields:
        if not 0 < len(name.encode()) <= _MAX_NAME_BYTES:
            raise StateError(f"the state has the field {name!r:.100}: its name must have 1 to {_MAX_NAME_BYTES} bytes")
    size = sum(len(name.encode()) + len(value) for name, value in row.fields.items())
    size += sum(
        len(name.encode()) + sum(len(to_json(v)) for v in t._envelope.values()) for name, t in row.timers.items()
    )
    for count, limit, unit in [
        (size, MAX_KEY_BYTES, "bytes of state and timers"),
        (len(row.fields), MAX_FIELDS, "top-level fields"),
        (len(row.timers), _MAX_TIMERS, "timers"),
    ]:
        if count > limit:
            raise StateError(f"the key {key!r} would have {count} {unit}, but the limit is {limit}", STATE_LIMIT)
