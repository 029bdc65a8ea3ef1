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

from limpet._base._step_name import quote_name
from limpet._instances._failure import reason_of
from limpet._task import Scope, Task

# The tasks of the yielding steps whose functions have led to the current code, also through the handle of their method.
enclosing_producers: ContextVar[tuple[object, ...]] = ContextVar("limpet_producers", default=())


@dataclass(eq=False)
class Producer:
    """Takes one yielding step for `parent`, which is a method or an outer function."""

    parent: Scope
    name: str
    task: asyncio.Task[Any]
    consumer: asyncio.Task[Any] | None = None  # the task that has last asked for an item
    is_left: bool = False  # true once the iterator is closed or dropped
    call_line: asyncio.Lock = field(default_factory=asyncio.Lock)  # keeps the order of the calls that wait for it

    def cancel(self) -> None:
        if not self.task.cancelling():
            self.task.cancel()


class Producers:
    def __init__(self, task: Task) -> None:
        self._task = task
        self._open: dict[Producer, None] = {}  # until the loop has seen the end, or other code has waited for it
        self._awaited_by_calls: list[Producer] = []  # has one entry for each call that waits

    def start(self, parent: Scope, name: str, take: Callable[[], Awaitable[object]]) -> Producer:
        async def produce() -> None:
            enclosing_producers.set((*enclosing_producers.get(), asyncio.current_task()))
            await take()

        def end(task: asyncio.Task[None]) -> None:
            if task.cancelled() or not task.exception():
                self.forget(producer)
            elif producer.is_left:
                self._warn_of_lost_error(producer)

        producer = Producer(parent, name, asyncio.create_task(produce()))
        self._open[producer] = None
        producer.task.add_done_callback(end)
        return producer

    def forget(self, producer: Producer) -> None:
        self._open.pop(producer, None)

    def leave(self, producer: Producer) -> None:
        producer.is_left = True
        self._warn_of_lost_error(producer)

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

    async def finish(self, parent: Scope) -> None:
        """Waits for the steps of a method or function that has ended. After a cancellation, call `cancel`."""
        while producers := [one for one in self._open if one.parent is parent]:
            await asyncio.wait([one.task for one in producers])
            for producer in producers:
                self._warn_of_lost_error(producer)
                self.forget(producer)

    def cancel(self, parent: Scope) -> None:
        for producer in self._open:
            if producer.parent is parent:
                producer.cancel()

    def _warn_of_lost_error(self, producer: Producer) -> None:
        task = producer.task
        if producer in self._open and task.done() and not task.cancelled() and (error := task.exception()):
            self.forget(producer)
            self._task.warn(
                f"the yielding step {quote_name(producer.name)} has failed, in call {self._task.call_id}, "
                f"but its loop was left, so nobody gets the error: {reason_of(error):.1000}"
            )
