"""`limpet.yielding_step`, and the iterator that it returns."""

import asyncio
import contextlib
import functools
from collections.abc import AsyncIterable, Awaitable, Callable, Iterable
from typing import Any, Generic, NamedTuple, Self, TypeVar, TypeVarTuple, cast, overload

from limpet._base._step_name import quote_name
from limpet._instances._running_step import StepOptions
from limpet._instances._step_api import FROM_ANNOTATION, check_arguments, find_place
from limpet._instances._step_function import find_item_type, iterate_function
from limpet._instances._step_items import StepItems
from limpet._instances._step_producers import Producer, Producers
from limpet._instances._step_value import add_item
from limpet._state._step_type import step_type_of
from limpet._threads import finish

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")

Items = AsyncIterable[T] | Iterable[T] | Awaitable[AsyncIterable[T] | Iterable[T]]
# Awaits the result of a function in the context to which the step belongs.
RunInPlace = Callable[[Callable[[], Awaitable[None]]], Awaitable[None]]


@overload
def yielding_step(
    name: str,
    function: Callable[[*Arguments], object],
    /,
    *arguments: *Arguments,
    at_most_once: bool = False,
    retry: bool = False,
    independent: bool = False,
    yields: type[T],
) -> "YieldingStep[T]": ...


@overload
def yielding_step(
    name: str,
    function: Callable[[*Arguments], Items[T]],
    /,
    *arguments: *Arguments,
    at_most_once: bool = False,
    retry: bool = False,
    independent: bool = False,
    yields: object = ...,
) -> "YieldingStep[T]": ...


def yielding_step(
    name: str,
    function: Callable[[*Arguments], Any],
    /,
    *arguments: *Arguments,
    at_most_once: bool = False,
    retry: bool = False,
    independent: bool = False,
    yields: object = FROM_ANNOTATION,
) -> "YieldingStep[Any]":
    """Like `step`, for a function that yields: `async for word in limpet.yielding_step("answer", ask_model, text)`.

    The function is a generator, or returns a stream. A generator that isn't async runs in a thread. The loop gets a
    copy of each item at once, and ends only after all items are stored. Later attempts get them without the function.
    Their type comes from `yields` or the function's annotation. They can have 3 MiB together.

    The function doesn't wait for the loop, and leaving the loop doesn't stop it. To stop early and keep the items so
    far, let the function return. If it raises an error, the loop gets the earlier items, and then the error.
    If the loop was left before, the error fails the method or the outer step at its end.
    """
    options = StepOptions(at_most_once, retry, independent)
    return YieldingStep(name, function, arguments, options, yields, lambda work: work())


class _Begun(NamedTuple):
    producers: Producers
    producer: Producer
    items: StepItems


class YieldingStep(Generic[T]):
    """The items of `limpet.yielding_step`. The step begins with the first iteration.

    `break` can't wait for the step, so the next step or call and the end of the method do. To wait at once, use
    `async with` or `aclose`. A cancellation of the task that iterates cancels the function.
    """

    _begun: _Begun | None = None

    def __init__(
        self,
        name: str,
        function: Callable[..., Any],
        arguments: tuple[Any, ...],
        options: StepOptions,
        yields: object,
        run_in_place: RunInPlace,
    ) -> None:
        check_arguments("yielding_step", name, function, options)
        self._name, self._function, self._arguments = name, function, arguments
        self._options, self._yields = options, yields
        self._run_in_place = run_in_place
        self._has_ended = self._is_waiting = False
        self._on_consumer_end: Callable[[asyncio.Task[Any]], None] = lambda _: None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        if self._is_waiting:
            raise RuntimeError(f"two tasks wait for an item of the step {self._name!r}: iterate in one task")
        if not self._has_ended and not (self._begun and self._begun.items.unread):
            self._is_waiting = True
            try:
                await self._run_in_place(self._wait_for_item)
            except BaseException:
                self._end()
                raise
            finally:
                self._is_waiting = False
        if self._has_ended or not self._begun or not self._begun.items.unread:
            self._end()
            raise StopAsyncIteration
        self._follow_consumer(self._begun.producer)
        return cast(T, self._begun.items.unread.popleft())

    async def aclose(self) -> None:
        """Leaves the loop, and waits until the function has ended and its items are stored."""
        if (begun := self._begun) and not self._has_ended:
            self._leave()
            await _wait_or_cancel(begun.producer, asyncio.wait([begun.producer.task]))
        self._has_ended = True

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        await self.aclose()

    def __del__(self) -> None:
        """CPython calls this as soon as a loop over a temporary iterator is left."""
        if self._begun and not self._has_ended:
            loop = self._begun.producer.task.get_loop()
            if asyncio._get_running_loop() is loop:
                self._leave()
            else:
                with contextlib.suppress(RuntimeError):  # the loop is closed
                    loop.call_soon_threadsafe(self._leave)

    async def _wait_for_item(self) -> None:
        """Returns when there is an item or the step has ended, or raises the step's error."""
        producers, producer, items = self._begun = self._begun or await self._begin()
        self._follow_consumer(producer)
        while not items.unread and not producer.task.done():
            items.changed.clear()
            await _wait_or_cancel(producer, items.changed.wait())
        if not items.unread:
            producers.forget(producer)
            producer.task.result()

    async def _begin(self) -> _Begun:
        steps, parent, name = find_place(self._name)
        title, function, yields = quote_name(name), self._function, self._yields
        if asyncio.get_running_loop() is not steps.loop:
            raise RuntimeError(f"the yielding step {title} is in a thread: iterate in an async function of the call")
        try:
            items = StepItems(find_item_type(function) if yields is FROM_ANNOTATION else step_type_of(yields))
        except TypeError as error:
            raise TypeError(
                f"the step {title} can't use the type of its items: {error}. "
                "Yield plain data, such as a dict, or pass a type that pydantic supports as yields="
            ) from None
        await steps.producers.wait_before(parent, name)
        # The task must not refer to this iterator, because `__del__` tells it that the loop was left.
        run = functools.partial(iterate_function, function, self._arguments, lambda item: add_item(title, item, items))
        take = functools.partial(steps.take, parent, name, run, items, self._options)
        producer = steps.producers.start(parent, name, take)
        producer.task.add_done_callback(lambda _: items.changed.set())
        self._on_consumer_end = lambda consumer: producer.cancel() if consumer.cancelled() else None
        return _Begun(steps.producers, producer, items)

    def _follow_consumer(self, producer: Producer) -> None:
        """Lets a cancellation of the current task reach the function, also if it arrives in the body of the loop."""
        if (task := asyncio.current_task()) is not producer.consumer:
            if producer.consumer:
                producer.consumer.remove_done_callback(self._on_consumer_end)
            if task:
                task.add_done_callback(self._on_consumer_end)
            producer.consumer = task
        producer.known_cancellations = task.cancelling() if task else 0

    def _leave(self) -> None:
        assert self._begun
        producers, producer, _ = self._begun
        if producer.consumer and producer.consumer.cancelling() > producer.known_cancellations:
            producer.cancel()
        producers.leave(producer)
        self._end()

    def _end(self) -> None:
        self._has_ended = True
        if self._begun and (consumer := self._begun.producer.consumer):
            consumer.remove_done_callback(self._on_consumer_end)


async def _wait_or_cancel(producer: Producer, waiting: Awaitable[object]) -> None:
    """Passes a cancellation on to the step, and raises it after the step has ended."""
    try:
        await waiting
    except asyncio.CancelledError:
        producer.cancel()
        await finish(asyncio.wait([producer.task]))
        raise
