"""Stored classes in the fake cluster, and the commits that they send."""

import asyncio
import enum
import logging
import math
import uuid
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any, Generic, TypeVar
from zoneinfo import ZoneInfo

import limpet
import pytest
from limpet._state._changes import APPEND, REMOVE, SET
from limpet._state._key_state import Commit, KeyState, Timer
from limpet._state._state_type import StateType
from limpet.testing import FakeCluster
from pydantic import BaseModel, Field, SecretStr, model_validator


class Line(BaseModel):
    text: str


class Memory(BaseModel):
    lines: list[str] = []
    count: int = 0
    loose: Any = None
    ratio: float = 0
    data: bytes = b""
    last: Line | None = None
    secret: SecretStr | None = None
    at: datetime | None = None
    counts: dict[str, int] = {}
    secrets: set[SecretStr] = set()
    visits: dict[datetime, int] = {}


app = limpet.App()
events: list[str] = []
during: dict[str, Callable[[Any], Any]] = {}  # what the method run or a hook does


async def act(name: str, instance: Any) -> None:
    if name in during and asyncio.iscoroutine(result := during[name](instance)):
        await result


@app.stateful(keep="1d")
class Chat(limpet.Stored[Memory]):
    async def load(self) -> None:
        events.append(f"load {self.state.lines}")
        self.alias = self.state.lines
        await act("load", self)

    async def rollback(self) -> None:
        events.append(f"rollback {self.state.lines}")
        await act("rollback", self)

    async def close(self) -> None:
        events.append("close")

    async def say(self, text: str) -> list[str]:
        self.alias.append(text)
        return self.state.lines

    async def run(self) -> None:
        await act("run", self)

    async def remind(self, text: str) -> None:
        self.state.lines.append(text)
        await act("remind", self)


@pytest.fixture(autouse=True)
def reset() -> None:
    events.clear()
    during.clear()


async def run(action: Callable[[Any], Any]) -> None:
    during["run"] = action
    await Chat.key("k").run()


async def failure_of(action: Callable[[Any], Any]) -> limpet.CallError:
    with pytest.raises(limpet.CallError) as caught:
        await run(action)
    return caught.value


async def lines() -> list[str] | None:
    state = await limpet.read_state(Chat, "k")
    return state and state.lines


def fail(_: object = None) -> None:
    raise ValueError("no")


async def test_state_survives_a_killed_worker() -> None:
    async with FakeCluster(app) as cluster:
        assert await lines() is None
        call = await limpet.start(Chat.key("k").say, "a")
        assert await cluster.repeat(call) == ["a"]
        assert await Chat.key("k").say("b") == ["a", "b"]
        assert events == ["load []", "load ['a']"]
        assert await limpet.to_thread(limpet.blocking.read_state, Chat, "k") == Memory(lines=["a", "b"])


async def test_a_failed_call_leaves_nothing_and_keeps_the_instance() -> None:
    async with FakeCluster(app) as cluster:
        await Chat.key("k").say("a")
        await failure_of(lambda c: (c.state.lines.append("x"), c.timer("t").remind("x"), c.destroy(), fail()))
        assert await Chat.key("k").say("b") == ["a", "b"]  # the reference from load still works
        assert events == ["load []", "rollback ['a']"]
        assert cluster.timers(Chat, "k") == {}


async def test_a_cancelled_call_that_returns_leaves_nothing() -> None:
    started = asyncio.Event()

    async def stubborn(chat: Chat) -> None:
        chat.state.lines.append("x")
        started.set()
        with pytest.raises(asyncio.CancelledError):
            await asyncio.Event().wait()

    async with FakeCluster(app):
        during["run"] = stubborn
        call = await limpet.start(Chat.key("k").run)
        await started.wait()
        await call.cancel()
        assert await Chat.key("k").say("a") == ["a"]


async def test_a_refused_commit_is_rolled_back_by_the_next_call() -> None:
    async with FakeCluster(app):
        await Chat.key("k").say("a")
        error = await failure_of(lambda c: [c.state.lines.append("x"), *(c.timer(str(n)).run() for n in range(17))])
        assert error.code == "limpet.state_limit"
        assert await Chat.key("k").say("b") == ["a", "b"]
        assert events == ["load []", "rollback ['a']"]


async def test_an_instance_whose_rollback_fails_is_loaded_again() -> None:
    async with FakeCluster(app):
        during["rollback"] = fail
        assert "no" in (await failure_of(fail)).reason
        assert await Chat.key("k").say("a") == ["a"]
        assert events == ["load []", "rollback []", "close", "load []"]


@pytest.mark.parametrize(
    ("name", "value", "path"),
    [
        ("loose", math.nan, "state.loose"),
        ("ratio", math.inf, "state.ratio"),
        ("loose", {"a": [(1, 2)]}, "state.loose.a.0"),
        ("loose", {1: "a"}, "state.loose"),
        ("loose", datetime(2030, 1, 1, tzinfo=UTC), "state.loose"),
        ("loose", object(), "state.loose"),
        ("count", "many", "state.count"),
        ("count", "5", "state.count"),
        ("lines", ["\ud800"], "state.lines.0"),
        ("last", {"text": "a"}, "state.last"),
        ("secret", SecretStr("a"), "state.secret"),
        ("at", datetime(2030, 1, 1, tzinfo=ZoneInfo("Europe/Berlin")), "state.at"),
        ("visits", {datetime(2030, 1, 1, tzinfo=ZoneInfo("Europe/Berlin")): 1}, "state.visits"),
        ("secrets", {SecretStr("a")}, "state.secrets"),
        ("loose", [Counter("ab")], "state.loose.0"),
        ("counts", defaultdict(int, a=1), "state.counts"),
    ],
)
async def test_a_value_that_would_change_fails_the_call(name: str, value: Any, path: str) -> None:
    async with FakeCluster(app):
        error = await failure_of(lambda chat: setattr(chat.state, name, value))
        assert (error.code, f"{path} " in error.reason) == ("limpet.bad_state", True), error.reason
        assert await lines() is None
        assert await Chat.key("k").say("a") == ["a"]


@pytest.mark.parametrize(
    ("name", "value", "advice"),
    [
        ("loose", [datetime(2030, 1, 1, tzinfo=UTC)], "JSON form"),
        ("loose", [SecretStr("a")], "get_secret_value"),
        ("secret", SecretStr("a"), "get_secret_value"),
        ("secrets", {SecretStr("a")}, "get_secret_value"),
    ],
)
async def test_a_value_that_would_change_gets_advice(name: str, value: Any, advice: str) -> None:
    async with FakeCluster(app):
        assert advice in (await failure_of(lambda chat: setattr(chat.state, name, value))).reason


async def test_exact_values_return() -> None:
    want = Memory(
        lines=['<b>"\\\n\0\u2028😀'], count=2**80, loose={"a": [1.5, True]}, data=b"\xff\0", last=Line(text="")
    )
    want.ratio, want.at = 1, datetime(2030, 1, 1, tzinfo=ZoneInfo("UTC"))
    async with FakeCluster(app):
        await run(lambda chat: setattr(chat, "state", want.model_copy(deep=True)))
        assert await limpet.read_state(Chat, "k") == want


async def test_the_limit_of_a_key() -> None:
    async with FakeCluster(app):
        await Chat.key("k").say("x" * 1_000_000)
        assert (await failure_of(lambda chat: chat.state.lines.append("x" * 50_000))).code == "limpet.state_limit"
        await run(lambda chat: chat.state.lines.clear())
        assert await lines() == []


async def test_state_that_does_not_fit_stays_untouched() -> None:
    async with FakeCluster(app) as cluster:
        await cluster.set_state(Chat, "k", {"count": "many"})
        for _ in range(2):
            error = await failure_of(lambda _: None)
            assert (error.code, "state.count is 'many'" in error.reason) == ("limpet.bad_state", True)
        with pytest.raises(limpet.StateError, match=r"state\.count"):
            await lines()
        assert events == []


async def test_changes_outside_of_methods_are_noticed(caplog: pytest.LogCaptureFixture) -> None:
    def errors() -> list[str]:
        return [record.getMessage() for record in caplog.records if record.levelno == logging.ERROR]

    async with FakeCluster(app) as cluster:
        await Chat.key("k").say("a")
        chat = cluster.instance(Chat, "k")
        for change in [lambda: chat.state.lines.append("x"), lambda: chat.alias.append("x")]:
            caplog.clear()
            change()
            await run(lambda _: None)
            assert ["state.lines" in error for error in errors()] == [True]
        assert await Chat.key("k").say("b") == ["a", "b"]

        caplog.clear()
        kept = chat.state
        await run(lambda c: setattr(c.state, "count", 1))
        kept.ratio = 2
        await run(lambda _: None)
        assert ["state.ratio" in error for error in errors()] == [True]

        async def change_in_thread(_: Chat) -> None:
            await asyncio.get_running_loop().run_in_executor(None, lambda: chat.state.lines.append("x"))

        assert (await failure_of(change_in_thread)).code == "limpet.bad_state"
        for forbidden in [chat.destroy, lambda: chat.timer("t"), lambda: chat.cancel_timer("t")]:
            with pytest.raises(RuntimeError, match="only a method"):
                forbidden()

        caplog.clear()
        chat.alias.append("x")
        await cluster.release(Chat, "k")
        assert len(errors()) == 1
        during["load"] = lambda new: new.state.lines.append("x")
        assert "load has changed state.lines" in (await failure_of(lambda _: None)).reason
        assert await lines() == ["a", "b"]


async def test_timers_fire_once_and_in_order() -> None:
    async with FakeCluster(app) as cluster:
        await run(
            lambda chat: (
                chat.timer("late", at=cluster.now + timedelta(hours=1)).remind("late"),
                chat.timer("a", after="10m").remind("replaced"),
                chat.timer("b", after="10m").remind("b"),
                chat.timer("gone", after="1s").remind("gone"),
            )
        )
        await run(lambda chat: (chat.timer("a", after="10m").remind("a"), chat.cancel_timer("gone")))
        await cluster.kill_worker()
        await cluster.advance("9m59s999ms")
        assert await lines() == []
        await cluster.advance("1ms")
        assert await lines() == ["b", "a"]
        assert [timer.argument for timer in cluster.timers(Chat, "k").values()] == ["late"]
        await cluster.advance("2h")
        assert (await lines(), cluster.timers(Chat, "k")) == (["b", "a", "late"], {})


async def test_a_timer_stays_until_its_call_commits() -> None:
    async with FakeCluster(app) as cluster:
        began, during["remind"] = cluster.now, fail
        await run(lambda chat: chat.timer("t").remind("a"))
        await cluster.advance("6s")
        timer = cluster.timers(Chat, "k")["t"]
        assert (timer.failures, timer.due - began, "no" in str(timer.error)) == (3, timedelta(seconds=14), True)
        during["remind"] = lambda chat: len(chat.state.lines) < 3 and chat.timer("t", after="1m").remind("b")
        await cluster.advance("1h")
        assert await lines() == ["a", "b", "b"]


async def test_a_commit_cancels_the_waiting_call_of_its_timer() -> None:
    async with FakeCluster(app):
        during["remind"] = lambda chat: chat.cancel_timer("b")
        await run(lambda chat: (chat.timer("a").remind("a"), chat.timer("b").remind("b")))
        assert await Chat.key("k").say("c") == ["a", "c"]


@pytest.mark.parametrize(
    ("action", "text"),
    [
        (lambda chat: chat.timer("t", after="1m"), "has no method"),
        (lambda chat: chat.timer("t").load(), "can't call Chat.load"),
        (lambda chat: chat.timer("t").remind(5), "input is 5"),
        (lambda chat: chat.timer("t").remind(), "missing a required argument"),
        (lambda chat: chat.timer("", after="1m"), "name of the timer is ''"),
        (lambda chat: chat.timer("t", after=60), "after is 60"),
        (lambda chat: chat.timer("t", after="3651d"), "after is '3651d'"),
        (lambda chat: chat.timer("t", at=datetime(2030, 1, 1)), "time zone"),
        (lambda chat: chat.timer("t", after="1s", at=datetime.now(UTC)), "only one"),
    ],
)
async def test_a_wrong_timer_fails_the_call(action: Callable[[Any], Any], text: str) -> None:
    async with FakeCluster(app) as cluster:
        assert text in (await failure_of(action)).reason
        assert cluster.timers(Chat, "k") == {}


@pytest.mark.parametrize("delay", ["1.5s", "0.025m", "1s500ms", "0.5s1000.0ms"])
async def test_delay_of_a_timer_can_have_a_fraction(delay: str) -> None:
    async with FakeCluster(app) as cluster:
        await run(lambda chat: chat.timer("t", after=delay).remind("a"))
        await cluster.advance("1499ms")
        assert not await lines()
        await cluster.advance("1ms")
        assert await lines() == ["a"]


@pytest.mark.parametrize(
    ("after", "milliseconds"),
    [
        (timedelta(), 0),
        (timedelta(microseconds=1), 1),
        (timedelta(seconds=1, microseconds=1), 1001),
        (timedelta(days=3), 259_200_000),
        (timedelta(days=3650), 315_360_000_000),
    ],
    ids=str,
)
def test_delay_of_a_timer_is_rounded_up_to_milliseconds(after: timedelta, milliseconds: int) -> None:
    date = datetime(2030, 1, 1, tzinfo=UTC)
    timers: Any = {"after": Timer(after, "run"), "at": Timer(date + after, "run")}
    sent = Commit("", "", False, [], timers, None).as_message()["timers"]
    assert [sent[0]["after_ms"], sent[1]["at_unix_ms"] - 1_893_456_000_000] == [milliseconds] * 2


async def test_keep_counts_from_the_last_call_and_waits_for_timers() -> None:
    async with FakeCluster(app) as cluster:
        await Chat.key("k").say("a")
        await cluster.advance("23h")
        await run(lambda chat: chat.timer("t", after="3d").remind("b"))
        await cluster.advance("3d23h59m59s")
        assert await lines() == ["a", "b"]
        await cluster.advance("1s")
        assert (await lines(), events[-1]) == (None, "close")


async def test_destroy_removes_everything() -> None:
    async with FakeCluster(app) as cluster:
        await cluster.set_state(Chat, "k", {"lines": ["a"], "unknown": 1})
        await run(lambda chat: chat.timer("t", after="1m").remind("x"))
        await run(lambda chat: (chat.timer("u").remind("x"), chat.destroy()))
        assert (await lines(), cluster.timers(Chat, "k"), events) == (None, {}, ["load ['a']", "close"])
        await run(lambda chat: (chat.destroy(), chat.state.lines.append("new")))
        assert await lines() == ["new"]


async def test_keys_are_listed_in_pages() -> None:
    async with FakeCluster(app):
        for key in ["b/2", "a", "b/1", "b/3", "c"]:
            await Chat.key(key).say("x")
        assert await limpet.list_keys(Chat, prefix="b/", limit=2) == ["b/1", "b/2"]
        assert await limpet.list_keys(Chat, prefix="b/", after="b/2") == ["b/3"]
        with pytest.raises(ValueError, match="limit is 0"):
            await limpet.list_keys(Chat, limit=0)


def commit_of(annotation: Any, fields: dict[str, bytes], change: Callable[[Any], Any]) -> Commit:
    state = KeyState(StateType("T", annotation), "T 'k'", "v1", fields)
    state.begin_call()
    change(state.value)
    return state.end_call(None)


@dataclass
class Thread:
    lines: list[Line] = field(default_factory=list)
    title: Line = field(default_factory=lambda: Line(text=""))


STORED = {"lines": b'[{"text":"a","new":1},{"text":"b","new":2}]', "title": b'{"text":"t","new":3}', "unknown": b"1"}


@pytest.mark.parametrize(
    ("change", "want"),
    [
        (lambda state: None, []),
        (lambda state: state.lines.append(Line(text="c")), [("lines", APPEND, b'[{"text":"c"}]')]),
        (lambda state: state.lines.pop(0), [("lines", SET, b'[{"text":"b","new":2}]')]),
        (lambda state: setattr(state.title, "text", "u"), [("title", SET, b'{"new":3,"text":"u"}')]),
    ],
)
def test_a_commit_has_only_the_changes_and_keeps_unknown_members(change: Callable[[Any], Any], want: Any) -> None:
    commit = commit_of(Thread, STORED, change)
    assert (commit.base_version, commit.changes, bool(commit.version)) == ("v1", want, bool(want))


def test_changes_of_a_dict() -> None:
    def change(state: dict[str, Any]) -> None:
        del state["gone"]
        state.update(flag=True, numbers=[1, 23])

    commit = commit_of(dict[str, Any], {"gone": b"1", "flag": b"1", "numbers": b"[1,2]"}, change)
    assert commit.changes == [("flag", SET, b"true"), ("numbers", SET, b"[1,23]"), ("gone", REMOVE, b"")]


def test_an_undeclared_attribute_of_a_dataclass_is_refused_and_rolled_back() -> None:
    state = KeyState(StateType("T", Thread), "T 'k'", "", {})
    state.begin_call()
    state.value.count = 5
    with pytest.raises(limpet.StateError, match=r"state\.count would be lost"):
        state.end_call(None)
    state.roll_back()
    state.begin_call()
    assert state.end_call(None).changes == []


S = TypeVar("S")


class Color(enum.StrEnum):
    RED = "red"


class Box(BaseModel, Generic[S]):
    item: S


@dataclass
class Leaf(Generic[S]):
    item: S


@dataclass
class Tree:
    color: str = ""
    box: Box[int] | None = None
    leaves: list[Leaf[int]] = field(default_factory=list)

    def __post_init__(self) -> None:
        for leaf in self.leaves:
            leaf.parent = self


def test_enums_generics_and_references_to_parents_are_stored() -> None:
    def change(state: Tree) -> None:
        state.color, state.box, state.leaves = Color.RED, Box(item=1), [Leaf[int](2)]
        state.__post_init__()

    changes = commit_of(Tree, {}, change).changes
    assert [one.value for one in changes] == [b'"red"', b'{"item":1}', b'[{"item":2}]']


def test_an_unknown_number_keeps_its_digits() -> None:
    stored = {"lines": b"[]", "title": b'{"text":"t","new":12345678901234567890.12}'}
    commit = commit_of(Thread, stored, lambda state: setattr(state.title, "text", "u"))
    assert commit.changes == [("title", SET, b'{"new":12345678901234567890.12,"text":"u"}')]


async def test_the_fake_sorts_and_checks_top_level_names_like_a_node() -> None:
    own = limpet.App()

    @own.stateful()
    class Names(limpet.Stored[dict[str, int]]):
        async def add(self, name: str) -> None:
            self.state[name] = 1

    async with FakeCluster(own):
        await Names.key("k").add("b")
        await Names.key("k").add("a")
        for name in ["", "x" * 257]:
            with pytest.raises(limpet.CallError, match="1 to 256 bytes"):
                await Names.key("k").add(name)
        assert list(await limpet.read_state(Names, "k")) == ["a", "b"]


def test_a_default_that_differs_each_time_is_stored_by_the_first_call() -> None:
    class Identified(BaseModel):
        id: uuid.UUID = Field(default_factory=uuid.uuid4)
        title: Line = Line(text="")

    stored = {"title": b'{"new":3,"text":"t"}'}
    assert [change.name for change in commit_of(Identified, stored, lambda _: None).changes] == ["id"]


def test_a_validator_can_change_the_shape() -> None:
    class Renamed(BaseModel):
        messages: list[Line] = []
        lines: list[str] = []
        title: Line = Line(text="")

        @model_validator(mode="after")
        def convert(self) -> "Renamed":
            self.messages, self.lines = [*(Line(text=text) for text in self.lines), *self.messages], []
            return self

    stored = {"lines": b'["a"]', "title": b'{"new":3,"text":"t"}'}
    commit = commit_of(Renamed, stored, lambda state: state.messages.append(Line(text="b")))
    assert commit.changes == [("messages", SET, b'[{"text":"a"},{"text":"b"}]'), ("lines", SET, b"[]")]


class Base(limpet.Stored[S], Generic[S]):
    async def get(self) -> str:
        return type(self.state).__name__


async def test_the_type_of_the_state_is_inherited() -> None:
    own = limpet.App()
    typed = own.stateful(name="typed")(type("Typed", (Base,), {"__orig_bases__": (Base[Thread],)}))
    untyped = own.stateful(name="untyped")(type("Untyped", (Base,), {}))
    async with FakeCluster(own):
        assert [await cls.key("k").get() for cls in (typed, untyped)] == ["Thread", "dict"]


def test_declarations_that_are_refused() -> None:
    async def call(self: object) -> None: ...

    def declare(base: Any, options: dict[str, Any] | None = None, **members: Any) -> None:
        class Thing(base):
            async def go(self) -> None: ...

        limpet.App().stateful(**options or {})(type("Thing", (Thing,), members))

    for attempt, text in [
        (lambda: declare(limpet.Stored[Line]), "state.text is missing"),
        (lambda: declare(limpet.Stored[list[str]]), "must be a pydantic model"),
        (lambda: declare(limpet.Stored[Memory], destroy=call), "Thing.destroy needs another name"),
        (lambda: declare(limpet.Stored[Memory], {"fenced": True}), "fenced of Thing"),
        (lambda: declare(limpet.Stateful, {"keep": "1d"}), "keep of Thing"),
        (lambda: declare(limpet.Stored[Memory], {"record": 0}), "record of Thing"),
        (lambda: limpet.method(backoff="1m"), "no retries"),
        (lambda: declare(limpet.Stored[Memory], call=limpet.method(save=True)(call)), "has save=True: remove it"),
    ]:
        with pytest.raises((TypeError, ValueError), match=text):
            attempt()
    with pytest.raises(AttributeError, match="can't be called from outside"):
        Chat.key("k").destroy()
