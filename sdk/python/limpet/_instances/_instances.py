"""The instances of one class in the memory of a worker.

The cluster sends one task of a key at a time, but a cancelled task can still be running. So each key has a lock, and
every hook and ordinary method runs under it. `_shared_calls` explains how shared methods run beside them.

    no instance --call: load--> loaded --free run: save, close--> no instance

An instance is closed without `save` if the store may be newer (another fence, or a key that has left), or if its memory
may contain a part of a call with `save=True`. If a method has run since its last `save`, that is logged and counted.

A stopping worker that gets no free runs *rescues* the instances of a class with `fenced=True`: it saves them, and keeps
them in case the cluster returns. The key may have moved meanwhile, so only the store's check makes this safe.

The instance of a stored class also has a `KeyState`, which follows the version that each call names. If it can't, the
instance is closed and loaded again.

A task that holds the lock of its key can take `_sweeping`. A sweep takes only the locks of unused keys, so it never
waits for such a task.
"""

import asyncio
import contextlib
import functools
import json
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

from limpet._base import _log
from limpet._base._stack import stack_of
from limpet._base._times import Stopwatch
from limpet._declare import Class, Method
from limpet._errors import AppError, ClusterError, HookError, NonRetryableError
from limpet._instances import _failure
from limpet._instances._fences import Fences
from limpet._instances._shared_calls import GRACE_SECONDS, SharedCalls, run_or_abandon
from limpet._state._key_state import SHARED_COMMIT, KeyState, StateView
from limpet._state._ownership import Constants
from limpet._stateful import Stateful
from limpet._stored import Stored
from limpet._task import Task, open_scope
from limpet._threads import finish

FREE_RETRIES = 3
_DEFAULT_IDLE_SECONDS = 15 * 60
# How long a load can go on after its call has ended, so that the next call finds the instance.
_LATE_LOAD_SECONDS = 10 * 60
# How long a requested release waits for a method whose call has ended.
_STALLED_SECONDS = 20
_RESCUES_AT_ONCE = 100
_RESCUE_PAUSE_SECONDS = 1

_HIGHER_FENCE = "its key has a higher fence, because it has moved or the cluster was restored"
_STOPPED = "the worker has stopped before a free run could save it"

# Accepts fences by key, and returns the keys that are no longer bound to this worker with this fence.
FindStale = Callable[[dict[str, int]], Awaitable[list[str]]]


@dataclass
class _Entry:
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    users: int = 0  # tasks that hold the lock or wait for it
    attempts: list[Task] = field(default_factory=list)  # the calls and free runs among these tasks
    shared: SharedCalls = field(default_factory=SharedCalls)
    instance: Any = None
    state: KeyState | None = None  # set while the instance of a stored class exists
    calls: int = 0  # of a stored class's instance, without shared calls
    loading: asyncio.Task[None] | None = None
    last_used: float = 0
    has_changes: bool = False  # a method has started since the last load or save
    needs_rescue: bool = False  # false during a method
    latest_call: dict[str, Any] | None = None  # for `last_call`, if the latest method has returned without a save

    @property
    def is_in_use(self) -> bool:
        return bool(self.users or self.shared.attempts)


class Instances:
    def __init__(self, cls: Class, find_stale: FindStale, clock: Callable[[], float] = time.monotonic) -> None:
        self._class = cls
        self._find_stale = find_stale
        self._clock = clock
        self._entries: dict[str, _Entry] = {}
        self._sweeping = asyncio.Lock()
        self._fences = Fences()
        self._rescues: dict[str, asyncio.Task[None]] = {}
        self._rescue_slots = asyncio.Semaphore(_RESCUES_AT_ONCE)
        # A fake cluster sets it. It accepts an instance and the number of its call, which begins at 1.
        self.is_reload_due: Callable[[Any, int], bool] | None = None
        self.is_stopping = False
        self.unsaved = 0  # instances that were dropped with changes
        self.unsaved_in_stop = 0
        # An agent drains the worker before it passes a signal on. So such a drain counts as a part of the stop.
        self._is_drained = False

    @property
    def has_nothing_to_lose(self) -> bool:
        """True if there are no instances, or all were rescued or are stored. Other threads can read it."""
        entries = list(self._entries.values())
        if self._class.keeps_until_idle:  # a short outage must not end these instances
            return not entries
        if self._class.state_type and not self.has_save:
            return not any(entry.users for entry in entries)
        return all(self._can_rescue and not (e.users or e.has_changes or e.needs_rescue) for e in entries)

    @property
    def _can_rescue(self) -> bool:
        return self._class.is_fenced and self.has_save

    @property
    def is_recorded(self) -> bool:
        return self._class.is_recorded

    @property
    def has_save(self) -> bool:
        return self._class.type.save is not Stateful.save

    @functools.cached_property
    def _constants(self) -> Constants:
        """Searches at the first load, when the program has defined all its names."""
        state_type = self._class.state_type
        return Constants(self._class.type, state_type.code if state_type else ())

    def loaded(self) -> dict[str, Any]:
        """Returns the instances by key."""
        return {key: entry.instance for key, entry in self._entries.items() if entry.instance is not None}

    async def call(self, method: Method, run_input: dict[str, Any], task: Task) -> dict[str, Any]:
        """Executes one attempt of a call, and returns the envelope of the result."""
        invoke = method.decode_argument(run_input)
        if self._class.state_type and task.stored_version is None:
            raise NonRetryableError(f"{method.title} is stored, but the task has no version: upgrade the nodes")
        self._cancel_outdated_work(task)
        if method.options.shared:
            return await self._call_shared(task, method, invoke)
        async with self._lock(task.key, task) as entry:
            fence = self._check_attempt(entry, task)
            if entry.instance is not None and entry.instance.fence < fence:
                await self._drop(entry, task, _HIGHER_FENCE)
            await self._save_earlier_changes(entry, method, task)
            state = await self._follow_stored_state(entry, task)
            if entry.instance is None:
                await self._load(entry, task, state)
            _raise_if_cancelled(task)
            instance = entry.instance
            instance._limpet_task = task
            if entry.state:
                return await self._call_stored(entry, entry.state, task, method, invoke)
            if not method.options.save:
                may_be_rescued = self._can_rescue and task.run_id in str(instance.last_call)
                if may_be_rescued and (recorded := self._find_recorded(instance, task)) is not None:
                    return recorded
                with self._method_code(entry, task):
                    output = method.encode_result(await invoke(instance))
                if self._can_rescue:
                    entry.latest_call = {"run_id": task.run_id, **output}
                return output

            try:
                if (recorded := self._find_recorded(instance, task)) is not None:
                    return recorded
                with self._method_code(entry, task):
                    output = method.encode_result(await invoke(instance))
                await task.check_completion(output)
                _raise_if_cancelled(task)
                instance.last_call = json.dumps({"run_id": task.run_id, **output})
                await self._save(entry, task)
            except BaseException:
                # The caller learns of the failure, and earlier changes are saved. So only an interruption fails a stop.
                reason = f"a call of {method.name} with save=True has failed; earlier calls are saved"
                self._report_unsaved(entry, reason, _log.warning, fails_stop=task.is_cancelled)
                self._fences.note_closed(task.key, instance.fence)
                await self._close(entry, task)
                raise
            return output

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

    def _check_attempt(self, entry: _Entry, task: Task) -> int:
        """Returns the fence of an attempt. It raises an error if the attempt is cancelled or outdated."""
        _raise_if_cancelled(task)
        fence = self._fences.of_task(task)
        if entry.instance is not None and entry.instance.fence > fence:
            raise RuntimeError(
                f"{self._title(task.key)} has the fence {entry.instance.fence}, "
                f"so this attempt with the fence {task.fence} is outdated"
            )
        return fence

    async def _call_shared(
        self, task: Task, method: Method, invoke: Callable[[object], Awaitable[Any]]
    ) -> dict[str, Any]:
        async def run(instance: Any, view: StateView | None) -> dict[str, Any]:
            with self._user_code(task.key, task, is_hook=False, is_shared=True, view=view):
                return method.encode_result(await invoke(instance))

        entry = self._entry(task.key)
        try:
            with entry.shared.track(task, method.title) as attempt:
                while not entry.shared.admit(attempt, self._check_attempt(entry, task)):
                    if entry.users:
                        await entry.shared.wait_for_change()
                        continue
                    async with self._lock(task.key):
                        await self._drop(entry, task, _HIGHER_FENCE)
                        await self._load(entry, task, await self._follow_stored_state(entry, task))
                view = await _view_committed(entry.state, task) if entry.state else None
                with task.times.method:
                    output = await run_or_abandon(run(entry.instance, view), f"{method.title} of the key {task.key!r}")
        finally:
            self._leave(task.key, entry)
        if view:
            view.check_unchanged(method.title)
            task.attach_commit(SHARED_COMMIT)
        return output

    async def _call_stored(
        self, entry: _Entry, state: KeyState, task: Task, method: Method, invoke: Callable[[object], Awaitable[Any]]
    ) -> dict[str, Any]:
        with task.times.save:
            self._discard_stray_change(entry, "a hook or a background task")
        entry.calls += 1
        if self.is_reload_due and self.is_reload_due(entry.instance, entry.calls):
            assert self._class.state_type
            _, fields = await task.load_state()
            state.ownership.restore(self._class.state_type.decode(fields), {})
        state.begin_call(entry.instance)
        try:
            with self._method_code(entry, task):
                output = method.encode_result(await invoke(entry.instance))
            _raise_if_cancelled(task)
            with task.times.save:
                state.wait_for_report = task.attach_commit(state.end_call(self._class.keep, entry.instance))
        except GeneratorExit:
            raise
        except BaseException:
            await self._roll_back(entry, state, task)
            raise
        return output

    async def _follow_stored_state(self, entry: _Entry, task: Task) -> KeyState | None:
        """Brings an instance to the stored version, or closes it. Returns the state for a new instance, if needed."""
        if (state_type := self._class.state_type) is None:
            return None
        state, version = entry.state, task.stored_version or ""
        if state and state.adopt(version):
            return None
        fields: dict[str, bytes] = {}
        reading = Stopwatch()  # counts only if an instance is created
        if state or version:
            # The assignment can be older than the latest commit, so only a node can say that it hasn't counted.
            if state and state.wait_for_report:
                await state.wait_for_report()
            with reading:
                version, fields = await task.load_state()
        if state and state.adopt(version):
            return None
        if state and state.can_return_to(version):
            await self._roll_back(entry, state, task)
            if entry.instance is not None:
                return None
        await self._drop_for_reload(entry, task, "its stored state was replaced or deleted")
        task.times.load.microseconds += reading.microseconds
        with task.times.load:
            return KeyState(state_type, self._title(task.key), version, fields, self._constants)

    async def _roll_back(self, entry: _Entry, state: KeyState, task: Task) -> None:
        """Returns to the committed state, and lets the instance follow. If that fails, it closes the instance."""
        if (instance := entry.instance) is None:  # a release has given up a method that didn't return
            return
        try:
            state.roll_back()
            if type(instance).rollback is not Stored.rollback:
                instance._limpet_task = task
                await finish(self._run_hook("rollback", instance.rollback, task.key, task))
                self._discard_stray_change(entry, "rollback")
        except Exception:
            await self._drop_for_reload(entry, task, "rollback has failed")

    def _discard_stray_change(self, entry: _Entry, culprit: str) -> None:
        if entry.state and (problem := entry.state.discard_stray_change(culprit)):
            _log.error(problem)

    async def _save_earlier_changes(self, entry: _Entry, method: Method, task: Task) -> None:
        """Saves before a method with `save=True`, whose failure must not lose the changes of earlier calls.

        After a failed save, it saves and closes the instance before any method, because the late write of that save
        would erase all changes with this fence.
        """
        needs_renewal = self._fences.needs_renewal(task)
        if entry.has_changes and (method.options.save or needs_renewal):
            try:
                await self._save(entry, task)
            except Exception:
                if method.options.save:
                    raise
                return  # this method may repair what can't be saved
        if needs_renewal:
            await self._close(entry, task)

    async def free(self, task: Task, reason: str = "") -> None:
        """Executes one attempt of a free run. After a failed `save`, it keeps the instance if an attempt follows."""
        fence = self._fences.of_task(task)
        self._is_drained |= reason == "drained"
        self._cancel_outdated_work(task)

        def take_back_shared_attempts(entry: _Entry) -> None:
            entry.shared.interrupt(lambda attempt: self._fences.of_task(attempt.task) <= fence)

        if busy := self._entries.get(task.key):
            take_back_shared_attempts(busy)
            if busy.loading and busy.instance is not None and busy.instance.fence <= fence:
                busy.loading.cancel()
            if reason in ("released", "moved"):
                await self._drop_if_stalled(busy, task, fence)
        async with self._lock(task.key, task) as entry:
            instance = entry.instance
            if instance is not None and instance.fence > fence:  # a late free run must not drop newer state
                return
            try:
                await entry.shared.shut(0)
                if instance is not None and instance.fence == fence:
                    await self._save(entry, task)
            except BaseException as error:
                if task.is_last_attempt or _failure.describe(error).is_final:
                    self._fences.forget(task.key, fence)
                    await self._drop(entry, task, "save has failed")
                elif entry.instance is not None:
                    entry.shared.open(entry.instance.fence)
                raise
            else:
                self._fences.forget(task.key, fence)
                await self._drop(entry, task, _HIGHER_FENCE)  # a saved instance has no changes to report
            finally:
                take_back_shared_attempts(entry)

    async def sweep_idle(self) -> None:
        """Closes the instances that are unused for longer than `idle`, if their keys have left this worker."""
        await self._sweep(self._class.idle.total_seconds() if self._class.idle else _DEFAULT_IDLE_SECONDS)
        fences = {key: fence for key, fence in self._fences.by_key().items() if key not in self._entries}
        for key in await self._ask_for_stale(fences):
            if key not in self._entries:
                self._fences.forget(key, fences[key])

    def start_rescues(self) -> list[asyncio.Task[None]]:
        """Starts to save the instances that run no method, if the class is fenced. Returns the unfinished rescues."""
        if self._can_rescue:
            for key, entry in sorted(self._entries.items(), key=lambda item: not item[1].has_changes):
                if entry.needs_rescue and key not in self._rescues:
                    self._rescues[key] = asyncio.create_task(self._rescue(key))
        return list(self._rescues.values())

    def report_remaining(self, log: Callable[[str], object]) -> None:
        """Logs and counts the instances that still have changes when the worker ends."""
        for entry in list(self._entries.values()):
            self._report_unsaved(entry, _STOPPED, log)

    def interrupt_loads(self) -> None:
        for entry in self._entries.values():
            if entry.loading:
                entry.loading.cancel()

    async def close_all(self) -> None:
        """Closes each instance without `save`, as soon as its method has returned."""

        async def close(key: str) -> None:
            async with self._lock(key) as entry:
                await self._drop(entry, None, _STOPPED)

        self.interrupt_loads()
        for rescue in self._rescues.values():
            rescue.cancel()
        await asyncio.gather(*map(close, list(self._entries)))

    @contextlib.asynccontextmanager
    async def _lock(self, key: str, task: Task | None = None) -> AsyncIterator[_Entry]:
        entry = self._entry(key)
        entry.users += 1
        if task:
            entry.attempts.append(task)
        try:
            async with entry.lock:
                yield entry
        finally:
            entry.users -= 1
            entry.attempts = [other for other in entry.attempts if other is not task]
            entry.shared.notify()
            self._leave(key, entry)

    def _entry(self, key: str) -> _Entry:
        """Returns the entry of a key. The caller must mark it as used at once, and call `_leave` afterwards."""
        return self._entries.get(key) or self._entries.setdefault(key, _Entry())

    def _leave(self, key: str, entry: _Entry) -> None:
        entry.last_used = self._clock()
        if entry.instance is None and not entry.is_in_use and self._entries.get(key) is entry:
            del self._entries[key]

    async def _drop_if_stalled(self, entry: _Entry, task: Task, fence: int) -> None:
        """Gives up an instance whose method doesn't return. A thread may be changing it, so it can't be saved."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_STALLED_SECONDS), entry.lock:
                return
        instance = entry.instance
        if instance is not None and instance.fence <= fence and self._entries.get(task.key) is entry:
            del self._entries[task.key]
            entry.shared.interrupt(lambda _: True)
            reason = "its method doesn't return"
            await self._drop(entry, task, reason)
            raise NonRetryableError(self._describe_unsaved(task.key, reason))

    async def _rescue(self, key: str) -> None:
        try:
            for retries_left in range(FREE_RETRIES, -1, -1):
                async with self._lock(key) as entry, self._rescue_slots:
                    if not entry.needs_rescue:
                        return
                    try:
                        if entry.latest_call:  # if its report is lost, the cluster sends this call again
                            entry.instance.last_call = json.dumps(entry.latest_call)
                        await self._save(entry, None)
                        entry.needs_rescue = False
                    except Exception as error:  # _run_hook has logged it
                        entry.needs_rescue = retries_left > 0 and not _failure.describe(error).is_final
                    if not entry.needs_rescue:
                        return
                await asyncio.sleep(_RESCUE_PAUSE_SECONDS)
        finally:
            del self._rescues[key]

    async def _load(self, entry: _Entry, task: Task, state: KeyState | None) -> None:
        """Loads an instance. If the call ends meanwhile, the load goes on, so that the next call can succeed."""
        if self._class.max_keys is not None and len(self._entries) > self._class.max_keys:
            await self._sweep(0, task)
        with task.times.load:
            fence = await self._fences.for_load(task)
        self._is_drained = False  # if the drain goes on, the free run of this key says so

        async def create() -> None:
            instance = object.__new__(self._class.type)
            vars(instance).update(key=task.key, fence=fence, _limpet_task=task)
            if state:
                instance._limpet_state, state.shared_calls = state, entry.shared.attempts
                state.ownership.begin_call(instance)
            instance.__init__()
            entry.instance, entry.state, entry.calls = instance, state, 0
            await instance.load()

        async def load() -> None:
            try:
                with task.times.load:
                    await self._run_hook("load", create, task.key, task)
                    if state:
                        state.end_load(entry.instance)
                entry.needs_rescue = True
                entry.shared.open(fence)
            except BaseException:
                await self._close(entry, task)
                raise
            finally:
                entry.loading = None

        entry.loading = loading = asyncio.create_task(load())
        try:
            await asyncio.wait([loading])
        except asyncio.CancelledError:
            limit = asyncio.get_running_loop().call_later(_LATE_LOAD_SECONDS, loading.cancel)
            with contextlib.suppress(Exception, asyncio.CancelledError):  # _run_hook has logged the error
                await finish(loading)
            limit.cancel()
            raise
        loading.result()

    async def _save(self, entry: _Entry, task: Task | None) -> None:
        instance = entry.instance
        instance._limpet_task = task or instance._limpet_task
        try:
            with self._time_hook("save", task):
                await self._run_hook("save", instance.save, instance.key, task)
        except BaseException:
            self._fences.note_failed_save(instance.key, instance.fence)
            raise
        entry.has_changes = False

    def _time_hook(self, name: str, task: Task | None) -> contextlib.AbstractContextManager[None]:
        """Counts `save` or `close` in the times of a task, if the class defines this hook."""
        is_defined = getattr(self._class.type, name) is not getattr(Stateful, name)
        return task.times.save if task and is_defined else contextlib.nullcontext()

    async def _run_hook(self, name: str, hook: Callable[[], Awaitable[None]], key: str, task: Task | None) -> None:
        try:
            with self._user_code(key, task, is_hook=True):
                await hook()
        except AppError:
            raise
        except Exception as error:
            message = f"{name} of {self._title(key)} failed: {_failure.reason_of(error)}"
            _log.error(message)
            raise (NonRetryableError if _failure.describe(error).is_final else HookError)(message) from error

    async def _drop(self, entry: _Entry, task: Task | None, reason: str) -> None:
        """Closes an instance that may have changes."""
        self._report_unsaved(entry, reason, _log.error)
        await self._close(entry, task)

    async def _drop_for_reload(self, entry: _Entry, task: Task, reason: str) -> None:
        """Closes an instance whose key stays at this worker."""
        if entry.instance is not None:
            self._fences.note_closed(task.key, entry.instance.fence)
            await self._drop(entry, task, reason)

    def _report_unsaved(
        self, entry: _Entry, reason: str, log: Callable[[str], object], fails_stop: bool = True
    ) -> None:
        if entry.has_changes and self.has_save:
            self.unsaved += 1
            self.unsaved_in_stop += fails_stop and (self.is_stopping or self._is_drained)
            log(self._describe_unsaved(entry.instance.key, reason))
        entry.has_changes = False

    def _describe_unsaved(self, key: str, reason: str) -> str:
        return f"{self._title(key)} is dropped without being saved: {reason}"

    async def _close(self, entry: _Entry, task: Task | None) -> None:
        async def close() -> None:
            await entry.shared.shut(GRACE_SECONDS)
            instance, entry.instance, entry.needs_rescue = entry.instance, None, False
            state, entry.state, entry.latest_call = entry.state, None, None
            if instance is None:  # a release has given up the instance meanwhile
                return
            try:
                with self._time_hook("close", task), self._user_code(instance.key, task, is_hook=True):
                    await instance.close()
            except Exception as error:
                reason = _failure.reason_of(error)
                _log.error(f"close of {self._title(instance.key)} failed: {reason}\n{stack_of(error)}".rstrip())
            if state and (problem := state.discard_stray_change("a hook or a background task")):
                _log.error(problem)

        if entry.instance is not None:
            await finish(close())

    @contextlib.contextmanager
    def _method_code(self, entry: _Entry, task: Task) -> Iterator[None]:
        entry.has_changes, entry.needs_rescue, entry.latest_call = True, False, None
        try:
            with task.times.method, self._user_code(task.key, task, is_hook=False):
                yield
        finally:
            # A method that the stop has interrupted has done half of its work, and starts again on another worker.
            entry.needs_rescue = entry.instance is not None and not (self.is_stopping and task.is_cancelled)

    @contextlib.contextmanager
    def _user_code(
        self, key: str, task: Task | None, *, is_hook: bool, is_shared: bool = False, view: StateView | None = None
    ) -> Iterator[None]:
        """Opens the scope of a method or hook, and turns exceptions that would end the worker into ordinary errors."""
        try:
            with open_scope(self._class, key, task, is_hook=is_hook, is_shared=is_shared, view=view):
                yield
        except asyncio.CancelledError as error:
            current = asyncio.current_task()
            if current and current.cancelling():
                raise
            raise RuntimeError("an awaited task or future was cancelled; catch its asyncio.CancelledError") from error
        except (SystemExit, BaseExceptionGroup) as error:
            if isinstance(error, Exception):
                raise
            raise RuntimeError(f"the code has tried to end the process: {_failure.reason_of(error)}") from error

    async def _sweep(self, unused_seconds: float, task: Task | None = None) -> None:
        """Closes leftovers. A worker that was lost and has returned isn't told which keys have left it."""
        async with self._sweeping:
            limit = self._clock() - unused_seconds
            fences = {k: e.instance.fence for k, e in self._entries.items() if not e.is_in_use and e.last_used <= limit}
            for key in await self._ask_for_stale(fences):
                entry = self._entries.get(key)
                if entry and not entry.is_in_use and entry.instance.fence == fences[key]:
                    async with self._lock(key):
                        await self._drop(
                            entry, task, "its key has moved without a free run, or the cluster was restored"
                        )

    async def _ask_for_stale(self, fences: dict[str, int]) -> list[str]:
        try:
            return await self._find_stale(fences) if fences else []
        except ClusterError as error:
            _log.warning(f"can't check which keys of {self._class.name} have left this worker: {error}")
            return []

    def _find_recorded(self, instance: Any, task: Task) -> dict[str, Any] | None:
        """Returns the envelope of the result if `last_call` has the task's run."""
        with contextlib.suppress(TypeError, ValueError):
            if isinstance(last_call := json.loads(instance.last_call or "{}"), dict):
                return {"output": None} | last_call if last_call.pop("run_id", None) == task.run_id else None
        raise NonRetryableError(
            f"last_call of {self._title(instance.key)} is {instance.last_call!r:.100}: "
            "load must set it to the text that save has stored, or to None"
        )

    def _title(self, key: str) -> str:
        return f"{self._class.type.__name__} {key!r}"


async def _view_committed(state: KeyState, task: Task) -> StateView | None:
    """Returns the state for a shared method. Only the assignment or a node can say which commit has counted."""
    return state.view(task.stored_version or "") or state.view(*await task.load_state())


def _raise_if_cancelled(task: Task) -> None:
    # A task is marked as cancelled before it is interrupted, and a method can ignore the interruption.
    if task.is_cancelled:
        raise asyncio.CancelledError
