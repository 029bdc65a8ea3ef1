"""Executes the attempts of one class in a worker or in a fake cluster.

    no instance --call: load--> loaded --free run: save, close--> no instance

A call has these steps:

1. Cancel the key's attempts with a lower fence, and take the key's lock.
2. Compare the fences. An attempt with a lower fence than the instance fails. An instance with a lower fence is closed.
3. Save earlier changes that this method could lose, or follow the stored version (`_stored_calls`).
4. Load an instance if there is none (`_hooks`). It may need a new fence (`_fences`), a resource, a folder and ports.
5. Run the method. Then a stored class commits or rolls back, and a method with `save=True` saves.

A free run takes the lock, lets the open requests of the ports end, saves the instance, and closes it. `_leftovers`
handles the instances that get no free run.

Invariants:

* An instance serves only attempts with its own fence. If a loaded instance is closed and its key stays, the next
  instance gets a higher fence, unless the nodes are too old to renew one.
* An instance is closed without `save` if the store may be newer (another fence, or a key that has left), or if its
  memory may contain a part of a call with `save=True`. If a method has run since its last `save`, that is logged and
  counted.
* The instance of a stored class has the version that its call names. Otherwise, it is closed and loaded again.
  The same happens if it refers to an object that a rollback has replaced.

Locks:

* The cluster sends one task of a key at a time, but a cancelled task can still be running. So each key has a lock
  (`_entries`), and every hook and ordinary method runs under it. Only a requested release closes an instance without
  the lock, if its method doesn't return.
* Shared methods run beside the lock; see `_shared_calls`.
* A task that holds the lock of its key can wait for the lock of sweeps. A sweep takes only the locks of unused keys,
  so it never waits for such a task.
"""

import asyncio
import contextlib
import json
import math
import time
from collections.abc import Callable
from typing import Any

from limpet._base import _log
from limpet._declare import Class, Method
from limpet._errors import HookError, NonRetryableError
from limpet._instances import _failure
from limpet._instances._entries import Entries, Entry
from limpet._instances._fences import Fences
from limpet._instances._hooks import (
    LOST_FOLDER,
    Hooks,
    Invoke,
    UserCode,
    load_earlier_calls,
    raise_if_cancelled,
    run_with_steps,
)
from limpet._instances._leftovers import FREE_SECONDS, FindStale, Leftovers
from limpet._instances._resource_pool import ResourcePool
from limpet._instances._shared_calls import GRACE_SECONDS, run_or_abandon
from limpet._instances._stored_calls import IsReloadDue, StoredCalls, view_committed
from limpet._state._key_state import SHARED_COMMIT, KeyState, StateView
from limpet._task import Task

# How long a requested release waits for a method whose call has ended.
_STALLED_SECONDS = 20

_BLOCKED_RELOAD = (
    "The key has lost its server, and is loaded again when save succeeds. To give up its changes, "
    "raise NonRetryableError in save, or release the key and cancel that run with --discard-state"
)
_HIGHER_FENCE = "its key has a higher fence, because it has moved or the cluster was restored"


class Instances:
    """The instances of one class. Workers and fake clusters reach the other parts only through it."""

    def __init__(
        self,
        cls: Class,
        find_stale: FindStale,
        clock: Callable[[], float] = time.monotonic,
        pool: ResourcePool | None = None,
    ) -> None:
        """Without a `pool`, the class's resource has no limit."""
        pool = pool or ResourcePool()
        self._class = cls
        self._entries = Entries(clock)
        self._fences = Fences()
        self._hooks = Hooks(cls, self._fences, pool, self._drop_if_folder_is_lost)
        self._drops: set[asyncio.Task[None]] = set()  # asyncio keeps only weak references
        self._stored = StoredCalls(cls, self._hooks)
        self._leftovers = leftovers = Leftovers(cls, self._entries, self._fences, self._hooks, find_stale)
        pool.sweeps.append(leftovers.sweep_unused)
        self.sweep_idle = leftovers.sweep_idle
        self.sweep_unused = leftovers.sweep_unused
        self.start_rescues = leftovers.start_rescues
        self.interrupt_loads = leftovers.interrupt_loads
        self.close_all = leftovers.close_all
        self.report_remaining = leftovers.report_remaining
        self.is_recorded = cls.is_recorded
        self.needs_quick_sweeps = bool(cls.folder or cls.ports or cls.resource)
        self._stop_deadline = math.inf
        self.is_reload_due: IsReloadDue | None = None  # a fake cluster sets it

    @property
    def has_nothing_to_lose(self) -> bool:
        return self._leftovers.has_nothing_to_lose

    @property
    def unsaved(self) -> int:
        return self._hooks.unsaved

    @property
    def unsaved_in_stop(self) -> int:
        return self._hooks.unsaved_in_stop

    def begin_stop(self, deadline: float = math.inf) -> None:
        """`deadline` is the end of the worker's drain, by the clock of this object."""
        self._stop_deadline = deadline
        self._hooks.is_stopping = True

    def loaded(self) -> dict[str, Any]:
        """Returns the instances by key."""
        return {key: entry.instance for key, entry in self._entries.items() if entry.instance is not None}

    def is_waiting_for_resource(self, task: Task) -> bool:
        """Reports whether a call of a class with a resource has no instance yet.

        The cluster takes such a call back whenever its key doesn't fit. That is normal, and isn't logged.
        """
        if self._class.resource is None or task.method is None:
            return False
        entry = self._entries.get(task.key)
        return entry is None or entry.instance is None or entry.instance.fence > self._fences.of_task(task)

    async def call(self, method: Method, run_input: dict[str, Any], task: Task) -> dict[str, Any]:
        """Executes one attempt of a call, and returns the envelope of the result."""
        # Nodes refuse such a call, unless it was queued before the deploy, or an older worker has registered the class.
        if method.options.timer_only and not task.is_timer:
            raise NonRetryableError(method.describe_timer_only())
        if task.user is not None and not task.is_timer:
            method.check_ticket_call(run_input)
        invoke = method.decode_argument(run_input, is_stored=task.is_timer)
        if self._class.state_type and task.stored_version is None:
            raise NonRetryableError(f"{method.title} is stored, but the task has no version of its state")
        self._cancel_outdated_work(task)
        if method.options.shared:
            return await self._call_shared(task, method, invoke)
        async with self._entries.lock(task.key, task) as entry:
            fence = self._check_attempt(entry, task)
            if entry.instance is not None and entry.instance.fence < fence:
                await self._drop_outdated(entry, task)
            if entry.folder and entry.folder.locked.is_lost:
                await self._hooks.drop_for_reload(entry, task, LOST_FOLDER)
            if entry.needs_reload:
                await self._close_for_ports(entry, method, task)
            else:
                await self._save_earlier_changes(entry, method, task)
            state = await self._stored.prepare(entry, task)
            if entry.ports and not entry.ports.is_ready:  # the key has stayed after an unfinished free run
                await self._hooks.admit_connections(task.key, entry.ports)
                state = await self._stored.prepare(entry, task)
            if entry.instance is None:
                await self._load(entry, task, state)
                self._stored.discard_change_between_calls(entry, task)
            raise_if_cancelled(task)
            entry.instance._limpet_task = task
            if entry.state:
                return await self._stored.call_and_commit(entry, entry.state, task, method, invoke, self.is_reload_due)
            if method.options.save:
                return await self._call_and_save(entry, task, method, invoke)
            return await self._call_without_save(entry, task, method, invoke)

    def _cancel_outdated_work(self, task: Task) -> None:
        """Cancels the work from an earlier stay of the key at this worker, whose cancellation may have been lost."""
        if (entry := self._entries.get(task.key)) is None:
            return
        for older in entry.attempts:  # shared attempts end when their instance is closed
            # The higher fence can also be a renewal whose answer hasn't arrived yet.
            if self._fences.of_task(older) < task.fence and not self._fences.needs_renewal(older):
                older.cancel(_HIGHER_FENCE)
        if entry.loading and entry.instance is not None and entry.instance.fence < task.fence:
            entry.loading.cancel()

    async def _drop_outdated(self, entry: Entry, task: Task) -> None:
        if entry.folder and not task.stored_version:  # a deletion raises the fence, and leaves nothing to save
            entry.has_changes = False
        await self._hooks.drop(entry, task, _HIGHER_FENCE)

    def _drop_if_folder_is_lost(self, key: str) -> None:
        """Interrupts the code of an instance whose files another process may be using, and closes the instance."""
        entry = self._entries.get(key)
        if entry is None or (folder := entry.folder) is None or not folder.locked.is_lost:
            return
        _log.warning(message := f"{self._hooks.title(key)} is closed: {LOST_FOLDER}")
        for attempt in entry.attempts:
            if attempt is entry.instance._limpet_task:
                attempt.fail(RuntimeError(message))
        if entry.loading:
            entry.loading.cancel()

        async def drop() -> None:
            if entry.folder is folder:
                await entry.shared.shut(0)
            async with self._entries.lock(key):
                if entry.folder is folder:
                    self._fences.note_closed(key, entry.instance.fence)
                    await self._hooks.drop(entry, None, LOST_FOLDER)

        self._drops.add(dropping := asyncio.create_task(drop()))
        dropping.add_done_callback(self._drops.discard)

    async def _close_for_ports(self, entry: Entry, method: Method, task: Task) -> None:
        """Saves and closes an instance that no request can reach, because it has lost its server or its numbers.

        Its memory is still valid. So the instance waits for an attempt with its fence, which makes a `save` safe. The
        next request causes such an attempt, because the node finds no instance. After a failed `save`, it stays.
        """
        entry.has_changes = True  # requests can have changed the instance without a method
        try:
            await entry.shared.shut(GRACE_SECONDS)
            await self._hooks.save(entry, task)
        except BaseException as error:
            if not _failure.gives_up_changes(error):
                if entry.instance is not None:
                    entry.shared.open(entry.instance.fence)
                if method.options.save or not isinstance(error, Exception):
                    raise
                if method is self._class.load_method:
                    raise HookError(f"{error}. {_BLOCKED_RELOAD}") from error
                return  # this method may repair what can't be saved
        await self._hooks.drop_for_reload(entry, task, "save has failed")

    def _check_attempt(self, entry: Entry, task: Task) -> int:
        """Returns the fence of an attempt. It raises an error if the attempt is cancelled or outdated."""
        raise_if_cancelled(task)
        fence = self._fences.of_task(task)
        if entry.instance is not None and entry.instance.fence > fence:
            raise RuntimeError(
                f"{self._hooks.title(task.key)} has the fence {entry.instance.fence}, "
                f"so this attempt with the fence {task.fence} is outdated"
            )
        return fence

    async def _save_earlier_changes(self, entry: Entry, method: Method, task: Task) -> None:
        """Saves before a method with `save=True`, whose failure must not lose the changes of earlier calls.

        After a failed save, it saves and closes the instance before any method, because the late write of that save
        would erase all changes with this fence.
        """
        needs_renewal = self._fences.needs_renewal(task)
        could_lose_changes = method.options.save or needs_renewal
        if entry.has_changes and could_lose_changes:
            try:
                await self._hooks.save(entry, task)
            except Exception as error:
                if method.options.save:
                    raise
                _failure.drop_tracebacks(error)
                return  # this method may repair what can't be saved
        if needs_renewal:
            await self._hooks.close(entry, task)

    async def _load(self, entry: Entry, task: Task, state: KeyState | None) -> None:
        is_full = self._class.max_keys is not None and len(self._entries) > self._class.max_keys
        if is_full:
            await self._leftovers.sweep(0, task)
        await self._hooks.load(entry, task, state)

    async def _call_without_save(self, entry: Entry, task: Task, method: Method, invoke: Invoke) -> dict[str, Any]:
        """Runs a method, unless a rescue has saved the result of this run."""
        may_be_rescued = self._hooks.can_rescue and task.run_id in str(entry.instance.last_call)
        if may_be_rescued and (recorded := self._find_recorded(entry.instance, task)) is not None:
            return recorded
        output = await self._hooks.run_method(entry, task, method, invoke)
        if self._hooks.can_rescue:
            entry.latest_call = {"run_id": task.run_id, **output}
        return output

    async def _call_and_save(self, entry: Entry, task: Task, method: Method, invoke: Invoke) -> dict[str, Any]:
        """Runs a method with `save=True`, unless the instance has the result of this run."""
        instance = entry.instance
        try:
            if (recorded := self._find_recorded(instance, task)) is not None:
                return recorded
            output = await self._hooks.run_method(entry, task, method, invoke)
            await task.check_completion(output)
            raise_if_cancelled(task)
            instance.last_call = json.dumps({"run_id": task.run_id, **output})
            await self._hooks.save(entry, task)
        except BaseException:
            # The caller learns of the failure, and earlier changes are saved. So only an interruption fails a stop.
            reason = f"a call of {method.name} with save=True has failed; earlier calls are saved"
            self._hooks.report_unsaved(entry, reason, _log.warning, fails_stop=task.is_cancelled)
            self._fences.note_closed(task.key, instance.fence)
            await self._hooks.close(entry, task)
            raise
        return output

    def _find_recorded(self, instance: Any, task: Task) -> dict[str, Any] | None:
        """Returns the envelope of the result if `last_call` has the task's run."""
        with contextlib.suppress(TypeError, ValueError):
            if isinstance(last_call := json.loads(instance.last_call or "{}"), dict):
                return {"output": None} | last_call if last_call.pop("run_id", None) == task.run_id else None
        raise NonRetryableError(
            f"last_call of {self._hooks.title(instance.key)} is {instance.last_call!r:.100}: "
            "load must set it to the text that save has stored, or to None"
        )

    async def _call_shared(self, task: Task, method: Method, invoke: Invoke) -> dict[str, Any]:
        async def run(instance: Any, view: StateView | None) -> dict[str, Any]:
            if entry.folder and (runner := asyncio.current_task()):
                entry.folder.keep_for(runner)
            if task.has_children:
                await load_earlier_calls(task)
            try:
                code = UserCode(self._class, task.key, task, is_hook=False, is_shared=True, view=view)
                output = await run_with_steps(code, method, invoke, instance, contextlib.nullcontext())
            except BaseException as error:
                if view:
                    view.end_shared_call(error)
                raise
            if view:
                view.end_shared_call()
            return output

        entry = self._entries.enter(task.key)
        try:
            with entry.shared.track(task, method.title) as attempt:
                if self._must_reload_for_shared_call(entry, task):
                    async with self._entries.lock(task.key):
                        await self._close_for_ports(entry, method, task)
                while not entry.shared.admit(attempt, self._check_attempt(entry, task)):
                    if entry.users:
                        await entry.shared.wait_for_change()
                        continue
                    async with self._entries.lock(task.key):
                        await self._drop_outdated(entry, task)
                        await self._load(entry, task, await self._stored.prepare(entry, task))
                view = await view_committed(entry.state, task) if entry.state else None
                with task.times.method:
                    output = await run_or_abandon(run(entry.instance, view), f"{method.title} of the key {task.key!r}")
        finally:
            self._entries.leave(task.key, entry)
        if view:
            view.check_unchanged(method.title)
            task.attach_commit(SHARED_COMMIT)
        return output

    def _must_reload_for_shared_call(self, entry: Entry, task: Task) -> bool:
        """Reports whether a shared call replaces an instance that has lost its server, instead of joining it.

        Beside a running call, it joins, because it may be the call that stops this method. It also joins if it was
        assigned before the latest commit, because the new instance could load the state without that commit.
        """
        if not entry.needs_reload or entry.users or self._check_attempt(entry, task) != entry.instance.fence:
            return False
        return entry.state is None or entry.state.adopt(task.stored_version or "")

    async def free(self, task: Task, reason: str = "") -> None:
        """Executes one attempt of a free run. After a failed `save`, it keeps the instance for the next attempt."""
        fence = self._fences.of_task(task)
        self._hooks.is_drained |= reason == "drained"
        self._cancel_outdated_work(task)

        def take_back_shared_attempts(entry: Entry) -> None:
            entry.shared.interrupt(lambda attempt: self._fences.of_task(attempt.task) <= fence)

        if busy := self._entries.get(task.key):
            take_back_shared_attempts(busy)
            if busy.loading and busy.instance is not None and busy.instance.fence <= fence:
                busy.loading.cancel()
            if reason in ("released", "moved"):
                await self._drop_if_stalled(busy, task, fence)
        async with self._entries.lock(task.key, task) as entry:
            instance = entry.instance
            if instance is not None and instance.fence > fence:  # a late free run must not drop newer state
                return
            try:
                await entry.shared.shut(0)
                if instance is not None and instance.fence == fence:
                    if entry.ports:  # `save` and `close` keep the other half of the time
                        seconds = min(FREE_SECONDS, self._stop_deadline - self._entries.clock())
                        await entry.ports.drain(max(seconds, 0) / 2)
                    await self._hooks.save(entry, task)
            except BaseException as error:
                if _failure.gives_up_changes(error):
                    self._fences.forget(task.key, fence)
                    await self._hooks.drop(entry, task, "save has failed")
                    raise
                if entry.instance is not None:
                    entry.shared.open(entry.instance.fence)
                if _failure.describe(error).is_final:  # after a final error, the cluster would let the key go
                    raise HookError(str(error)) from error
                raise
            else:
                self._fences.forget(task.key, fence)
                await self._drop_outdated(entry, task)  # a saved instance has no changes to report
            finally:
                take_back_shared_attempts(entry)

    async def _drop_if_stalled(self, entry: Entry, task: Task, fence: int) -> None:
        """Gives up an instance whose method doesn't return. A thread may be changing it, so it can't be saved."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_STALLED_SECONDS), entry.lock:
                return
        instance = entry.instance
        if instance is not None and instance.fence <= fence and self._entries.get(task.key) is entry:
            del self._entries[task.key]
            for attempt in entry.attempts:
                attempt.is_abandoned = True
            entry.shared.interrupt(lambda _: True)
            if entry.folder:
                entry.folder.keep_for(asyncio.create_task(_wait_until_free(entry.lock)))
            reason = "its method doesn't return"
            await self._hooks.drop(entry, task, reason)
            raise NonRetryableError(self._hooks.describe_unsaved(task.key, reason))


async def _wait_until_free(lock: asyncio.Lock) -> None:
    async with lock:
        pass
