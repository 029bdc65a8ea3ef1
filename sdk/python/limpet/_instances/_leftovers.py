"""Saves and closes the instances that get no free run.

A worker that was lost and has returned isn't told which keys have left it. So a *sweep* asks the cluster about the
unused instances, and closes the instances of such keys. A class with a folder is swept every few seconds, because
another worker of the same disk may be waiting for the lock of such an instance. So is a class with a port, whose server
would otherwise run beside its successor, and a class with a resource, whose amount the cluster counts as free.

A stopping worker that gets no free runs *rescues* the instances of a class with `fenced=True`: it saves them, and keeps
them in case the cluster returns. The key may have moved meanwhile, so only the store's check makes this safe.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable

from limpet._base import _log
from limpet._declare import Class
from limpet._errors import ClusterError
from limpet._instances import _failure
from limpet._instances._entries import Entries
from limpet._instances._fences import Fences
from limpet._instances._hooks import Hooks
from limpet._state._owners import owners
from limpet._task import Task

FREE_RETRIES = 1_000_000_000  # without end, because a key that leaves after a failed `save` loses its changes
FREE_SECONDS = 600  # the timeout of each attempt
_DEFAULT_IDLE_SECONDS = 15 * 60
_RESCUES_AT_ONCE = 100
_RESCUE_PAUSE_SECONDS = 1

_MOVED = "its key has moved without a free run, or the cluster was restored"
_STOPPED = "the worker has stopped before a free run could save it"

# Accepts fences by key, and returns the keys that are no longer bound to this worker with this fence.
FindStale = Callable[[dict[str, int]], Awaitable[list[str]]]


class Leftovers:
    def __init__(self, cls: Class, entries: Entries, fences: Fences, hooks: Hooks, find_stale: FindStale) -> None:
        self._class = cls
        self._entries = entries
        self._fences = fences
        self._hooks = hooks
        self._find_stale = find_stale
        self._sweeping = asyncio.Lock()
        self._rescues: dict[str, asyncio.Task[None]] = {}
        self._rescue_slots = asyncio.Semaphore(_RESCUES_AT_ONCE)

    async def sweep_idle(self) -> None:
        """Closes the instances that are unused for longer than `idle`, if their keys have left this worker."""
        await self.sweep(self._class.idle.total_seconds() if self._class.idle else _DEFAULT_IDLE_SECONDS)
        owners.forget_unreachable()  # otherwise, only the next call would free the states of keys that have left
        fences = {key: fence for key, fence in self._fences.by_key().items() if key not in self._entries}
        for key in await self._ask_for_stale(fences):
            if key not in self._entries:
                self._fences.forget(key, fences[key])

    async def sweep_unused(self) -> None:
        """Like `sweep` for all unused instances. It runs too often to log that the cluster doesn't answer."""
        await self.sweep(0, is_quiet=True)

    async def sweep(self, unused_seconds: float, task: Task | None = None, *, is_quiet: bool = False) -> None:
        """Closes the instances that have been unused for this time, if their keys have left this worker."""
        async with self._sweeping:
            limit = self._entries.clock() - unused_seconds
            fences = {k: e.instance.fence for k, e in self._entries.items() if not e.is_in_use and e.last_used <= limit}
            fences |= {k: e.instance.fence for k, e in self._entries.items() if e.has_late_load}
            for key in await self._ask_for_stale(fences, is_quiet=is_quiet):
                entry = self._entries.get(key)
                if entry and entry.loading and entry.has_late_load and entry.instance.fence == fences[key]:
                    entry.loading.cancel()
                if entry and not entry.is_in_use and entry.instance.fence == fences[key]:
                    async with self._entries.lock(key):
                        await self._hooks.drop(entry, task, _MOVED)

    async def _ask_for_stale(self, fences: dict[str, int], *, is_quiet: bool = False) -> list[str]:
        try:
            return await self._find_stale(fences) if fences else []
        except ClusterError as error:
            if not is_quiet:
                _log.warning(f"can't check which keys of {self._class.name} have left this worker: {error}")
            return []

    @property
    def has_nothing_to_lose(self) -> bool:
        """True if there are no instances, or all were rescued or are stored. Other threads can read it."""
        entries = list(self._entries.values())
        if self._class.keeps_until_idle:  # a short outage must not end these instances
            return not entries
        if self._class.state_type and not self._hooks.has_save:
            return not any(entry.users for entry in entries)
        if not self._hooks.can_rescue:
            return not entries
        return not any(entry.users or entry.has_changes or entry.needs_rescue for entry in entries)

    def start_rescues(self) -> list[asyncio.Task[None]]:
        """Starts to save the instances that run no method, if the class is fenced. Returns the unfinished rescues."""
        if self._hooks.can_rescue:
            for key, entry in sorted(self._entries.items(), key=lambda item: not item[1].has_changes):
                if entry.needs_rescue and key not in self._rescues:
                    self._rescues[key] = asyncio.create_task(self._rescue(key))
        return list(self._rescues.values())

    async def _rescue(self, key: str) -> None:
        try:
            while True:  # until `close_all`
                async with self._entries.lock(key) as entry, self._rescue_slots:
                    if not entry.needs_rescue:
                        return
                    try:
                        if entry.latest_call:  # if its report is lost, the cluster sends this call again
                            entry.instance.last_call = json.dumps(entry.latest_call)
                        await self._hooks.save(entry, None)
                        entry.needs_rescue = False
                    except Exception as error:  # run_hook has logged it
                        entry.needs_rescue = not _failure.gives_up_changes(error)
                    if not entry.needs_rescue:
                        return
                await asyncio.sleep(_RESCUE_PAUSE_SECONDS)
        finally:
            del self._rescues[key]

    def report_remaining(self, log: Callable[[str], object]) -> None:
        """Logs and counts the instances that still have changes when the worker ends."""
        for entry in list(self._entries.values()):
            self._hooks.report_unsaved(entry, _STOPPED, log)

    def interrupt_loads(self) -> None:
        for entry in self._entries.values():
            if entry.loading:
                entry.loading.cancel()

    async def close_all(self) -> None:
        """Closes each instance without `save`, as soon as its method has returned."""

        async def close(key: str) -> None:
            async with self._entries.lock(key) as entry:
                await self._hooks.drop(entry, None, _STOPPED)

        self.interrupt_loads()
        for rescue in self._rescues.values():
            rescue.cancel()
        await asyncio.gather(*map(close, list(self._entries)))
