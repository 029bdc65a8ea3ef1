"""The rules for calls and hooks, as a user sees them in a FakeCluster."""

import asyncio
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import date
from typing import Any

import limpet
import pytest
from limpet.testing import FakeCluster
from pydantic import BaseModel, Field

app = limpet.App()


@dataclass
class World:
    store: dict[str, tuple[list[str], str | None]] = field(default_factory=dict)
    events: list[str] = field(default_factory=list)
    failures: dict[str, list[BaseException]] = field(default_factory=dict)  # by step, for its next executions
    entered: asyncio.Event = field(default_factory=asyncio.Event)
    proceed: asyncio.Event = field(default_factory=asyncio.Event)
    end_thread: threading.Event = field(default_factory=threading.Event)

    def step(self, name: str, key: str) -> None:
        self.events.append(f"{name} {key}")
        if self.failures.get(name):
            raise self.failures[name].pop()


world = World()


@pytest.fixture(autouse=True)
def new_world() -> Iterator[None]:
    global world
    world = World()
    yield
    world.end_thread.set()


class Booking(BaseModel):
    first_day: date = Field(alias="firstDay")
    guests: list[int] = []


@app.stateful(max_keys=2, saves="on_leave")
class Notes(limpet.Stateful):
    async def load(self) -> None:
        world.step("load", self.key)
        lines, self.last_call = world.store.get(self.key, ([], None))
        self.lines = list(lines)

    async def save(self) -> None:
        world.step("save", self.key)
        world.store[self.key] = list(self.lines), self.last_call

    async def close(self) -> None:
        world.step("close", self.key)

    async def add(self, line: str) -> list[str]:
        self.lines.append(line)
        await self.stream(line)
        world.step("add", self.key)
        if line == "wait":
            world.entered.set()
            await world.proceed.wait()
        return self.lines

    @limpet.method(save=True, retries=1)
    async def add_once(self, line: str) -> list[str]:
        return await self.add(line)

    @limpet.method(timeout="1s")
    async def add_in_time(self, line: str) -> list[str]:
        return await self.add(line)

    async def add_in_thread(self) -> None:
        def work() -> None:
            world.end_thread.wait()
            self.lines.append("thread")

        world.entered.set()
        await limpet.to_thread(work)

    @limpet.method(retries=3)
    async def book(self, booking: Booking) -> Booking:
        return booking

    async def default(self, *, number: int | None = 5) -> int | None:
        return number

    @limpet.method(save=True)
    async def give(self, value: Any) -> str:
        return "\ud83d" if value == "half of a character" else value

    async def remind(self) -> None:
        await limpet.start(Notes.key(self.key).add, "reminder")

    async def remind_in_background(self) -> None:
        async def later() -> list[str]:
            await world.proceed.wait()
            return await Notes.key(self.key).add("later")

        self.background = asyncio.create_task(later())


async def fails(call: Any, *words: str) -> limpet.CallError:
    with pytest.raises(limpet.CallError) as caught:
        await call
    for word in words:
        assert word in caught.value.reason
    return caught.value


async def settle() -> None:
    """Lets all tasks run until they wait for something."""
    for _ in range(50):
        await asyncio.sleep(0)


@pytest.mark.parametrize("step", ["add", "save"])
async def test_failed_attempt_with_save_leaves_nothing_in_memory(step: str) -> None:
    async with FakeCluster(app):
        world.failures[step] = [OSError()]
        assert await Notes.key("a").add_once("1") == ["1"]
        assert world.events[-4:] == ["close a", "load a", "add a", "save a"]


@pytest.mark.parametrize("result", [17, "half of a character"])
async def test_result_that_cannot_be_sent_is_not_saved(result: Any) -> None:
    async with FakeCluster(app):
        await fails(Notes.key("a").give(result), "Notes.give")
        assert world.events == ["load a", "close a"]


async def test_timeout() -> None:
    async with FakeCluster(app):
        await fails(Notes.key("a").add_in_time("wait"), "TimeoutError")
        assert await Notes.key("a").add("2") == ["wait", "2"]


async def test_next_call_and_save_wait_for_the_thread_of_a_cancelled_call() -> None:
    async with FakeCluster(app) as cluster:
        call = await limpet.start(Notes.key("a").add_in_thread)
        await world.entered.wait()
        cluster.cancel(call)
        following = await limpet.start(Notes.key("a", release=True).add, "next")
        await settle()
        assert world.events == ["load a"]
        world.end_thread.set()
        assert await following.result() == ["thread", "next"]


async def test_arguments_and_results_keep_their_types() -> None:
    async with FakeCluster(app):
        booking = Booking(firstDay=date(2030, 1, 2))
        assert await Notes.key("a").book(booking=booking) == booking
        assert await Notes.key("a").default() == 5
        assert await Notes.key("a").default(number=None) is None
        with pytest.raises(TypeError, match=r"Notes\.add"):
            await Notes.key("a").add()


async def test_wrong_argument_fails_without_load_and_retries() -> None:
    async with FakeCluster(app):
        call = await limpet.start(Notes.key("a").book, {"guests": [1, "two"]})
        await fails(call.result(), "input.firstDay is missing", "input.guests.1 is 'two'")
        assert [chunk async for chunk in call] == []
        assert world.events == []


async def test_method_can_queue_a_call_of_its_own_key() -> None:
    async with FakeCluster(app) as cluster:
        await Notes.key("a").remind()
        await Notes.key("a").remind_in_background()
        world.proceed.set()
        assert await cluster.instance(Notes, "a").background == ["reminder", "later"]


async def test_cancelled_error_of_a_background_task_is_an_ordinary_failure() -> None:
    """`task.cancel(); await task` raises it. The SDK would report nothing, and the key would wait for the timeout."""
    async with FakeCluster(app) as cluster:
        world.failures = {step: [asyncio.CancelledError()] for step in ["load", "add", "save", "close"]}
        with pytest.raises(limpet.CallError, match=r"load of Notes 'a' failed.*CancelledError"):
            await Notes.key("a").add("1")
        with pytest.raises(limpet.CallError, match="CancelledError"):
            await Notes.key("a").add("2")
        world.failures["close"] = [asyncio.CancelledError()]
        await cluster.release(Notes, "a")
    assert world.events == ["load a", "close a", "load a", "add a", "save a", "save a", "close a"]


@pytest.mark.parametrize(
    ("error", "code", "reason"),
    [
        (limpet.AppError("sold_out", "no seats\nare left"), "sold_out", "no seats\nare left"),
        (ValueError("two\nlines"), "limpet.crash", "ValueError: two\nlines"),
        (SystemExit(2), "limpet.crash", "RuntimeError: the code has tried to end the process: SystemExit: 2"),
    ],
)
async def test_code_and_reason(error: BaseException, code: str, reason: str) -> None:
    world.failures["add"] = [error]
    async with FakeCluster(app):
        with pytest.raises(limpet.CallError) as failure:
            await Notes.key("a").add("1")
    assert (failure.value.code, failure.value.reason) == (code, reason)


@pytest.mark.parametrize("code", ["", "two words", "limpet.timeout", "x" * 65, 7])
def test_wrong_code(code: Any) -> None:
    with pytest.raises(ValueError, match="must have 1 to 64 of the characters"):
        limpet.AppError(code, "text")
