"""Searches the states of the running calls on behalf of calls that wait to commit, in slices between other work.

A waiting call needs one visit of each running call, at any time after it has recorded its objects. A call that ends
before its visit records its own objects. All waiting calls share the visits.
"""

import asyncio
import time
import weakref
from collections import OrderedDict
from typing import Protocol

_SLICE_SECONDS = 0.002  # a slice ends after the state that exceeds this time


class RunningState(Protocol):
    def find_conflicts(self) -> None: ...


running: dict[int, weakref.ref[RunningState]] = {}  # by ID


class _Search:
    """The search of one event loop. It runs in callbacks, which no task factory or cancellation can affect."""

    def __init__(self) -> None:
        self._queue: OrderedDict[int | asyncio.Future[None], None] = OrderedDict()  # a future follows its visits
        self._joined: asyncio.Future[None] | None = None  # for the calls that have joined since the latest slice
        self._is_scheduled = False
        self._seconds = 0.0  # of work since the latest pause

    def join(self, loop: asyncio.AbstractEventLoop) -> asyncio.Future[None]:
        self._joined = self._joined or loop.create_future()
        if not self._is_scheduled:
            self._is_scheduled = True
            loop.call_soon(self._run_slice, loop)
        return self._joined

    def _run_slice(self, loop: asyncio.AbstractEventLoop) -> None:
        start = time.perf_counter() - self._seconds
        if self._joined:
            self._queue.update(dict.fromkeys([*running, self._joined]))
            self._joined = None
        try:
            while self._queue and time.perf_counter() - start < _SLICE_SECONDS:
                item = self._queue.popitem(last=False)[0]
                if isinstance(item, asyncio.Future):
                    item.set_result(None)
                elif (reference := running.get(item)) and (state := reference()):
                    state.find_conflicts()
        finally:
            self._seconds = time.perf_counter() - start
            self._is_scheduled = bool(self._queue)
            if self._queue:  # a pause as long as the slice leaves half of the time to other calls
                loop.call_later(self._seconds, self._run_slice, loop)
                self._seconds = 0


_searches: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _Search] = weakref.WeakKeyDictionary()


async def search_running_calls() -> None:
    """Returns when each call that is running now has been visited, or has ended."""
    loop = asyncio.get_running_loop()
    await asyncio.shield(_searches.setdefault(loop, _Search()).join(loop))
