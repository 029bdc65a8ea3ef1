"""The functions, types and loops of `limpet.yielding_step`. The contract has the rules that all libraries share."""

import asyncio
import contextlib
import threading
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

import limpet
import pytest
from scripted import keys_of
from test_inner_steps import Declined, nothing, stored_steps
from test_steps import failure_of, in_two_attempts
from virtual_time import in_virtual_time, now

T = TypeVar("T")


@dataclass
class Word:
    text: str


WORDS = [Word("a"), Word("b")]


class Stream(Generic[T]):
    """Like the streams of model clients."""

    def __init__(self, items: list[Any]) -> None:
        self.items, self.is_closed = items, False

    async def __aiter__(self) -> AsyncIterator[T]:
        for item in self.items:
            yield item

    async def close(self) -> None:
        self.is_closed = True


async def generate() -> AsyncIterator[Word]:
    for word in WORDS:
        yield word


def generate_in_thread() -> Iterator[Word]:
    assert threading.current_thread() is not threading.main_thread()
    yield from WORDS


async def create() -> Word | Stream[Word]:
    return Stream(WORDS)


async def count_slowly(fails: bool = False) -> AsyncIterator[int]:
    for number in range(3):
        await asyncio.sleep(1)
        yield number
    if fails:
        raise Declined


async def collect(items: Any) -> list[Any]:
    seen = []
    try:
        async for item in items:
            seen.append(item)
    except (Declined, limpet.StateError) as error:
        seen.append(type(error))
    return seen


@pytest.mark.parametrize(
    ("function", "options"),
    [(generate, {}), (generate_in_thread, {}), (create, {}), (lambda: create(), {"yields": Word})],
)
async def test_attempts_get_equal_copies(function: Any, options: Any) -> None:
    first, second = await in_two_attempts(
        lambda: collect(limpet.current_call().yielding_step("a", function, **options)),
        lambda: collect(limpet.yielding_step("a", pytest.fail, yields=Word)),
    )
    assert first == second == WORDS and first[0] is not WORDS[0]


@pytest.mark.parametrize("function", [generate, generate_in_thread, lambda: generate(), lambda: Stream([])])
async def test_plain_step_names_the_yielding_form(function: Any) -> None:
    assert "limpet.yielding_step" in (await failure_of(lambda _: limpet.step("a", function))).reason


async def test_plain_step_stores_a_model_that_is_an_async_iterable() -> None:
    @dataclass
    class Page(Word):
        def __aiter__(self) -> AsyncIterator[Word]:
            return generate()

    assert await in_two_attempts(lambda: limpet.step("a", Page, "text")) == [Page("text")] * 2


async def test_single_value_is_refused() -> None:
    assert "use limpet.step" in (await failure_of(lambda _: collect(limpet.yielding_step("a", lambda: "ab")))).reason


@pytest.mark.parametrize("is_once", [False, True])
@in_virtual_time
async def test_stored_error_follows_its_items(is_once: bool) -> None:
    results = await in_two_attempts(
        lambda: collect(limpet.yielding_step("a", count_slowly, True, at_most_once=is_once)),
        lambda: collect(limpet.yielding_step("a", count_slowly, False, at_most_once=is_once)),
    )
    assert results == [[0, 1, 2, Declined]] * 2


async def test_error_whose_items_do_not_fit_fails_the_call_when_it_goes_on() -> None:
    async def fail_late() -> AsyncIterator[str]:
        yield "x" * 2**20
        raise Declined

    async def method(_: Any) -> None:
        assert (await collect(limpet.yielding_step("a", fail_late)))[1:] == [Declined]
        await limpet.step("b", pytest.fail)

    failure = await failure_of(method)
    assert failure.code == "limpet.state_limit" and "items are too large" in failure.reason


@pytest.mark.parametrize("item", [object(), "x" * (3 << 20)], ids=["type", "size"])
async def test_unstorable_item_stops_the_function(item: Any) -> None:
    stream: Stream[Any] = Stream([1, item, 2])
    results = await in_two_attempts(lambda: collect(limpet.yielding_step("a", lambda: stream)))
    assert results == [[1, limpet.StateError], [limpet.StateError]] and stream.is_closed


@in_virtual_time
async def test_body_is_code_of_the_method_and_gets_items_at_once() -> None:
    async def generator() -> AsyncIterator[int]:
        async for number in count_slowly():
            yield await limpet.step("inner", asyncio.sleep, 0, number)

    async def method(self: Any) -> None:
        async for number in limpet.yielding_step("a", generator):
            self.state[str(number)] = now()
            await limpet.step("body", nothing)

    async with keys_of(dict) as keys:
        await keys.run(method)
        assert keys.stored() == {"0": 1, "1": 2, "2": 3}
        assert {name for name, _ in stored_steps(keys)} == {"a", "1:a\0inner", "body"}


@pytest.mark.parametrize("way", ["next step", "same name", "async with", "return", "error", "outer function"])
@pytest.mark.parametrize("fails", [False, True])
@in_virtual_time
async def test_leaving_waits_for_the_function(way: str, fails: bool) -> None:
    async def leave() -> None:
        async for _ in limpet.yielding_step("a", count_slowly, fails):
            if way == "error":
                raise Declined
            break

    async def method(_: Any) -> None:
        if way == "async with":
            async with limpet.yielding_step("a", count_slowly, fails) as items:
                await anext(items)
        elif way == "same name":
            await anext(items := limpet.yielding_step("a", count_slowly, fails))
            await limpet.step("a", nothing, retry=True)
        else:
            await (limpet.step("outer", leave) if way == "outer function" else leave())
        if way == "next step":
            await limpet.step("b", nothing)
        assert now() == (1 if way == "return" else 3)

    async with keys_of(dict) as keys:
        with pytest.raises(limpet.CallError, match="Declined") if way == "error" or fails else contextlib.nullcontext():
            await keys.run(method)
        assert now() == 3 and (fails or stored_steps(keys)[0][0].endswith("a"))


@in_virtual_time
async def test_calls_wait_for_a_left_step_in_their_order() -> None:
    calls = []

    async def call(name: str) -> None:
        await keys.run(lambda _: calls.append((name, now())), "bank")

    async def method(_: Any) -> None:
        has_ended = asyncio.Event()

        async def generator() -> AsyncIterator[int]:
            async for number in count_slowly():
                yield number
            await call("function")
            has_ended.set()

        async def call_later(iterations: int) -> None:
            await has_ended.wait()
            for _ in range(iterations):
                await asyncio.sleep(0)
            await call(str(iterations))

        async for _ in limpet.yielding_step("a", generator):
            break
        await asyncio.gather(call("first"), *map(call_later, range(8)))

    async with keys_of(dict) as keys:
        await keys.run(method)
    assert calls == [(name, 3) for name in ("function", "first", *"01234567")]


@pytest.mark.parametrize("body_seconds", [0, 10])
@pytest.mark.parametrize("way", ["timeout", "task", "call"])
@in_virtual_time
async def test_cancellation_reaches_the_function(way: str, body_seconds: int) -> None:
    ends, kept = [], []

    async def generator() -> AsyncIterator[int]:
        try:
            async for number in count_slowly():
                yield number
        finally:
            ends.append(now())

    async def consume() -> None:
        if way != "timeout":  # so the iterator isn't dropped
            kept.append(limpet.yielding_step("a", generator))
        async for _ in kept[0] if kept else limpet.yielding_step("a", generator):
            await asyncio.sleep(body_seconds)

    async def method(_: Any) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(None if way == "call" else 1.5):
                await (asyncio.create_task(consume()) if way == "task" else consume())

    async with keys_of(dict) as keys:
        keys._actions.append(method)
        call = await limpet.start(keys.cls.key("ann").run, 0)
        await asyncio.sleep(1.5)
        if way == "call":
            await call.cancel()
        await asyncio.sleep(20)
        assert (ends, stored_steps(keys)) == ([1.5], [])


async def test_cancelled_thread_stops_at_its_next_item() -> None:
    is_cancelled, produced = threading.Event(), []

    def generator() -> Iterator[int]:
        for number in range(3):
            produced.append(number)
            yield number
            is_cancelled.wait()

    async def method(_: Any) -> None:
        await anext(items := limpet.yielding_step("a", generator))
        waiting = asyncio.create_task(anext(items))
        await asyncio.sleep(0)
        waiting.cancel()
        for _ in range(10):
            await asyncio.sleep(0)
        is_cancelled.set()
        await asyncio.wait([waiting])

    async with keys_of(dict) as keys:
        await keys.run(method)
        assert (produced, stored_steps(keys)) == ([0, 1], [])


@in_virtual_time
async def test_queue_that_a_left_function_has_started_can_use_the_handle_of_the_method() -> None:
    async def method(_: Any) -> None:
        call = limpet.current_call()

        async def generator() -> AsyncIterator[int]:
            async for number in count_slowly():
                yield number
            await asyncio.create_task(call.step("pay", nothing))

        async for _ in call.yielding_step("a", generator):
            break

    async with keys_of(dict) as keys:
        await keys.run(method)
        assert stored_steps(keys) == [("pay", "DONE"), ("a", "DONE")]


@in_virtual_time
async def test_parallel_loops_need_different_names() -> None:
    async def later() -> None:
        await asyncio.sleep(1.5)
        await collect(limpet.yielding_step("a", count_slowly))

    error = await failure_of(lambda _: asyncio.gather(collect(limpet.yielding_step("a", count_slowly)), later()))
    assert "already running" in error.reason
