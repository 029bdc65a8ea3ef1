"""Shared methods, options for state that can't be saved, and streamed values, in the fake cluster."""

import asyncio
import contextlib
import math
import sys
import time
from collections.abc import Awaitable, Callable
from datetime import date
from typing import Any

import limpet
import pytest
from limpet._base import _log
from limpet._call import declaration_of
from limpet._cluster import _workflows
from limpet._instances import _shared_calls
from limpet._instances._instances import Instances
from limpet._wire.messages import message_type, rpc
from limpet.testing import FakeCluster
from pydantic import BaseModel
from test_instances import Task

Action = Callable[[Any], Awaitable[Any]]

app = limpet.App()
events: list[str] = []
actions: dict[str, Action] = {}  # by the name of a hook, or by the argument of a method


async def act(name: str, instance: Any) -> Any:
    events.append(name)
    return await actions[name](instance) if name in actions else None


class Memory(BaseModel):
    lines: list[str] = []


class Methods:
    async def load(self) -> None:
        await act("load", self)

    async def close(self) -> None:
        await act("close", self)

    async def run(self, name: str) -> Any:
        return await act(name, self)

    @limpet.method(shared=True)
    async def peek(self, name: str) -> Any:
        return await act(name, self)

    @limpet.method(at_most_once=True)
    async def once(self, name: str) -> Any:
        return await act(name, self)


@app.stateful(max_keys=1, idle="10s", saves="on_leave")
class Kernel(Methods, limpet.Stateful):
    async def save(self) -> None:
        await act("save", self)

    @limpet.method(save=True)
    async def saved(self, name: str) -> Any:
        return await act(name, self)


@app.stateful(keep="1h")
class Chat(Methods, limpet.Stored[Memory]):
    async def rollback(self) -> None:
        await act("rollback", self)

    async def say(self, text: str) -> None:
        self.state.lines.append(text)
        await act(text, self)

    @limpet.method(shared=True)
    async def lines(self) -> list[str]:
        return self.state.lines


@app.stateful(max_keys=1, evict=False, on_stop="keep_until_idle", version=7)
class Kept(Methods, limpet.Stateful):
    pass


@app.stateful(max_keys=1, evict=False, on_stop="keep_until_idle")
class KeptChat(Methods, limpet.Stored[Memory]):
    pass


kernel, chat = Kernel.key("k"), Chat.key("k")


@pytest.fixture(autouse=True)
def reset() -> None:
    events.clear()
    actions.clear()


def hold(name: str) -> asyncio.Event:
    """Makes a method or hook wait for the returned event."""
    go = asyncio.Event()
    actions[name] = lambda _: go.wait()
    return go


def do(name: str, function: Callable[[Any], Any]) -> str:
    async def action(instance: Any) -> None:
        function(instance)

    actions[name] = action
    return name


def fail(name: str) -> str:
    return do(name, lambda _: 1 / 0)


async def settle(seconds: float = 0) -> None:
    """Moves the clock of the event loop, and lets all tasks run until they wait.

    The clock then stands still. It goes on after a real minute, so that a test that hangs gets its timeout.
    """
    loop = asyncio.get_running_loop()
    for step in 0, seconds:
        now, thaw = loop.time() + step, time.monotonic() + 60
        vars(loop)["time"] = lambda now=now, thaw=thaw: now + max(0, time.monotonic() - thaw)
        for _ in range(100):
            await asyncio.sleep(0)


async def begin(method: Any, *args: Any) -> limpet.Call[Any]:
    call = await limpet.start(method, *args)
    await settle()
    return call


async def failure_of(work: Awaitable[Any]) -> limpet.CallError:
    with pytest.raises(limpet.CallError) as caught:
        await work
    return caught.value


# Shared methods


async def test_each_call_keeps_its_run_and_its_stream() -> None:
    go = asyncio.Event()

    async def report(self: Any) -> str:
        await self.stream(self.run_id)
        await go.wait()
        await self.stream(self.run_id)
        return await limpet.to_thread(lambda: self.run_id)

    actions["report"] = report
    async with FakeCluster(app):
        calls = [await begin(method, "report") for method in (kernel.peek, kernel.run, kernel.peek)]
        assert events == ["load", "report", "report", "report"]
        go.set()
        for call in calls:
            assert [chunk.text async for chunk in call] == [call.run_id] * 2
            assert await call.result() == call.run_id


async def test_shared_call_loads_after_a_failed_load() -> None:
    async def fail_once(_: Any) -> None:
        del actions["load"]
        await asyncio.sleep(1)
        raise OSError

    actions["load"] = fail_once
    async with FakeCluster(app):
        calls = await begin(kernel.run, "run"), await begin(kernel.peek, "peek")
        await settle(1)
        await failure_of(calls[0].result())
        await calls[1].result()
        assert events == ["load", "close", "load", "peek"]


async def test_close_interrupts_shared_calls_after_their_grace_and_admits_no_more() -> None:
    async with FakeCluster(app):
        hold("endless")
        go = hold("short")
        endless, short = await begin(kernel.peek, "endless"), await begin(kernel.peek, "short")
        failed = await begin(kernel.saved, fail("bad"))
        late = await begin(kernel.peek, "late")
        go.set()
        await settle(4.9)
        assert events == ["load", "endless", "short", "bad"]
        await settle(0.2)
        assert events[4:] == ["close", "load", "late"]
        assert "Kernel.peek was interrupted" in (await failure_of(endless.result())).reason
        await short.result()
        assert (await late.instance()) != (await short.instance())
        await failure_of(failed.result())


async def test_release_admits_shared_calls_until_the_long_call_ends_and_then_restarts_them() -> None:
    async with FakeCluster(app) as cluster:
        go, _ = hold("long"), hold("endless")
        await begin(kernel.run, "long")
        release = asyncio.create_task(cluster.release(Kernel, "k"))
        await settle()
        await begin(kernel.peek, "endless")
        go.set()
        await settle()
        await begin(kernel.peek, "late")
        await settle(4.9)
        assert events == ["load", "long", "endless"]
        await settle(0.2)
        await release
        assert events[3:6] == ["save", "close", "load"] and sorted(events[6:]) == ["endless", "late"]


async def test_shared_call_with_release_answers_before_the_key_leaves() -> None:
    async with FakeCluster(app):
        go = hold("long")
        await begin(kernel.run, "long")
        await Kernel.key("k", release=True).peek("peek")
        go.set()
        await settle()
        await Kernel.key("k", release=True).peek("peek")
        assert events == ["load", "long", "peek", "save", "close", "load", "peek", "save", "close"]


async def test_cancelled_shared_call_and_wait_for_the_own_key_leave_the_long_call_alone() -> None:
    async with FakeCluster(app):
        go, _ = hold("long"), hold("endless")
        long, endless = await begin(chat.say, "long"), await begin(chat.peek, "endless")
        await endless.cancel()
        assert (await failure_of(endless.result())).status == "CANCELLED"
        actions["own"] = lambda _: chat.lines()
        assert "Chat.lines, because loading or closing would wait" in (await failure_of(chat.peek("own"))).reason
        actions["own"] = lambda _: chat.say("x")
        assert "Chat.say, because its calls run one at a time" in (await failure_of(chat.peek("own"))).reason
        go.set()
        await long.result()
        assert await chat.lines() == ["long"] and "rollback" not in events


@pytest.mark.parametrize(
    ("change", "words"),
    [
        (lambda self: self.state.lines.append("x"), "Chat.peek has changed state.lines"),
        (lambda self: setattr(self, "state", Memory()), "can't replace the state"),
        (lambda self: self.timer("t"), "can't set a timer"),
        (lambda self: self.cancel_timer("t"), "can't cancel a timer"),
        (lambda self: self.destroy(), "can't destroy the key"),
    ],
)
async def test_change_in_a_shared_method_fails_only_its_call(change: Callable[[Any], Any], words: str) -> None:
    async with FakeCluster(app):
        go = hold("1")
        long = await begin(chat.say, "1")
        error = await failure_of(chat.peek(do("change", change)))
        assert error.code == "limpet.bad_state" and words in error.reason
        go.set()
        await long.result()
        assert await chat.lines() == ["1"] and events == ["load", "1", "change"]


# Orders of events that only a real cluster produces


def attempt(instances: Any, cls: Any, method: str, name: str, task: Any) -> asyncio.Task[Any]:
    return asyncio.create_task(instances.call(declaration_of(cls).cls.methods[method], {"input": name}, task))


def instances_of(cls: Any) -> Any:
    async def find_stale(fences: dict[str, int]) -> list[str]:
        return list(fences)

    return Instances(declaration_of(cls).cls, find_stale, lambda: asyncio.get_running_loop().time())


async def test_free_run_interrupts_running_and_waiting_attempts_at_once() -> None:
    instances, _ = instances_of(Kernel), hold("endless")
    running = attempt(instances, Kernel, "peek", "endless", Task("k", 1))
    await settle()
    attempt(instances, Kernel, "saved", fail("bad"), Task("k", 1)).add_done_callback(lambda task: task.exception())
    await settle()
    waiting = attempt(instances, Kernel, "peek", "waiting", Task("k", 1))
    newer = attempt(instances, Kernel, "peek", "newer", Task("k", 2))
    await settle()
    await instances.free(Task("k", 1))
    await newer
    assert all("interrupted" in str(task.exception()) for task in (running, waiting))
    assert events == ["load", "endless", "bad", "close", "load", "newer"]
    with pytest.raises(RuntimeError, match="outdated"):
        await attempt(instances, Kernel, "peek", "old", Task("k", 1))


async def test_attempt_that_arrives_during_the_free_run_does_not_load_the_key_again() -> None:
    instances, saved = instances_of(Kernel), hold("save")
    await attempt(instances, Kernel, "run", "run", Task("k", 1))
    free = asyncio.create_task(instances.free(Task("k", 1)))
    await settle()
    late = attempt(instances, Kernel, "peek", "late", Task("k", 1))
    await settle()
    saved.set()
    await asyncio.wait([free, late])
    assert "interrupted" in str(late.exception())
    assert events == ["load", "run", "save", "close"] and not instances._entries


@pytest.mark.parametrize("cause", ["drained", "released", "cancellation", "higher fence"])
async def test_shared_method_that_ignores_its_interruption_is_abandoned(cause: str, monkeypatch: Any) -> None:
    go, logged = asyncio.Event(), []
    monkeypatch.setattr(_log, "error", logged.append)

    async def stall(_: Any) -> None:
        while not go.is_set():
            with contextlib.suppress(asyncio.CancelledError):
                await go.wait()
        raise OSError

    instances, actions["stall"] = instances_of(Kernel), stall
    stalled = attempt(instances, Kernel, "peek", "stall", Task("k", 1))
    await settle()
    if cause == "higher fence":
        leaving = attempt(instances, Kernel, "peek", "next", Task("k", 2))
        await settle(5.01)
    else:
        if cause == "cancellation":
            stalled.cancel()
        leaving = asyncio.create_task(instances.free(Task("k", 1), cause))
    await settle(1.9)
    before = list(events)
    await settle(0.2)
    after, has_ended = events[2:], stalled.done()
    go.set()
    await settle()
    await leaving
    assert before == ["load", "stall"] and has_ended
    assert after == (["close", "load", "next"] if cause == "higher fence" else ["save", "close"])
    assert stalled.cancelled() if cause == "cancellation" else "interrupted" in str(stalled.exception())
    assert len(logged) == 1 and "Kernel.peek of the key 'k' is abandoned" in logged[0]
    assert not _shared_calls.abandoned


async def test_shared_method_cannot_end_the_process() -> None:
    async with FakeCluster(app):
        assert "end the process" in (await failure_of(kernel.peek(do("exit", lambda _: sys.exit())))).reason


async def test_shared_call_is_no_change_but_prevents_the_sweep() -> None:
    instances, go = instances_of(Kernel), hold("long")
    attempt(instances, Kernel, "peek", "long", Task("k", 1))
    for seconds, expected in [(11, ["k"]), (9, ["k"]), (2, [])]:
        await settle(seconds)
        await instances.sweep_idle()
        assert list(instances.loaded()) == expected
        go.set()
    assert instances.unsaved == 0


async def test_unknown_version_is_read_from_a_node_and_leaves_the_instance_alone() -> None:
    async def load_state() -> Any:
        return "v2", {"lines": b'["from a node"]'}, {}

    async def read(self: Any) -> Any:
        return self.state.lines

    instances, actions["read"], commits = instances_of(Chat), read, []
    for version, lines in [("", []), ("v1", ["from a node"]), ("", [])]:
        task: Any = Task("k", 1)
        task.stored_version, task.load_state, task.attach_commit = version, load_state, commits.append
        assert await attempt(instances, Chat, "peek", "read", task) == {"output": lines}
    assert [commit.as_message() for commit in commits] == [{"is_shared": True}] * 3
    assert events.count("load") == 1


# State that can't be saved


async def test_worker_that_keeps_its_keys_does_not_leave_when_the_cluster_is_silent() -> None:
    instances = instances_of(KeptChat)
    assert instances.has_nothing_to_lose
    task: Any = Task("k", 1)
    task.stored_version, task.attach_commit = "", lambda _: None
    await attempt(instances, KeptChat, "run", "x", task)
    assert not instances.has_nothing_to_lose


@pytest.mark.parametrize("cause", ["kill", "save=True", "rollback"])
async def test_each_instance_has_another_id(cause: str, caplog: pytest.LogCaptureFixture) -> None:
    target = kernel if cause == "save=True" else chat
    async with FakeCluster(app) as cluster:
        first = await (await limpet.start(target.run, "1")).instance()
        if cause == "kill":
            await cluster.kill_worker()
        else:
            fail("rollback")
            await failure_of(kernel.saved(fail("bad")) if target is kernel else chat.run(fail("bad")))
        second = await asyncio.to_thread(lambda: limpet.blocking.start(target.run, "2").instance())
        assert first and second and second.is_new and second.id != first.id
        assert events.count("load") == 2 and "too old" not in caplog.text


# Streamed values


async def test_values_arrive_in_order_with_the_text() -> None:
    async def stream(self: Any) -> None:
        values = ["a", changed := [1], Memory(), 0, False, date(2030, 1, 2), {"data": b"\xff"}]
        for value in values:
            await self.stream(value)
        changed.append(2)

    actions["stream"] = stream
    async with FakeCluster(app):
        chunks = [chunk async for chunk in await limpet.start(kernel.run, "stream")]
    assert [chunk.value for chunk in chunks] == [None, [1], {"lines": []}, 0, False, None, {"data": b"\xff"}]
    assert [chunk.text for chunk in chunks] == ["a", "", "", "", "", "2030-01-02", ""]
    assert repr(chunks[:2]) == "[Chunk(text='a', restart=False), Chunk(text='', restart=False, value=[1])]"
    assert len(set(chunks)) == len(chunks) - 1  # 0 equals False


@pytest.mark.parametrize(
    ("value", "words"), [(None, "other than None"), (math.nan, "not a finite number"), ([object()], "value.0")]
)
async def test_value_that_json_cannot_carry_is_refused(value: Any, words: str) -> None:
    actions["stream"] = lambda self: self.stream(value)
    async with FakeCluster(app):
        assert words in (await failure_of(kernel.run("stream"))).reason


# Declarations


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"evict": 0}, "evict of Bad is 0"),
        ({"on_stop": "keep"}, "on_stop of Bad is 'keep': must be 'hand_over' or 'keep_until_idle'"),
        ({"version": -1}, "version of Bad is -1"),
        ({"version": 2**31}, "from 0 to 2147483647"),
    ],
)
def test_bad_option_of_a_class(options: dict[str, Any], words: str) -> None:
    with pytest.raises(ValueError, match=words):
        limpet.App().stateful(**options)(type("Bad", (Methods,), {}))


def override(name: str, **options: Any) -> Any:
    async def function(self: Any, name: str) -> None: ...

    cls = limpet.App().stateful(saves="on_leave")(type("Child", (Kernel,), {name: limpet.method(**options)(function)}))
    return declaration_of(cls).cls.methods[name].options


@pytest.mark.parametrize(
    ("name", "options", "words"),
    [
        ("run", {"shared": 1}, "shared is 1"),
        ("run", {"at_most_once": None}, "at_most_once is None"),
        ("run", {"shared": True, "save": True}, "shared=True and save=True"),
        ("saved", {"shared": True}, "shared=True and save=True"),
        ("once", {"retries": 1}, "at_most_once=True and retries=1"),
    ],
)
def test_bad_option_of_a_method(name: str, options: dict[str, Any], words: str) -> None:
    with pytest.raises(ValueError, match=words):
        override(name, **options)


def test_override_keeps_shared_and_at_most_once_unless_it_sets_them() -> None:
    assert override("peek", timeout="1s").shared and not override("peek", shared=False).shared
    assert override("once", timeout="1s").at_most_once and not override("once", at_most_once=False).at_most_once


def test_options_of_a_class_are_registered() -> None:
    @limpet.App().stateful()
    class Plain(limpet.Stateful):
        async def run(self) -> None: ...

    @limpet.App().stateful()
    class Once(limpet.Stateful):
        @limpet.method(at_most_once=True)
        async def Pay(self) -> None: ...

        @limpet.method(at_most_once=True)
        async def book(self) -> None: ...

    plain, only_once, kept = (declaration_of(cls).cls for cls in (Plain, Once, Kept))

    def register(cls: Any, name: str | None) -> Any:
        method = cls.methods.get(name)
        workflow = _workflows.method_workflow("s", method) if method else _workflows.free_workflow("s")
        return _workflows.register(cls, workflow, method)[0]

    workflow = rpc("PutClassWorkflow").request.FromString(register(kept, "once").request).workflow
    once = rpc("PutWorkflow").request.FromString(workflow).tasks[0]
    assert once.HasField("max_reassignments_allowed") and once.max_reassignments_allowed == 0
    assert rpc("PutClassWorkflow").request.FromString(register(kept, "peek").request).options.shared
    header = _workflows.worker_classes({"a": plain, "b": kept, "c": only_once})
    one, other = message_type("WorkerClasses").FromString(header).classes
    assert (one.shared_methods, one.at_most_once_methods) == (["peek"], ["once"])
    assert (other.shared_methods, other.at_most_once_methods) == ([], ["book", "pay"])
    assert (one.space, one.version, one.never_evicts, one.keeps_until_idle) == ("b", 7, True, True)


def test_options_of_a_method_are_registered() -> None:
    @limpet.App().stateful(record=False)
    class Vault(limpet.Stored):
        @limpet.method(retries=4, timeout="1d1s", backoff="1d", start_timeout="1d3s")
        async def slow(self) -> None: ...

        async def plain(self) -> None: ...

    cls = declaration_of(Vault).cls
    for name, want in {"slow": (4, "86401s", 2, 86400, "86403s"), "plain": (0, "60s", 0, 0, "")}.items():
        workflow = _workflows.method_workflow("s", cls.methods[name])
        request = rpc("PutClassWorkflow").request.FromString(
            _workflows.register(cls, workflow, cls.methods[name])[0].request
        )
        [task] = rpc("PutWorkflow").request.FromString(request.workflow).tasks
        assert (
            task.retries,
            task.timeout,
            task.backoff_factor,
            task.backoff_max_seconds,
            task.schedule_timeout,
        ) == want
        assert not task.HasField("max_reassignments_allowed")
        assert (request.options.stored, request.options.unrecorded, request.options.shared) == (True, True, False)
