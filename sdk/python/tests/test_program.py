"""One program with only public names, in a fake cluster and with a worker in its own event loop.

It also uses `limpet.blocking`, and the attributes of errors and of the fake cluster.
"""

import asyncio
import json
import urllib.request
from base64 import urlsafe_b64decode
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any

import limpet
import limpet.blocking
import pytest
from limpet.testing import DevCluster, FakeCluster, FakeTimer
from pydantic import BaseModel

app = limpet.App()
rollbacks: list[list[str]] = []


class Memory(BaseModel):
    lines: list[str] = []
    picture: bytes = b""


@app.stateful(name="program-room", keep="30d", version=2)
class Room(limpet.Stored[Memory]):
    said = limpet.StoredList(str)

    async def rollback(self) -> None:
        rollbacks.append(list(self.state.lines))

    @limpet.method(retries=1, backoff="1s", start_timeout="1h")
    async def say(self, text: str) -> int:
        self.state.lines.append(text)
        self.said.append(text)
        self.publish({"text": text, "user": limpet.current_user()})
        if text == "rude":
            raise limpet.AppError("too_rude", "be polite")
        return len(self.state.lines)

    @limpet.method(shared=True)
    async def read(self) -> tuple[list[str], str]:
        return self.state.lines, self.cursor

    async def draw(self, picture: bytes) -> bytes:
        self.state = Memory(lines=self.state.lines, picture=picture)
        return picture[::-1]

    async def plan(self, at: datetime) -> None:
        self.timer("soon", after="1h30m").say("soon")
        self.timer("later", after=timedelta(days=3)).say("later")
        await self.timer("dated", at=at).say(text="dated")
        self.timer("never", after="1m").say("never")
        await self.cancel_timer("never")

    async def ring(self) -> None:
        self.timer("now").say("ring")

    async def shout(self) -> None:
        with pytest.raises(limpet.StateError) as refused:
            self.publish("x" * 10_000_000)
        raise limpet.NonRetryableError(refused.value.code)

    async def end(self) -> None:
        await self.publish("the end")
        await self.destroy()


@dataclass
class Secrets:
    words: list[str] = field(default_factory=list)


@app.stateful(name="program-vault", record=False)
class Vault(limpet.Stored[Secrets]):
    async def add(self, word: str) -> None:
        self.state.words.append(word)


@app.stateful(name="program-shell", fenced=True, evict=False, max_keys=9, on_stop="keep_until_idle", idle="1h")
class Shell(limpet.Stateful):
    async def load(self) -> None:
        self.tries, self.may_end = 0, asyncio.Event()

    @limpet.method(at_most_once=True)
    async def run(self) -> str:
        await self.stream("text")
        await self.stream({"progress": 1})
        await self.may_end.wait()
        return "ended"

    @limpet.method(shared=True)
    async def stop(self) -> None:
        self.may_end.set()

    @limpet.method(retries=1)
    async def flaky(self) -> int:
        self.tries += 1
        if self.tries == 1:
            raise limpet.RetryAfterError("later", after=timedelta(milliseconds=1))
        return self.tries


def ask(cluster: DevCluster, *arguments: str) -> Any:
    return json.loads(cluster.run(*arguments, "-o", "json"))


def claims_of(ticket: str) -> Any:
    return json.loads(urlsafe_b64decode(ticket.split(".")[1] + "=="))


async def use_state() -> None:
    room = Room.key("state/a")
    assert await limpet.read_state(Room, "state/a") is None
    assert await room.say("hello") == 1
    assert await room.draw(b"\x00\xff") == b"\xff\x00"
    with pytest.raises(limpet.CallError) as refused:
        await room.say("rude")
    assert (refused.value.status, refused.value.code, refused.value.reason) == ("FAILED", "too_rude", "be polite")
    assert rollbacks[-1] == ["hello"]
    with pytest.raises(limpet.CallError, match=r"limpet\.state_limit") as failed:
        await room.shout()
    assert failed.value.code == "limpet.crash"
    assert await limpet.read_state(Room, "state/a") == Memory(lines=["hello"], picture=b"\x00\xff")

    for key in "state/b", "state/c":
        assert [await Room.key(key, idempotency_key="1").say("once") for _ in range(2)] == [1, 1]
    assert await limpet.list_keys(Room, prefix="state/", after="state/a", limit=1) == ["state/b"]
    await room.end()
    assert await limpet.list_keys(Room, prefix="state/") == ["state/b", "state/c"]
    await Vault.key(7).add("word")
    assert await limpet.read_state(Vault, 7) == Secrets(["word"])


async def use_events() -> None:
    room = Room.key("events")
    await room.say("before")
    lines, cursor = await room.read()
    await room.ring()
    async with limpet.watch(Room, "events", after=cursor) as updates:
        assert isinstance(updates, limpet.Updates)
        event = await anext(updates)
        assert isinstance(event, limpet.Update)
        assert (lines, event.kind, event.value) == (["before"], "event", {"text": "ring", "user": None})
    assert await room.read() == (["before", "ring"], event.cursor)
    await room.end()
    async for update in limpet.watch(Room, "events", after=cursor, calls=False):
        assert update.kind == "reset"
        break


async def use_live_session() -> None:
    shell = Shell.key("live")
    running = await limpet.start(shell.run)
    chunks = aiter(await limpet.attach(shell.run, running.run_id))
    text, value = await anext(chunks), await anext(chunks)
    assert (text.text, text.value, text.missing, value.text, value.value) == ("text", None, 0, "", {"progress": 1})
    waiting = await limpet.start(shell.flaky)
    await waiting.cancel()
    with pytest.raises(limpet.CallError) as cancelled:
        await waiting.result()
    assert cancelled.value.code == "limpet.cancelled"
    await shell.stop()
    assert ([chunk async for chunk in chunks], await running.result()) == ([], "ended")
    first = await running.instance()
    assert isinstance(first, limpet.InstanceInfo) and first.is_new
    retried = await limpet.start(Shell.key("live", release=True).flaky)
    assert (await retried.result(), await retried.instance()) == (2, limpet.InstanceInfo(first.id, False))


def use_blocking_calls() -> None:
    room = Room.key("blocking")
    with limpet.blocking.watch(Room, "blocking", after=None, calls=False) as updates:
        assert isinstance(updates, limpet.blocking.Updates)
        assert limpet.blocking.call(room.say, text="one") == 1
        started = limpet.blocking.start(room.say, "two")
        first = next(updates)
        assert first.value["text"] == "one"
    for update in limpet.blocking.watch(Room, "blocking", after=first.cursor):
        assert update.value["text"] == "two"
        break
    attached = limpet.blocking.attach(room.say, started.run_id)
    assert isinstance(attached, limpet.blocking.Call)
    assert (list(attached), attached.result()) == ([], 2)
    assert isinstance(attached.instance(), limpet.InstanceInfo)
    attached.cancel()
    assert limpet.blocking.read_state(Room, "blocking") == Memory(lines=["one", "two"])
    assert limpet.blocking.list_keys(Room, prefix="block", after="", limit=5) == ["blocking"]
    limits = {"ttl": "1m", "requests_per_second": 5, "max_argument_bytes": 100}
    ticket = limpet.blocking.create_ticket(Room, "blocking", user="ada", methods=["say"], watch=True, **limits)
    assert claims_of(ticket)["user"] == "ada"
    page = limpet.blocking.read_list(Room, "blocking", "said", start=1, limit=5)
    assert isinstance(page, limpet.ListPage) and (page.items, page.length) == (["two"], 2)
    assert [limpet.blocking.delete_key(Room, "blocking") for _ in range(2)] == [True, False]


async def use_all() -> None:
    await use_state()
    await use_events()
    await use_live_session()
    await asyncio.to_thread(use_blocking_calls)


async def test_calls_in_a_fake_cluster() -> None:
    async with FakeCluster(app):
        await use_all()


async def test_members_of_a_fake_cluster() -> None:
    async with FakeCluster(app) as cluster:
        began = cluster.now
        await cluster.set_state(Room, "k", {"lines": ["old"]})
        await Room.key("k").plan(began + timedelta(days=1))
        timers = cluster.timers(Room, "k")
        soon = timers["soon"]
        assert sorted(timers) == ["dated", "later", "soon"] and isinstance(soon, FakeTimer)
        assert (soon.method, soon.argument, soon.failures, soon.error) == ("say", "soon", 0, None)
        assert soon.due - began == timedelta(minutes=90)
        await cluster.advance("3d")
        assert await limpet.read_state(Room, "k") == Memory(lines=["old", "soon", "dated", "later"])
        await cluster.advance(timedelta(days=30))
        assert await limpet.read_state(Room, "k") is None

        async with limpet.watch(Room, "k", calls=True) as updates:
            with cluster.as_user("ada"):
                call = await limpet.start(Room.key("k").say, "hello")
            start, event, end = [await anext(updates) for _ in range(3)]
        assert (start.kind, start.run_id, start.method, start.text, start.missing) == (
            "call",
            call.run_id,
            "say",
            "",
            0,
        )
        assert (event.value["user"], end.kind, end.status) == ("ada", "end", "COMPLETED")
        await cluster.delete(Room, "k")
        assert await limpet.read_state(Room, "k") is None

        await cluster.set_state(Room, "k", {"lines": 5})
        with pytest.raises(limpet.StateError) as unfit:
            await limpet.read_state(Room, "k")
        assert unfit.value.code == "limpet.bad_state"


def test_attributes_of_errors() -> None:
    error = limpet.AppError("sold_out", "no more")
    assert (error.code, error.message, isinstance(error, limpet.NonRetryableError)) == ("sold_out", "no more", True)
    assert limpet.RetryAfterError(after=timedelta(seconds=3)).after == timedelta(seconds=3)
    assert limpet.RetryAfterError(after="7s").after == timedelta(seconds=7)
    interrupted = limpet.StepInterrupted("pay", "id")
    assert (interrupted.name, interrupted.step_id) == ("pay", "id") and isinstance(
        interrupted, limpet.NonRetryableError
    )
    assert limpet.CallError("run", "FAILED", "no more", "sold_out").code == "sold_out"


@pytest.fixture
def cluster(limpet_cluster: DevCluster) -> Iterator[DevCluster]:
    with limpet_cluster.connect(app):
        yield limpet_cluster


async def test_worker_in_the_event_loop_of_the_program(cluster: DevCluster) -> None:
    worker = app.worker("program-worker", labels=[limpet.WorkerLabel("zone", "south")])
    assert worker.id is None
    async with worker:
        stopped = asyncio.create_task(worker.wait())
        assert "zone=south" in ask(cluster, "worker", "get", worker.id)["worker"]["labels"]
        await use_all()

        await Room.key("ticket").plan(datetime.now(UTC) + timedelta(days=1))
        timers = ask(cluster, "key", "get", "program-room/ticket")["stored"]["timers"]
        assert [timer["name"] for timer in timers] == ["soon", "dated", "later"]

        limits = {"ttl": timedelta(hours=1), "requests_per_second": 5, "max_argument_bytes": 100}
        ticket = await limpet.create_ticket(Room, "ticket", user="ada", methods=["say"], watch=False, **limits)
        url, headers = (
            f"{claims_of(ticket)['url']}/api/v1/call/program-room/ticket/say",
            {"Authorization": f"Bearer {ticket}"},
        )
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        async with limpet.watch(Room, "ticket") as updates:
            with await asyncio.to_thread(opener.open, urllib.request.Request(url, b'"hello"', headers)) as answer:
                assert json.load(answer)["output"] == 1
            assert (await anext(updates)).value == {"text": "hello", "user": "ada"}
        assert not stopped.done()
    await stopped
