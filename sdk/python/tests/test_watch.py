"""Events, watchers and tickets in the fake cluster. tests/libraries/contract has the scenarios with a real cluster."""

import asyncio
import math
from collections.abc import Callable
from datetime import date
from typing import Any

import limpet
import pytest
from limpet._base._settings import read_claims
from limpet.testing import FakeCluster
from pydantic import BaseModel


class Memory(BaseModel):
    lines: list[str] = []


app = limpet.App()
during: dict[str, Callable[[Any], Any]] = {}  # what a method or a hook does


async def act(name: str, instance: Any) -> Any:
    result = during[name](instance) if name in during else None
    return await result if asyncio.iscoroutine(result) else result


@app.stateful()
class Room(limpet.Stored[Memory]):
    async def load(self) -> None:
        await act("load", self)

    async def say(self, text: str) -> str:
        self.state.lines.append(text)
        await self.publish(text)
        return self.cursor

    @limpet.method(retries=1)
    async def run(self) -> Any:
        return await act("run", self)

    @limpet.method(shared=True)
    async def peek(self) -> Any:
        return await act("peek", self)

    async def noteUser(self) -> None:
        self.publish(limpet.current_user())


@app.stateful()
class Plain(limpet.Stateful):
    async def user(self) -> str | None:
        return limpet.current_user()


room = Room.key("k")


@pytest.fixture(autouse=True)
def reset() -> None:
    during.clear()


async def run(action: Callable[[Any], Any], method: str = "run") -> Any:
    during[method] = action
    return await getattr(room, method)()


async def failure_of(action: Callable[[Any], Any], method: str = "run") -> limpet.CallError:
    with pytest.raises(limpet.CallError) as caught:
        await run(action, method)
    return caught.value


def publish(*events: Any) -> Callable[[Any], str]:
    def action(self: Room) -> str:
        for event in events:
            self.publish(event)
        return self.cursor

    return action


async def rest_of(updates: limpet.Updates) -> list[Any]:
    """Returns the values of the events so far, and the kinds of the other updates."""
    await room.say("the last")
    seen = []
    async for update in updates:
        if update.value == "the last":
            break
        seen.append(update.value if update.kind == "event" else update.kind)
    return seen


async def seen_after(cursor: str) -> list[Any]:
    async with limpet.watch(Room, "k", after=cursor) as updates:
        return await rest_of(updates)


async def test_events_are_json_as_they_were_when_they_were_published() -> None:
    def action(self: Room) -> None:
        publish(lines := ["a"], "text", None, Memory(), date(2030, 1, 2), {"data": b"\xff"})(self)
        lines.append("later")

    async with FakeCluster(app):
        await room.say("before")
        async with limpet.watch(Room, "k") as updates:
            await Room.key("other").say("elsewhere")
            await run(action)
            assert await rest_of(updates) == [["a"], "text", None, {"lines": []}, "2030-01-02", {"data": b"\xff"}]


@pytest.mark.parametrize("event", [math.nan, object(), "\ud800", ["\ud800"]], ids=["nan", "object", "text", "list"])
async def test_event_must_be_json(event: Any) -> None:
    async with FakeCluster(app):
        assert isinstance((await failure_of(publish(event))).__cause__, ValueError)


async def test_only_ordinary_methods_publish_and_only_methods_have_a_cursor() -> None:
    async with FakeCluster(app) as cluster:
        for action in publish(1), publish():
            during["load"] = action
            assert "only a method of Room" in (await failure_of(lambda _: None)).reason
        del during["load"]
        assert (await failure_of(publish(1), "peek")).code == "limpet.bad_state"
        for action in publish(1), publish():
            with pytest.raises(RuntimeError, match="only a method of Room"):
                action(cluster.instance(Room, "k"))


async def test_cursor_of_a_shared_method_that_has_waited_for_a_load() -> None:
    loading, go = asyncio.Event(), asyncio.Event()

    async def slow_load(_: Room) -> None:
        loading.set()
        await go.wait()

    async with FakeCluster(app) as cluster:
        await room.say("1")
        await cluster.release(Room, "k")
        during.update(load=slow_load, peek=lambda self: [self.state.lines, self.cursor])
        calls = [await limpet.start(room.say, text) for text in "23"]
        await loading.wait()
        peek = await limpet.start(room.peek)
        go.set()
        lines, cursor = await peek.result()
        await calls[1].result()
        assert lines + await seen_after(cursor) == ["1", "2", "3"]


async def test_timeout_loses_nothing_and_the_end_of_the_block_ends_the_loop() -> None:
    async with FakeCluster(app):
        async with limpet.watch(Room, "k") as updates:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(updates), 0.01)
            await room.say("1")
            assert (await anext(updates)).value == "1"
            waiting = asyncio.ensure_future(anext(updates, None))
            await asyncio.sleep(0)
        assert await waiting is None
        with pytest.raises(RuntimeError, match="opened before"):
            await updates.__aenter__()


async def test_blocking_forms() -> None:
    def program() -> None:
        with limpet.blocking.watch(Room, "k") as updates, cluster.as_user("ada"):
            first = limpet.blocking.call(room.say, "1")
            limpet.blocking.call(room.noteUser)
            assert [next(updates).value, next(updates).value] == ["1", "ada"]
        assert list(updates) == []
        assert next(iter(limpet.blocking.watch(Room, "k", after=first))).value == "ada"
        claims = read_claims(limpet.blocking.create_ticket(Room, "k", user="ada", methods=["noteUser"], ttl="1h"))
        assert (claims["class"], claims["key"], claims["user"]) == ("room", "k", "ada")
        assert claims["exp"] - claims["iat"] == 3600

    async with FakeCluster(app) as cluster:
        await asyncio.to_thread(program)


async def test_methods_and_hooks_see_the_user_but_children_and_timers_do_not() -> None:
    async def action(self: Room) -> list[str | None]:
        self.timer("t").noteUser()
        return [await limpet.to_thread(limpet.current_user), await Plain.key("k").user()]

    users: list[str | None] = []
    during["load"] = lambda _: users.append(limpet.current_user())
    async with FakeCluster(app) as cluster, limpet.watch(Room, "k") as updates:
        with cluster.as_user("ada"):
            assert await run(action) == ["ada", None]
            assert await Plain.key("k", idempotency_key="1").user() == "ada"
        assert await Plain.key("k", idempotency_key="1").user() is None
        assert (users, await rest_of(updates), limpet.current_user()) == (["ada"], [None], None)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"methods": []}, "would allow nothing"),
        ({"methods": "say"}, "methods is 'say'"),
        ({"methods": ["say"] * 33}, "up to 32"),
        ({"methods": ["load"]}, "methods has 'load'"),
        ({"user": ""}, "user is ''"),
        ({"user": 17}, "user is 17"),
        ({"watch": "no"}, "watch is 'no'"),
        ({"ttl": "61m"}, "ttl is '61m'.* 1s to 1h"),
        ({"requests_per_second": 0}, "requests_per_second is 0"),
        ({"max_argument_bytes": 2**20 + 1}, "max_argument_bytes is 1048577"),
        ({"key": ".."}, "key is '..'"),
    ],
)
async def test_bad_options_of_a_ticket(options: dict[str, Any], text: str) -> None:
    options = {"key": "k", "user": "ada", "methods": ["say"]} | options
    async with FakeCluster(app):
        with pytest.raises(ValueError, match=text):
            await limpet.create_ticket(Room, options.pop("key"), **options)


async def test_bad_requests_to_watch() -> None:
    async with FakeCluster(app):
        with pytest.raises(TypeError, match="inherit from"):
            limpet.watch(Plain, "k")
        with pytest.raises(TypeError, match="inherit from"):
            await limpet.create_ticket(Plain, "k", user="ada", watch=True)
        with pytest.raises(ValueError, match="after is 1"):
            limpet.watch(Room, "k", after=1)
        with pytest.raises(limpet.ClusterError, match="after is 'x'"):
            await seen_after("x")
