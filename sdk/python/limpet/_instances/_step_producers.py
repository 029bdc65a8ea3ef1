"""The asyncio tasks in which the yielding steps of an attempt run.

Leaving a loop doesn't stop its step, and Python's `break` can't wait. So later code waits in its place: the next use
of the step's name, each other step or call once the loop is known to be left, and the end of the method or outer
function.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from limpet._task import Scope

# The tasks of the yielding steps whose functions have led to the current code, also through the handle of their method.
enclosing_producers: ContextVar[tuple[object, ...]] = ContextVar("limpet_producers", default=())


@dataclass(eq=False)
class Producer:
    """Takes one yielding step for `parent`, which is a method or an outer function."""

    parent: Scope
    name: str
    task: asyncio.Task[Any]
    consumer: asyncio.Task[Any] | None = None  # the task that has last asked for an item
    known_cancellations: int = 0  # of the consumer, when it last asked for an item
    is_left: bool = False  # true once the iterator is closed or dropped
    call_line: asyncio.Lock = field(default_factory=asyncio.Lock)  # keeps the order of the calls that wait for it

    def is_cancelling(self) -> bool:
        """Reports whether the step or its consumer is being cancelled. The consumer passes that on only later."""
        consumer = None if self.is_left or self.consumer is asyncio.current_task() else self.consumer
        return bool(self.task.cancelling() or (consumer and consumer.cancelling() > self.known_cancellations))

    def cancel(self) -> None:
        if not self.task.cancelling():
            self.task.cancel()


class Producers:
    def __init__(self) -> None:
        self._open: dict[Producer, None] = {}  # until the loop has seen the end, or other code has waited for it
        self._awaited_by_calls: list[Producer] = []  # has one entry for each call that waits

    def start(self, parent: Scope, name: str, take: Callable[[Callable[[], object]], Awaitable[object]]) -> Producer:
        """`take` gets the function `Producer.is_cancelling`."""

        async def produce() -> None:
            enclosing_producers.set((*enclosing_producers.get(), asyncio.current_task()))
            await take(producer.is_cancelling)

        def end(task: asyncio.Task[None]) -> None:
            if task.cancelled() or not task.exception():
                self.forget(producer)

        producer = Producer(parent, name, asyncio.create_task(produce()))
        self._open[producer] = None
        producer.task.add_done_callback(end)
        return producer

    def forget(self, producer: Producer) -> None:
        self._open.pop(producer, None)

    def leave(self, producer: Producer) -> None:
        producer.is_left = True

    async def wait_before(self, parent: Scope, name: str) -> None:
        """Waits for the yielding steps that precede a new step. A function never waits for its own step."""
        running = [one for one in self._open if one.parent is parent and not one.task.done()]
        if any(one.task in enclosing_producers.get() for one in running):
            return

        def precedes(one: Producer) -> bool:
            is_parallel = one.consumer and not one.consumer.done() and one.consumer is not asyncio.current_task()
            return one.is_left or (one.name == name and not is_parallel)

        if awaited := [one.task for one in running if precedes(one)]:
            await asyncio.wait(awaited)

    def find_before_call(self, parent: Scope) -> list[Producer]:
        """Returns the steps that a call must wait for. An ended step counts while earlier calls still wait for it."""
        candidates = [one for one in list(self._open) if not one.task.done()] + self._awaited_by_calls
        own = [one for one in dict.fromkeys(candidates) if one.parent is parent]
        return [] if any(one.task in enclosing_producers.get() for one in own) else [one for one in own if one.is_left]

    async def wait_in_line(self, producers: list[Producer]) -> None:
        for producer in producers:
            self._awaited_by_calls.append(producer)
            try:
                async with producer.call_line:
                    if not producer.task.done():
                        await asyncio.wait([producer.task])
            finally:
                self._awaited_by_calls.remove(producer)

    async def finish(self, parent: Scope) -> BaseException | None:
        """Waits for the steps of a method or function that has ended, and returns the first error that no loop has got.

        After a cancellation, call `cancel`.
        """
        lost_error = None
        while producers := [one for one in self._open if one.parent is parent]:
            await asyncio.wait([one.task for one in producers])
            for producer in producers:
                if producer in self._open and not (producer.task.cancelled() or producer.task.cancelling()):
                    lost_error = lost_error or producer.task.exception()
                self.forget(producer)
        return lost_error

    def cancel(self, parent: Scope) -> None:
        for producer in self._open:
            if producer.parent is parent:
                producer.cancel()
