"""Lets the attempts of shared methods run beside the other work of one key.

They don't take the key's lock. Instead, they pass a gate, which is open while the key has a completely loaded instance:

    waiting --the gate is open for the attempt's fence--> running --the method returns--> gone

A waiting attempt loads the instance itself, but only if no task holds or awaits the lock. So it never queues behind a
long method, and it delays other calls only by a load that they need too.

Before `close`, and before the `save` of a free run, the holder of the lock shuts the gate and waits for the running
attempts. After a grace period, it interrupts them. So a stream of shared calls can't keep an instance alive.

A free run means that the cluster has taken back all shared attempts of its fence. They are interrupted at once, also
the waiting ones, which would otherwise load a key that has left this worker.

A method that goes on after an interruption or a cancellation is abandoned: its attempt ends without it.
"""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import dataclass
from typing import Any, TypeVar

from limpet._base import _log
from limpet._task import Task

T = TypeVar("T")

GRACE_SECONDS = 5
_ABANDON_SECONDS = 2

# The abandoned methods that are still running. An event loop has only weak references to its tasks.
abandoned: set[asyncio.Task[Any]] = set()


async def run_or_abandon(work: Coroutine[Any, Any, T], title: str) -> T:
    """Awaits a method, and passes cancellations on to it. After the first one, it waits only for a limited time."""
    method = asyncio.create_task(work)
    loop, deadline = asyncio.get_running_loop(), None
    while not method.done() and (deadline is None or loop.time() < deadline):
        try:
            await asyncio.wait([method], timeout=deadline and deadline - loop.time())
        except asyncio.CancelledError:
            method.cancel()
            deadline = deadline or loop.time() + _ABANDON_SECONDS
    if deadline is None:
        return method.result()
    if not method.done():
        abandoned.add(method)
        _log.error(
            f"the shared method {title} is abandoned, because it is still running {_ABANDON_SECONDS} s after its "
            "interruption; let it end when it is cancelled"
        )
    method.add_done_callback(_forget)
    raise asyncio.CancelledError


def _forget(method: asyncio.Task[Any]) -> None:
    abandoned.discard(method)
    if not method.cancelled():
        method.exception()  # otherwise, asyncio logs it


@dataclass(eq=False)
class SharedAttempt:
    task: Task
    runner: asyncio.Task[Any]
    is_running: bool = False
    is_interrupted: bool = False

    def interrupt(self) -> None:
        if not self.is_interrupted:
            self.is_interrupted = True
            self.runner.cancel()


class SharedCalls:
    """The gate of one key, and its unfinished shared attempts."""

    def __init__(self) -> None:
        self.attempts: set[SharedAttempt] = set()
        self._fence: int | None = None  # set while the gate is open
        self._changed = asyncio.Event()

    @contextlib.contextmanager
    def track(self, task: Task, title: str) -> Iterator[SharedAttempt]:
        """Registers the current asyncio task as an attempt, and turns its interruption into an ordinary error."""
        runner = asyncio.current_task()
        assert runner
        self.attempts.add(attempt := SharedAttempt(task, runner))
        try:
            yield attempt
        except asyncio.CancelledError:
            if not attempt.is_interrupted or runner.uncancel():
                raise
        finally:
            self.attempts.discard(attempt)
            self.notify()
        if attempt.is_interrupted:
            raise RuntimeError(f"the shared method {title} was interrupted, because its instance had to be closed")

    def admit(self, attempt: SharedAttempt, fence: int) -> bool:
        """Lets an attempt pass if the gate is open for its fence."""
        attempt.is_running = self._fence == fence
        return attempt.is_running

    def open(self, fence: int) -> None:
        self._fence = fence
        self.notify()

    async def shut(self, grace_seconds: float) -> None:
        """Shuts the gate, and returns when no attempt runs. After the grace period, it interrupts the attempts."""
        self._fence = None
        if self.attempts:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(grace_seconds):
                    await self._wait_for_running()
            self.interrupt(lambda attempt: attempt.is_running)
            await self._wait_for_running()

    def interrupt(self, matches: Callable[[SharedAttempt], bool]) -> None:
        for attempt in filter(matches, self.attempts):
            attempt.interrupt()

    def notify(self) -> None:
        """Wakes the tasks in `wait_for_change`. The key's lock calls it after each release."""
        self._changed.set()

    async def wait_for_change(self) -> None:
        self._changed.clear()
        await self._changed.wait()

    async def _wait_for_running(self) -> None:
        while any(attempt.is_running for attempt in self.attempts):
            await self.wait_for_change()
