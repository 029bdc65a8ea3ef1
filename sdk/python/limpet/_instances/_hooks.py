"""Runs the user's code of an instance: its hooks and its methods.

The caller must hold the lock of the key, except for shared methods, reports of unsaved changes, and stalled instances.

    claim the resource --> open the folder and the ports --> __init__, load --> mark the folder --> admit connections
    cut the connections --> close --> close the ports, and wait for their processes --> release the folder and resource

The claim comes first, because the cluster can answer it by sending the key elsewhere, which must leave nothing behind.

The ports lie inside the folder, because their processes use its files. They admit connections only after the folder is
marked, because an unmarked folder is discarded with everything that a request has written. They outlive `close`, so
that `save` and `close` can still talk to the server. The connections don't, because `Server.wait_closed` in `close`
would wait for them.
"""

import asyncio
import contextlib
import contextvars
import inspect
import sys
from collections.abc import Awaitable, Callable
from typing import Any, NoReturn, TypeVar

from limpet._base import _log
from limpet._base._amounts import Amount, read_amount
from limpet._base._stack import keep_stack, stack_of
from limpet._child_keys import index_calls
from limpet._declare import SLOW_LOAD, Class, Method, ResourceOptions, check_instance_members
from limpet._errors import AppError, ClusterError, HookError, NonRetryableError
from limpet._instances import _failure
from limpet._instances._entries import Entry
from limpet._instances._fences import Fences
from limpet._instances._held_folder import HeldFolder
from limpet._instances._resource_pool import HeldAmount, ResourcePool
from limpet._instances._shared_calls import GRACE_SECONDS
from limpet._instances._step_refusals import raise_if_refused
from limpet._instances._steps import Steps, steps_of
from limpet._state._key_state import KeyState
from limpet._stateful import Stateful
from limpet._task import OpenPorts, ScopeBlock, Task
from limpet._threads import finish

T = TypeVar("T")

LOST_FOLDER = "another process has locked its folder while the companion restarted"

# The ends of a method after which its worker goes on. An awaited task can be cancelled without the attempt.
_FAILURES = Exception, asyncio.CancelledError, SystemExit, BaseExceptionGroup

# Calls a method of the given instance with the argument of the call.
Invoke = Callable[[object], Awaitable[Any]]


class UserCode(ScopeBlock):
    """Opens the scope of a method or hook, and turns exceptions that would end the worker into ordinary errors."""

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        super().__exit__(kind, error, traceback)
        if error is None or isinstance(error, Exception):
            return
        if isinstance(error, SystemExit | BaseExceptionGroup):
            raise RuntimeError(f"the code has tried to end the process: {_failure.reason_of(error)}") from error
        if isinstance(error, asyncio.CancelledError) and not ((task := asyncio.current_task()) and task.cancelling()):
            raise RuntimeError("an awaited task or future was cancelled; catch its asyncio.CancelledError") from error


class Hooks:
    """Loads, saves and closes the instances of one class, and counts the instances that lose their changes."""

    def __init__(self, cls: Class, fences: Fences, pool: ResourcePool, on_lost_folder: Callable[[str], object]) -> None:
        self._class = cls
        self._fences = fences
        self._pool = pool
        self._on_lost_folder = on_lost_folder
        self.is_stopping = False
        # An agent drains the worker before it passes a signal on. So such a drain counts as a part of the stop.
        self.is_drained = False
        self.unsaved = 0  # instances that were dropped with changes
        self.unsaved_in_stop = 0

    @property
    def has_save(self) -> bool:
        return self._class.type.save is not Stateful.save

    @property
    def can_rescue(self) -> bool:
        return self._class.is_fenced and self.has_save

    def title(self, key: str) -> str:
        return f"{self._class.type.__name__} {key!r}"

    async def load(self, entry: Entry, task: Task, state: KeyState | None) -> None:
        """Loads an instance. If the call ends meanwhile, the load goes on, so that the next call can succeed."""
        with task.times.load:
            fence = await self._fences.for_load(task)
            resource, folder = self._class.resource, None
            amount = await self._claim_resource(entry, task, fence, resource) if resource else None
            try:
                folder = await self._open_folder(task, fence) if self._class.folder else None
                ports = await self._open_ports(task, fence, folder) if self._class.ports else None
            except BaseException:
                await _release(None, folder, amount)
                raise
        self.is_drained = False  # if the drain goes on, the free run of this key says so

        async def create() -> None:
            instance = object.__new__(self._class.type)
            vars(instance).update(key=task.key, fence=fence, _limpet_task=task)
            if amount:
                instance._limpet_amount = amount.given
            if folder:
                instance._limpet_folder = folder.locked.path, folder.locked.is_new
            if ports:
                instance._limpet_ports = ports
            if state:
                instance._limpet_state, state.shared_calls = state, entry.shared.attempts
                state.ownership.begin_call()
            instance.__init__()
            entry.instance, entry.state, entry.folder, entry.ports, entry.calls = instance, state, folder, ports, 0
            entry.amount = amount
            check_instance_members(instance)  # before `load` takes memory that no limit counts
            await instance.load()
            check_instance_members(instance)

        async def load() -> None:
            try:
                with task.times.load:
                    await self.run_hook("load", create, task.key, task)
                    if state:
                        state.end_load()
                    if folder:
                        await self._confirm_folder(task, folder)
                    if ports:
                        await self.admit_connections(task.key, ports)
                entry.needs_rescue = task.times.has_loaded = True
                entry.shared.open(fence)
            except BaseException:
                if state:
                    state.ownership.abandon()
                await self.close(entry, task)
                raise
            finally:
                entry.loading = None

        entry.loading = loading = asyncio.create_task(load())
        try:
            await asyncio.wait([loading])
        except asyncio.CancelledError:
            limit = asyncio.get_running_loop().call_later(SLOW_LOAD.total_seconds(), loading.cancel)
            with contextlib.suppress(Exception, asyncio.CancelledError):  # run_hook has logged the error
                await finish(loading)
            limit.cancel()
            if not loading.cancelled() and (late_error := loading.exception()):
                _failure.drop_tracebacks(late_error)
            raise
        finally:
            if (folder or ports or amount) and entry.instance is None:  # if `__init__` has failed, `close` hasn't run
                await finish(_release(ports, folder, amount))
        loading.result()

    async def _claim_resource(self, entry: Entry, task: Task, fence: int, resource: ResourceOptions) -> HeldAmount:
        """Holds the key's amount. If the cluster takes the key from this worker instead, it ends the key's attempts."""
        amount = await self._compute_amount(task, resource)
        raise_if_cancelled(task)
        try:
            is_granted = await task.claim_resource(fence, amount.thousandths)
        except ClusterError as error:
            raise HookError(f"can't claim the resource {resource.name} of {self.title(task.key)}: {error}") from None
        if not is_granted:
            for other in [*entry.attempts, *(shared.task for shared in entry.shared.attempts)]:
                if other.method and self._fences.of_task(other) <= fence:
                    other.cancel("its key doesn't fit on this worker")
            self._fences.forget(task.key, fence)
            _end_stale(task)
        return await self._pool.hold(resource.name, amount, self.title(task.key))

    async def _compute_amount(self, task: Task, resource: ResourceOptions) -> Amount:
        if isinstance(function := resource.source, Amount):
            return function

        async def compute() -> Amount:
            result = function(task.key)
            return read_amount("its result", await result if inspect.isawaitable(result) else result)

        return await self.run_hook(f"the function of the resource {resource.name}", compute, task.key, task)

    async def _open_folder(self, task: Task, fence: int) -> HeldFolder:
        key = task.key  # the callback must not keep the task in memory
        try:
            locked = await task.open_folder(fence, lambda: self._on_lost_folder(key))
        except (OSError, NonRetryableError) as error:
            raise self._describe_folder_error(key, error) from None
        return HeldFolder(locked) if locked else _end_stale(task)

    async def _open_ports(self, task: Task, fence: int, folder: HeldFolder | None) -> OpenPorts:
        try:
            return await task.open_ports(fence, self._class.ports, folder.locked if folder else None)
        except OSError as error:
            raise HookError(f"can't open the ports of {self.title(task.key)}: {error}") from None

    async def admit_connections(self, key: str, ports: OpenPorts) -> None:
        try:
            await ports.mark_ready()
        except OSError as error:
            raise HookError(f"can't use the ports of {self.title(key)}: {error}") from None

    async def _confirm_folder(self, task: Task, folder: HeldFolder) -> None:
        """Ends a load by marking a new folder as complete."""
        if folder.locked.is_lost:
            raise HookError(f"{self.title(task.key)} is closed: {LOST_FOLDER}")
        try:
            if folder.locked.is_new and not await folder.locked.mark_loaded():
                _end_stale(task)
        except (OSError, NonRetryableError) as error:
            raise self._describe_folder_error(task.key, error) from None

    def _describe_folder_error(self, key: str, error: Exception) -> Exception:
        kind = NonRetryableError if isinstance(error, NonRetryableError) else HookError
        return kind(f"can't use the folder of {self.title(key)}: {error}")

    async def run_method(self, entry: Entry, task: Task, method: Method, invoke: Invoke) -> dict[str, Any]:
        """Runs a method that isn't shared, and returns the envelope of its result."""
        if task.has_children:
            await load_earlier_calls(task)
        entry.has_changes, entry.needs_rescue, entry.latest_call = True, False, None
        try:
            code = UserCode(self._class, task.key, task, is_hook=False, state=entry.state)
            code.scope.is_stopping = lambda: self.is_stopping
            return await run_with_steps(code, method, invoke, entry.instance, task.times.method)
        finally:
            # A method that the stop has interrupted has done half of its work, and starts again on another worker.
            was_interrupted = self.is_stopping and task.is_cancelled
            entry.needs_rescue = entry.instance is not None and not was_interrupted
            if entry.ports:
                entry.ports.note_call_end()

    async def save(self, entry: Entry, task: Task | None) -> None:
        instance = entry.instance
        instance._limpet_task = task or instance._limpet_task
        try:
            if (state := entry.state) and self.has_save:  # the hook must not get another key's change
                discard_stray_change(state)
                if state.has_replaced_objects:
                    await self.run_hook("rollback", instance.rollback, instance.key, task)
                    discard_stray_change(state, "rollback")
                    state.has_replaced_objects = False
            with self._time_hook("save", task):
                await self.run_hook("save", instance.save, instance.key, task)
        except BaseException:
            self._fences.note_closed(instance.key, instance.fence)
            raise
        entry.has_changes = False

    async def close(self, entry: Entry, task: Task | None) -> None:
        async def close() -> None:
            await entry.shared.shut(GRACE_SECONDS)
            if entry.ports and entry.ports.is_ready:
                await entry.ports.drain(0)
            instance, entry.instance, entry.needs_rescue = entry.instance, None, False
            state, entry.state, entry.latest_call = entry.state, None, None
            folder, ports, entry.folder, entry.ports = entry.folder, entry.ports, None, None
            amount, entry.amount = entry.amount, None
            if instance is None:  # a release has given up the instance meanwhile
                return
            if state:
                state.is_closed = True
            try:
                with self._time_hook("close", task), UserCode(self._class, instance.key, task, is_hook=True):
                    await instance.close()
            except Exception as error:
                reason = _failure.reason_of(error)
                _log.error(f"close of {self.title(instance.key)} failed: {reason}\n{stack_of(error)}".rstrip())
                _failure.drop_tracebacks(error)
            finally:
                await _release(ports, folder, amount)
            discard_stray_change(state)

        if entry.instance is not None:
            if entry.amount and (cause := sys.exception()):  # its frames would keep the model that `close` must free
                keep_stack(cause)
                _failure.drop_tracebacks(cause)
            await finish(close())

    async def drop(self, entry: Entry, task: Task | None, reason: str) -> None:
        """Closes an instance that may have changes."""
        self.report_unsaved(entry, reason, _log.error)
        await self.close(entry, task)

    async def drop_for_reload(self, entry: Entry, task: Task, reason: str) -> None:
        """Closes an instance whose key stays at this worker."""
        if entry.instance is not None:
            self._fences.note_closed(task.key, entry.instance.fence)
            await self.drop(entry, task, reason)

    def report_unsaved(self, entry: Entry, reason: str, log: Callable[[str], object], fails_stop: bool = True) -> None:
        if entry.has_changes and self.has_save:
            self.unsaved += 1
            is_part_of_stop = self.is_stopping or self.is_drained
            self.unsaved_in_stop += fails_stop and is_part_of_stop
            log(self.describe_unsaved(entry.instance.key, reason))
        entry.has_changes = False

    def describe_unsaved(self, key: str, reason: str) -> str:
        return f"{self.title(key)} is dropped without being saved: {reason}"

    async def run_hook(self, name: str, hook: Callable[[], Awaitable[T]], key: str, task: Task | None) -> T:
        try:
            with UserCode(self._class, key, task, is_hook=True):
                return await hook()
        except Exception as error:
            message = f"{name} of {self.title(key)} failed: {_failure.reason_of(error)}"
            if isinstance(error, AppError):
                if name == "save":  # a free run has no caller who would see it
                    _log.error(message)
                raise
            _log.error(message)
            raise (NonRetryableError if _failure.describe(error).is_final else HookError)(message) from error

    def _time_hook(self, name: str, task: Task | None) -> contextlib.AbstractContextManager[None]:
        """Counts `save` or `close` in the times of a task, if the class defines this hook."""
        is_defined = getattr(self._class.type, name) is not getattr(Stateful, name)
        return task.times.save if task and is_defined else contextlib.nullcontext()


async def _release(ports: OpenPorts | None, folder: HeldFolder | None, amount: HeldAmount | None) -> None:
    try:
        if ports:
            await ports.close()
    finally:
        if folder:
            folder.release()
        if amount:
            amount.release()


async def run_with_steps(
    code: UserCode, method: Method, invoke: Invoke, instance: Any, stopwatch: contextlib.AbstractContextManager[object]
) -> dict[str, Any]:
    """Runs a method, and ends its steps and its calls of other keys. Returns the envelope of the result."""
    scope, task = code.scope, code.scope.task
    assert task
    steps: Steps | None = None
    try:
        with stopwatch, code:
            if scope.state:
                scope.state.method_context = contextvars.copy_context()
            try:
                if task.has_steps or task.has_children:
                    steps = steps_of(scope)
                    if task.has_steps and not scope.is_shared:
                        await steps.load()
                        raise_if_cancelled(task)
                output = method.encode_result(await invoke(instance))
                if scope.steps and task.is_cancelled:  # the method has swallowed the cancellation
                    await steps_of(scope).end_with_failure(scope, asyncio.CancelledError())
                elif scope.steps:
                    await steps_of(scope).end_with_result(scope)
                    raise_if_refused(scope)
                if task.is_cancelled:
                    scope.has_failed = True
                elif scope.before_commit:
                    await scope.before_commit()
            except _FAILURES as error:
                if scope.steps:
                    refusal = scope.refusal  # a later one can be a mere result of the failure
                    await steps_of(scope).end_with_failure(scope, error)
                    if not task.is_cancelled and refusal:
                        raise refusal from None
                raise
            finally:
                if scope.state:
                    scope.state.method_context = None
                steps = steps_of(scope) if scope.steps else None
    except _FAILURES:
        if steps:
            steps.explain_failure()
            await steps.wait_for_writes()
        raise
    if steps:
        await steps.wait_for_writes()
        await steps.report_unused()
        raise_if_cancelled(task)  # the method may have swallowed the cancellation of a step
    return output


async def load_earlier_calls(task: Task) -> None:
    """Runs before the method, so that its calls needn't wait for the keys, and keep their order."""
    children = await task.load_child_keys()
    task.earlier_calls = index_calls(children)
    task.earlier_children = {(child.workflow.lower(), child.key): child for child in children}
    raise_if_cancelled(task)


def _end_stale(task: Task) -> NoReturn:
    task.cancel("its key has moved, was deleted, or must leave a full disk")
    raise asyncio.CancelledError


def discard_stray_change(state: KeyState | None, culprit: str = "a hook or a background task") -> None:
    if state and (problem := state.discard_stray_change(culprit)):
        _log.error(problem)


def raise_if_cancelled(task: Task) -> None:
    # A task is marked as cancelled before it is interrupted, and a method can ignore the interruption.
    if task.is_cancelled:
        raise asyncio.CancelledError
