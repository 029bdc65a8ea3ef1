"""The thread that has all connections of this process."""

import asyncio
import concurrent.futures
import contextlib
import contextvars
import os
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

T = TypeVar("T")

_lock = threading.Lock()
_loop: asyncio.AbstractEventLoop | None = None
_tasks: set[asyncio.Task[Any]] = set()  # asyncio keeps only weak references

# A forked process must not clean up the connections of its parent, because both share the sockets and the selector.
inherited: list[object] = []


def _forget_parent() -> None:
    global _lock, _loop
    inherited.append(_loop)
    _lock, _loop = threading.Lock(), None


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_parent)


def wire_loop() -> asyncio.AbstractEventLoop:
    """Returns the loop of the thread, and starts the thread on first use."""
    global _loop
    with _lock:
        if _loop is None:
            _loop = asyncio.SelectorEventLoop()
            thread = threading.Thread(target=_loop.run_forever, name="limpet", daemon=True)
            contextvars.Context().run(thread.start)
        return _loop


def is_in_loop(loop: asyncio.AbstractEventLoop) -> bool:
    """With gevent, threads are greenlets, and all of them see the running loop of one. Only their IDs differ."""
    own_id = threading.get_ident()
    return loop is asyncio._get_running_loop() and getattr(loop, "_thread_id", own_id) == own_id


def submit(work: Coroutine[Any, Any, T]) -> concurrent.futures.Future[T]:
    """Starts work in the thread, in the order of the calls. The work doesn't get the caller's context variables."""
    return contextvars.Context().run(asyncio.run_coroutine_threadsafe, work, wire_loop())


async def on_wire(work: Coroutine[Any, Any, T]) -> T:
    """Awaits work in the thread, from any loop. A cancellation reaches the work."""
    return await asyncio.wrap_future(submit(work))


def spawn(work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Starts a task in the running loop, and keeps it alive until it ends."""
    task = asyncio.get_running_loop().create_task(work, context=contextvars.Context())
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)
    return task


async def in_thread(function: Callable[[], T]) -> T:
    """Unlike `asyncio.to_thread`, it still works after the program's main thread has returned."""
    outcome: concurrent.futures.Future[T] = concurrent.futures.Future()
    outcome.set_running_or_notify_cancel()

    def run() -> None:
        try:
            outcome.set_result(function())
        except Exception as error:
            outcome.set_exception(error)

    try:
        threading.Thread(target=run, daemon=True).start()
    except RuntimeError:  # Python is exiting
        run()
    return await asyncio.wrap_future(outcome)


class Mailbox:
    """Calls functions in the loop of another thread, in order, and wakes that loop only once for many calls."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._letters: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self._is_announced = False

    def post(self, function: Callable[..., object], *args: Any) -> None:
        self._letters.append((function, args))
        if not self._is_announced:
            self._announce()

    def _announce(self) -> None:
        self._is_announced = True
        with contextlib.suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._deliver, context=contextvars.Context())

    def _deliver(self) -> None:
        self._is_announced = False
        for _ in range(len(self._letters)):
            function, args = self._letters.popleft()
            try:
                function(*args)
            except Exception as error:
                self._loop.call_exception_handler({"message": f"{function!r} has failed", "exception": error})
