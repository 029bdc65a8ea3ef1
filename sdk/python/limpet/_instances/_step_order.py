"""Hands the outcomes and errors of an attempt's steps to the method in the order in which their functions have ended.

Without it, a later attempt would get stored outcomes in the order of its requests. Another step would win a race, and
parallel branches would reach a repeated name in another order.

Each outcome has a number. Among the requested steps that have one, the lowest goes first. Then a *turn* passes, in
which `gather`, `wait`, `wait_for` or a `TaskGroup` pass the outcome on, and the method can request or cancel steps.
Each of these layers needs up to two iterations of the event loop, so one iteration would be too short. A turn ends when
the loop has nothing else to do, or else after a fixed number of iterations.

A step never waits for a running function, or for a stored step that nobody has requested. If such a stored step has a
lower number, it only waits for one turn, because a parallel task may be about to request that step.
"""

import asyncio
import heapq
from collections.abc import Iterable
from dataclasses import dataclass, field

# The longest turn. Other keys can keep the loop busy, so each further iteration slows down parallel steps.
_TURN_ITERATIONS = 16


def is_loop_idle(loop: asyncio.AbstractEventLoop) -> bool:
    """Reports whether no other callback is ready. It is always False for uvloop, which hides its queue."""
    return not getattr(loop, "_ready", True)


@dataclass(order=True)
class Place:
    """The place of a requested step in the line. `waiter` is set while only the order holds the step back."""

    number: float
    waiter: asyncio.Future[None] | None = field(default=None, compare=False)
    has_left: bool = field(default=False, compare=False)


class StepOrder:
    def __init__(self) -> None:
        self.highest = 0  # the latest number, including the stored ones
        self._line: list[Place] = []  # a heap, whose first place has never left
        self._stored: list[float] = []  # a heap of the stored numbers; its first one hasn't been handed over
        self._last_stored = 0.0
        self._handed: set[float] = set()  # the numbers that are still in `_stored`, although they were handed over
        self._iterations_left = 0  # of the current turn
        self._turn_loop: asyncio.AbstractEventLoop | None = None
        self._loading = 0

    def add_stored(self, numbers: Iterable[float], highest: int) -> None:
        self._stored = sorted(set(numbers))
        self._last_stored = max(self._stored, default=0)
        self.highest = max(self.highest, highest)

    def next_number(self) -> int:
        self.highest += 1
        return self.highest

    def begin_load(self) -> None:
        """Holds all steps back until `end_load`, because a requested step doesn't know its number yet."""
        self._loading += 1

    def end_load(self) -> None:
        self._loading -= 1
        self._resume()

    def line_up(self, number: float) -> Place:
        """The caller must `leave` the place, also after an error."""
        heapq.heappush(self._line, place := Place(number))
        return place

    async def wait(self, place: Place) -> None:
        """Returns when the step may return to the method."""
        if self._iterations_left and self._turn_loop and self._turn_loop.is_closed():
            self._iterations_left = 0  # a thread has taken a step with `asyncio.run`
        is_first = self._line[0] is place
        could_be_overtaken = bool(self._stored) and self._stored[0] < place.number
        if is_first and not (could_be_overtaken or self._iterations_left or self._loading):
            return
        loop = asyncio.get_running_loop()
        place.waiter = loop.create_future()
        if is_first and (could_be_overtaken or not self._iterations_left):
            self._begin_turn(loop)
        await place.waiter

    def note_handed(self, place: Place, *, needs_turn: bool) -> None:
        """Notes that a step returns now. It needs no turn if no task stands between the step and the method."""
        if self._stored and place.number <= self._last_stored:
            self._handed.add(place.number)
            while self._stored and self._stored[0] in self._handed:
                self._handed.remove(heapq.heappop(self._stored))
        if needs_turn:
            self._begin_turn(asyncio.get_running_loop())

    def leave(self, place: Place) -> None:
        place.has_left = True
        while self._line and self._line[0].has_left:
            heapq.heappop(self._line)
        self._resume()

    def _resume(self) -> None:
        waiter = self._line[0].waiter if self._line else None
        if waiter and not self._iterations_left and not waiter.get_loop().is_closed():
            self._begin_turn(waiter.get_loop())

    def _begin_turn(self, loop: asyncio.AbstractEventLoop) -> None:
        if not self._iterations_left:
            self._turn_loop = loop
            loop.call_soon(self._count_iteration, loop)
        self._iterations_left = _TURN_ITERATIONS

    def _count_iteration(self, loop: asyncio.AbstractEventLoop) -> None:
        self._iterations_left = 0 if is_loop_idle(loop) else self._iterations_left - 1
        if self._iterations_left:
            loop.call_soon(self._count_iteration, loop)
        elif self._line and not self._loading and (waiter := self._line[0].waiter) and not waiter.done():
            waiter.set_result(None)
