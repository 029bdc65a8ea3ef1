"""The table of a class's keys in one worker, with the lock of each key."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from limpet._instances._held_folder import HeldFolder
from limpet._instances._resource_pool import HeldAmount
from limpet._instances._shared_calls import SharedCalls
from limpet._state._key_state import KeyState
from limpet._task import OpenPorts, Task


@dataclass
class Entry:
    """Exists while a key has an instance, or is in use."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    users: int = 0  # tasks that hold the lock or wait for it
    attempts: list[Task] = field(default_factory=list)  # the calls and free runs among these tasks
    shared: SharedCalls = field(default_factory=SharedCalls)
    instance: Any = None
    state: KeyState | None = None  # set while the instance of a stored class exists
    folder: HeldFolder | None = None  # set while the instance of a class with a folder exists
    ports: OpenPorts | None = None  # set while the instance of a class with a port exists
    amount: HeldAmount | None = None  # set while the instance of a class with a resource exists
    calls: int = 0  # of a stored class's instance, without shared calls
    loading: asyncio.Task[None] | None = None
    last_used: float = 0
    has_changes: bool = False  # a method has started since the last load or save
    needs_rescue: bool = False  # false during a method
    latest_call: dict[str, Any] | None = None  # for `last_call`, if the latest method has returned without a save

    @property
    def is_in_use(self) -> bool:
        return bool(self.users or self.shared.attempts)

    @property
    def has_late_load(self) -> bool:
        """True while `load` goes on after its call has ended."""
        return bool(self.loading) and self.instance is not None and self.instance._limpet_task.is_cancelled

    @property
    def needs_reload(self) -> bool:
        return self.ports is not None and self.ports.needs_reload


class Entries(dict[str, Entry]):
    def __init__(self, clock: Callable[[], float]) -> None:
        self.clock = clock

    def lock(self, key: str, task: Task | None = None) -> "_KeyLock":
        return _KeyLock(self, key, task)

    def enter(self, key: str) -> Entry:
        """Returns the entry of a key. The caller must mark it as used at once, and call `leave` afterwards."""
        return self.get(key) or self.setdefault(key, Entry())

    def leave(self, key: str, entry: Entry) -> None:
        entry.last_used = self.clock()
        if entry.instance is None and not entry.is_in_use and self.get(key) is entry:
            del self[key]


class _KeyLock:
    """Holds the lock of a key during an `async with` block. A generator would be slower."""

    def __init__(self, entries: Entries, key: str, task: Task | None) -> None:
        self._entries, self._key, self._task = entries, key, task

    async def __aenter__(self) -> Entry:
        entry = self._entry = self._entries.enter(self._key)
        entry.users += 1
        if self._task:
            entry.attempts.append(self._task)
        try:
            await entry.lock.acquire()
        except BaseException:
            self._leave()
            raise
        return entry

    async def __aexit__(self, *error: object) -> None:
        self._entry.lock.release()
        self._leave()

    def _leave(self) -> None:
        entry = self._entry
        entry.users -= 1
        entry.attempts = [other for other in entry.attempts if other is not self._task]
        entry.shared.notify()
        self._entries.leave(self._key, entry)
