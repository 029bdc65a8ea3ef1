"""The pauses between the attempts of calls, on the clock of a `FakeCluster`.

A test can await a call without `advance`, so a pause moves the clock itself, without real waiting. The clock stops at
each moment at which something is due, and lets the work of that moment run.

A timer that a pause has started doesn't move the clock with its own pauses. Otherwise, two failing timers could start
each other for ever. Its pause ends when something else moves the clock. The pauses of the calls that it makes take no
time, because `advance` waits for them.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from limpet._instances._step_order import is_loop_idle
from limpet.testing._fake_store import FakeStore

# The work of one moment gets this many iterations of the loop. It may never end, because it can wait for the test.
_MOMENT_ITERATIONS = 200


class _Pause(NamedTuple):
    end: datetime
    moves_clock: bool
    waiter: asyncio.Future[None]


class FakePauses:
    def __init__(self, store: FakeStore, start_due_work: Callable[[], Awaitable[None]]) -> None:
        self._store = store
        self._start_due_work = start_due_work
        self._pauses: dict[asyncio.Task[Any] | None, _Pause] = {}
        self._mover: asyncio.Task[None] | None = None
        self._observers: set[asyncio.Future[None]] = set()

    async def pause(self, duration: timedelta, *, moves_clock: bool) -> None:
        task, pause = asyncio.current_task(), _Pause(self._store.now + duration, moves_clock, asyncio.Future())
        self._pauses[task] = pause
        while self._observers:
            self._observers.pop().set_result(None)
        if moves_clock and not self._mover:
            self._mover = asyncio.create_task(self._move_until_pauses_end())
        try:
            await pause.waiter
        finally:
            self._pauses.pop(task, None)

    def needs_advance(self, call: asyncio.Task[Any]) -> bool:
        """Reports whether a call is in a pause that doesn't end by itself."""
        return call in self._pauses and not self._pauses[call].moves_clock

    async def wait_for_change(self, calls: Iterable[asyncio.Task[Any]]) -> None:
        """Returns when one of the calls has ended, or any call has begun a pause."""
        self._observers.add(observer := asyncio.Future[None]())
        try:
            await asyncio.wait([observer, *calls], return_when=asyncio.FIRST_COMPLETED)
        finally:
            self._observers.discard(observer)

    def move_clock(self, limits: Iterable[datetime]) -> None:
        """Moves the clock to the next due timer or end of a pause, but not beyond any of the limits."""
        store = self._store
        dues = (timer.due for _, timer in store.waiting_timers() if timer.due > store.now)
        store.move_clock(min([*limits, *dues, *(pause.end for pause in self._pauses.values())]))
        for task, pause in list(self._pauses.items()):
            if pause.end <= store.now:
                del self._pauses[task]
                if not pause.waiter.done():
                    pause.waiter.set_result(None)

    async def _move_until_pauses_end(self) -> None:
        try:
            while True:
                for _ in range(_MOMENT_ITERATIONS):
                    await asyncio.sleep(0)
                    if is_loop_idle(asyncio.get_running_loop()):
                        break
                if not any(pause.moves_clock for pause in self._pauses.values()):
                    return
                self.move_clock([])
                await self._start_due_work()
        finally:
            self._mover = None
