"""The instances of one class in the memory of a worker.

The cluster sends one task of a key at a time, but a cancelled task can still be running. So each key has a lock, and
every method and hook runs under it:

    no instance --call: load--> loaded --free run: save, close--> no instance

An instance is closed without `save` if the store may be newer (another fence, or a key that has left), or if its memory
may contain a part of a call with `save=True`.

A task that holds the lock of its key can take `_sweeping`. A sweep takes only the locks of unused keys, so it never
waits for such a task.
"""

import asyncio
import contextlib
import json
import logging
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from hatchet_sdk import NonRetryableError

from limpet._declare import Class, Method
from limpet._errors import ClusterError, HookError
from limpet._task import Task
from limpet._threads import finish

# A child of the SDK's logger, so that it has the same format and destination.
logger = logging.getLogger("hatchet.limpet")

FREE_RETRIES = 3
_DEFAULT_IDLE_SECONDS = 15 * 60

# Accepts fences by key, and returns the keys that are no longer bound to this worker with this fence.
FindStale = Callable[[dict[str, int]], Awaitable[list[str]]]


@dataclass
class _Entry:
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    users: int = 0  # tasks that hold the lock or wait for it
    instance: Any = None
    last_used: float = 0


# The list is emptied when the lock is released, because background tasks of a method inherit the variable.
_held_key: ContextVar[list[tuple[Class, str]] | None] = ContextVar("limpet_held_key", default=None)


def holds_key(cls: Class, key: str) -> bool:
    """Reports whether the current code runs in a method or hook of this key."""
    return (cls, key) in (_held_key.get() or [])


class Instances:
    def __init__(self, cls: Class, find_stale: FindStale, clock: Callable[[], float] = time.monotonic) -> None:
        self._class = cls
        self._find_stale = find_stale
        self._clock = clock
        self._entries: dict[str, _Entry] = {}
        self._sweeping = asyncio.Lock()

    def loaded(self) -> dict[str, Any]:
        """Returns the instances by key."""
        return {key: entry.instance for key, entry in self._entries.items() if entry.instance is not None}

    async def call(self, method: Method, run_input: dict[str, Any], task: Task) -> Any:
        """Executes one attempt of a call, and returns the result as JSON values."""
        invoke = method.decode_argument(run_input)
        async with self._lock(task.key) as entry:
            _raise_if_cancelled(task)
            if entry.instance is not None and entry.instance.fence > task.fence:
                raise RuntimeError(
                    f"{self._title(task.key)} has the fence {entry.instance.fence}, "
                    f"so this attempt with the fence {task.fence} is outdated"
                )
            if entry.instance is not None and entry.instance.fence < task.fence:
                await self._close(entry, task)
            if entry.instance is None:
                await self._load(entry, task)
            instance = entry.instance
            instance._limpet_task = task
            if not method.options.save:
                with _unexpected_cancellation_as_error():
                    return method.encode_result(await invoke(instance))

            try:
                last_call = self._read_last_call(instance)
                if last_call.get("run_id") == task.run_id:
                    return last_call.get("output")
                with _unexpected_cancellation_as_error():
                    output = method.encode_result(await invoke(instance))
                _raise_if_cancelled(task)
                instance.last_call = json.dumps({"run_id": task.run_id, "output": output})
                await self._run_hook("save", instance.save, task)
            except BaseException:
                await self._close(entry, task)
                raise
            return output

    async def free(self, task: Task) -> None:
        """Executes one attempt of a free run. After a failed `save`, it keeps the instance if an attempt follows."""
        async with self._lock(task.key) as entry:
            instance = entry.instance
            if instance is None or instance.fence > task.fence:  # a late free run must not drop newer state
                return
            try:
                if instance.fence == task.fence:
                    instance._limpet_task = task
                    await self._run_hook("save", instance.save, task)
            except BaseException as error:
                if task.is_last_attempt or isinstance(error, NonRetryableError):
                    logger.error("%s leaves this worker without being saved", self._title(task.key))
                    await self._close(entry, task)
                raise
            await self._close(entry, task)

    async def sweep_idle(self) -> None:
        """Closes the instances that are unused for longer than `idle`, if their keys have left this worker."""
        await self._sweep(self._class.idle.total_seconds() if self._class.idle else _DEFAULT_IDLE_SECONDS)

    async def close_all(self) -> None:
        """Closes all instances without `save`."""
        for key in list(self._entries):
            async with self._lock(key) as entry:
                await self._close(entry)

    @contextlib.asynccontextmanager
    async def _lock(self, key: str) -> AsyncIterator[_Entry]:
        entry = self._entries.setdefault(key, _Entry())
        entry.users += 1
        held = [(self._class, key)]
        token = _held_key.set(held)
        try:
            async with entry.lock:
                yield entry
        finally:
            held.clear()
            _held_key.reset(token)
            entry.users -= 1
            entry.last_used = self._clock()
            if entry.users == 0 and entry.instance is None:
                del self._entries[key]

    async def _load(self, entry: _Entry, task: Task) -> None:
        if self._class.max_keys is not None and len(self._entries) > self._class.max_keys:
            await self._sweep(0, task)

        async def create() -> None:
            instance = object.__new__(self._class.type)
            vars(instance).update(key=task.key, fence=task.fence, _limpet_task=task)
            instance.__init__()
            entry.instance = instance
            await instance.load()

        try:
            await self._run_hook("load", create, task)
        except BaseException:
            await self._close(entry, task)
            raise

    async def _run_hook(self, name: str, hook: Callable[[], Awaitable[None]], task: Task) -> None:
        try:
            with task.hook_scope(), _unexpected_cancellation_as_error():
                await hook()
        except Exception as error:
            message = f"{name} of {self._title(task.key)} failed: {type(error).__name__}: {error}"
            logger.error("%s", message)
            raise (NonRetryableError if isinstance(error, NonRetryableError) else HookError)(message) from error

    async def _close(self, entry: _Entry, task: Task | None = None) -> None:
        instance, entry.instance = entry.instance, None
        if instance is None:
            return

        async def close() -> None:
            try:
                with task.hook_scope() if task else contextlib.nullcontext(), _unexpected_cancellation_as_error():
                    await instance.close()
            except Exception:
                logger.exception("close of %s failed", self._title(instance.key))

        await finish(close())

    async def _sweep(self, unused_seconds: float, task: Task | None = None) -> None:
        """Closes leftovers. A worker that was lost and has returned isn't told which keys have left it."""
        async with self._sweeping:
            limit = self._clock() - unused_seconds
            fences = {k: e.instance.fence for k, e in self._entries.items() if e.users == 0 and e.last_used <= limit}
            try:
                stale = await self._find_stale(fences) if fences else []
            except ClusterError as error:
                logger.warning("can't check which keys of %s have left this worker: %s", self._class.name, error)
                return
            for key in stale:
                entry = self._entries.get(key)
                if entry and entry.users == 0 and entry.instance.fence == fences[key]:
                    async with self._lock(key):
                        await self._close(entry, task)

    def _read_last_call(self, instance: Any) -> dict[str, Any]:
        with contextlib.suppress(TypeError, ValueError):
            if isinstance(last_call := json.loads(instance.last_call or "{}"), dict):
                return last_call
        raise NonRetryableError(
            f"last_call of {self._title(instance.key)} is {instance.last_call!r:.100}: "
            "load must set it to the text that save has stored, or to None"
        )

    def _title(self, key: str) -> str:
        return f"{self._class.type.__name__} {key!r}"


@contextlib.contextmanager
def _unexpected_cancellation_as_error() -> Iterator[None]:
    """Replaces a `CancelledError` with an ordinary error, unless the current task is being cancelled.

    User code raises it by awaiting a cancelled background task. The SDK would report neither a result nor a failure,
    so the key would be blocked until the timeout.
    """
    try:
        yield
    except asyncio.CancelledError as error:
        current = asyncio.current_task()
        if current and current.cancelling():
            raise
        raise RuntimeError("an awaited task or future was cancelled; catch its asyncio.CancelledError") from error


def _raise_if_cancelled(task: Task) -> None:
    # The SDK marks a task as cancelled one second before it interrupts the task.
    if task.is_cancelled:
        raise asyncio.CancelledError
