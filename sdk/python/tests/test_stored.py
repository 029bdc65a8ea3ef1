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

    async def close(self) -> None:
        events.append("close")

    async def say(self, text: str) -> list[str]:
        self.alias.append(text)
        return self.state.lines

    async def run(self) -> None:
        await act("run", self)

    async def remind(self, text: str) -> None:
        self.state.lines.append(text)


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


async def test_a_failed_call_leaves_nothing_and_keeps_the_instance() -> None:
    async with FakeCluster(app) as cluster:
        await Chat.key("k").say("a")
        await failure_of(lambda c: (c.state.lines.append("x"), c.timer("t").remind("x"), c.destroy(), fail()))
        assert await Chat.key("k").say("b") == ["a", "b"]  # the reference from load still works
        assert events == ["load []", "rollback ['a']"]
        assert cluster.timers(Chat, "k") == {}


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
