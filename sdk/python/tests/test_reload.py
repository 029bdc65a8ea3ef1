"""A key behaves the same with and without a reload between any two calls."""

import asyncio
import enum
import functools
import math
import random
import re
import uuid
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field
from datetime import datetime
from typing import Annotated, Any, Generic, TypeVar

import limpet
import pytest
from limpet.testing import FakeCluster
from pydantic import AfterValidator, BaseModel, Field, PrivateAttr, create_model, model_validator
from scripted import keys_of
from typing_extensions import TypedDict


class Color(enum.StrEnum):
    RED = "red"


class Item(BaseModel):
    count: int = 0
    tags: list[int] = []

    @functools.cached_property
    def total(self) -> int:
        return sum(self.tags)


@dataclass(frozen=True)
class Frozen:
    ratio: float = 0.0
    tags: list[int] = field(default_factory=list)


class Pair(TypedDict, total=False):
    x: int
    y: int


Queue = Annotated[deque[int], Field(default_factory=deque)]

# The type of a field, its default, and statements. A and B stand for two such fields, and n is a random number.
KINDS: dict[str, tuple[Any, Any, list[str]]] = {
    "list": (list[int], list, ["A.append(n)", "A = A[1:]", "A.reverse()"]),
    "twice": (list[list[int]], list, ["A = B", "A = [[n]] * 2", "A.extend(B[:1])", "A[0].append(n)"]),
    "deque": (deque[int], lambda: deque(maxlen=2), ["A.extend([n, n])", "A.appendleft(n)", "A = deque()"]),
    "factory": (defaultdict[int, int], lambda: defaultdict(lambda: 100), ["A[n] += 1", "A.clear()"]),
    "nested": (defaultdict[int, Queue], lambda: defaultdict(lambda: deque(maxlen=1)), ["A[n % 2].append(n)"]),
    "own_limit": (
        list[deque[int]],
        lambda: [deque(maxlen=1)],
        ["A.append(deque(maxlen=n % 3))", "A.append(deque())", "A[-1].extend([n, n])", "A.reverse()", "A += B[:1]"],
    ),
    "own_factory": (
        defaultdict[int, int],
        lambda: defaultdict(int),
        ["A = defaultdict(lambda: n)", "A = defaultdict([n].__len__)", "A.default_factory = int", "A = B", "A[n] += 1"],
    ),
    "own_nested": (
        defaultdict[int, Queue],
        lambda: defaultdict(deque),
        ["A = defaultdict(lambda: deque(maxlen=n % 3), B)", "A[n % 2].extend([n, n])"],
    ),
    "number": (float, float, ["A = n", "A = -0.0", "A = True", "A *= 2"]),
    "infinity": (float, lambda: math.inf, ["A = min(A, n + 0.5)", "A = -B"]),
    "enum": (dict[str, str], dict, ["A[Color.RED] = 'a'", "A[str(n)] = Color.RED", "A.popitem()"]),
    "set": (set[int], set, ["A.add(8 * n)", "A.update(range(n))", "out(A.pop())"]),
    "unset": (Item, Item, ["A = Item(count=n)", "out(A.model_dump(exclude_unset=True))"]),
    "cached": (Item, Item, ["A.tags.append(n)", "out(A.total)"]),
    "frozen": (tuple[Frozen, ...], tuple, ["A = (Frozen(n), *B[:2])", "A[0].tags.append(n)"]),
    "order": (Pair, dict, ["A['y'] = n", "A['x'] = n", "A.clear()"]),
    "ordered": (OrderedDict[int, int], OrderedDict, ["A[n % 3] = n", "A.move_to_end(n % 3)"]),
    "counter": (Counter[str], Counter, ["A[str(n)] += 1", "A[Color.RED] += 2", "A -= B"]),
    "date": (datetime | None, lambda: None, ["A = datetime(2030, 1, 1, n, tzinfo=UTC, fold=n % 2)"]),
    "any": (Any, dict, ["A = {'k': [B, n]}", "A = (n,)", "A = float(n)", "A = b'\\xff'"]),
}
Call = tuple[str, str, str, int]  # the key, the method, the code and n


def generate(dice: random.Random, kinds: list[str], extra: Any) -> tuple[Any, list[Call]]:
    fields: Any = {
        f"{kind}{number}": (KINDS[kind][0], Field(default_factory=KINDS[kind][1])) for kind in kinds for number in "12"
    }

    def statement() -> str:
        kind = dice.choice(kinds)
        first, second = (f"self.state.{kind}{number}" for number in dice.sample("12", 2))
        return dice.choice(KINDS[kind][2]).replace("A", first).replace("B", second)

    calls = []
    for _ in range(25):
        ending = dice.choices(["pass", "1 / 0", "self.destroy()"], [20, 4, 1])[0]
        code = "; ".join([*(statement() for _ in range(dice.randrange(4))), ending])
        calls.append((dice.choice(["ann", "bob"]), dice.choice(["run"] * 5 + ["peek"]), code, dice.randrange(10)))
    return create_model("State", __config__={"extra": extra}, **fields), calls


def show(state: Any) -> str:
    return re.sub("<function .*? at .*?>", "", repr(state))


async def observe(state_type: Any, calls: list[Call], reloads: list[bool]) -> dict[str, list[Any]]:
    seen = defaultdict(list)
    async with keys_of(state_type) as keys:
        for (key, method, code, n), reload in zip(calls, reloads, strict=False):
            if reload:
                await keys.reload(key)
            try:
                await keys.do(f"out(show(self.state)); {code}", key, method, **globals(), n=n, out=seen[key].append)
            except limpet.CallError as error:
                seen[key].append(error.code)
            seen[key].append((code, keys.stored(key)))
    return seen


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("kind", KINDS)
async def test_key_depends_neither_on_reloads_nor_on_other_keys(kind: str, seed: int) -> None:
    dice = random.Random(f"{kind}{seed}")
    state_type, calls = generate(dice, [kind, *dice.sample(list(KINDS), seed % 3)], "forbid" if seed % 2 else "ignore")
    expected = await observe(state_type, calls, [False] * len(calls))
    assert await observe(state_type, calls, [True] * len(calls)) == expected
    alone = await observe(
        state_type, [call for call in calls if call[0] == "ann"], [dice.random() < 0.3 for _ in calls]
    )
    assert alone["ann"] == expected["ann"]


@dataclass
class Limits:
    recent: deque[int] = field(default_factory=lambda: deque(maxlen=3))
    credit: defaultdict[str, int] = field(default_factory=lambda: defaultdict(lambda: 100))
    best: float = math.inf
    queues: dict[str, deque[int]] = field(default_factory=dict)


async def test_declared_limit_factory_and_infinity_survive() -> None:
    async with keys_of(dict[str, Limits]) as keys:
        await keys.do("self.state['a'] = Limits()", Limits=Limits)
        for n in range(5):
            await keys.reload()
            await keys.do(f"a = self.state['a']; a.recent.append({n}); a.credit['{n % 2}'] -= 1")
        state = await limpet.read_state(keys.cls, "ann")
        assert state["a"] == Limits(deque([2, 3, 4]), {"0": 97, "1": 98})


@pytest.mark.parametrize("in_load", [False, True])
@pytest.mark.parametrize(
    ("code", "problem"),
    [
        ("s.recent = deque(s.recent, maxlen=4)", "state.recent has a maxlen"),
        ("s.queues['a'] = deque(maxlen=2)", "state.queues.a has a maxlen"),
        ("s.credit = defaultdict(lambda: 5)", "state.credit has another factory"),
        ("s.credit.default_factory = int", "state.credit has another factory"),
    ],
)
async def test_undeclared_limit_or_factory_is_refused(code: str, problem: str, in_load: bool) -> None:
    async def load(self: Any) -> None:
        exec(code if in_load else "", globals(), {"s": self.state})

    async with keys_of(Limits, {"queues": {"a": []}}, load=load) as keys:
        reason = await keys.refusal("pass" if in_load else f"s = self.state; {code}", **globals())
        assert problem in reason and (".clear()" if "another" in problem else "default_factory=lambda: ") in reason
        await keys.do("s = self.state; s.recent += range(5); s.queues['a'] += range(3); s.credit['a'] += 1")
        stored = keys.stored()
        assert (stored["recent"], stored["queues"], stored["credit"]) == ([2, 3, 4], {"a": [0, 1, 2]}, {"a": 101})


STORED_OPTIONS = [[["credit"], ["value", 5]], [["queues", None], 2], [["recent"], 4]]


@pytest.mark.parametrize("reloads", [False, True])
async def test_stored_options_keep_their_meaning(reloads: bool) -> None:
    async with keys_of(Limits, {"queues": {"a": []}, "$limpet.options": STORED_OPTIONS}) as keys:
        for n in range(5):
            for end in keys.fail, keys.do:
                await end(f"s = self.state; s.recent.append({n}); s.queues['a'].append({n}); s.credit['{n}'] -= 1")
            if reloads:
                await keys.reload()
        stored = keys.stored()
        assert (stored["recent"], stored["queues"], stored["credit"]["4"]) == ([1, 2, 3, 4], {"a": [3, 4]}, 4)
        assert stored["$limpet.options"] == STORED_OPTIONS
        assert await keys.run(lambda self: self.state.queues["a"].maxlen, method="peek") == 2
        assert "state.recent" in await keys.refusal("self.state.recent = deque(maxlen=9)", deque=deque)


async def test_stored_options_follow_their_containers_and_end_with_them() -> None:
    model = create_model("State", queues=(list[deque[int]], []))
    async with keys_of(model, {"queues": [[], [], []], "$limpet.options": [[["queues", 1], 2]]}) as keys:
        await keys.do("del self.state.queues[0]")
        await keys.reload()
        assert await keys.run(lambda self: [queue.maxlen for queue in self.state.queues]) == [2, None]
        await keys.do("del self.state.queues[0]")
        assert keys.stored() == {"queues": [[]]}


async def test_stored_factory_gives_its_limit_to_new_items() -> None:
    model = create_model("State", a=(defaultdict[str, Queue], defaultdict(deque)))
    async with keys_of(model, {"a": {}, "$limpet.options": [[["a"], ["deque", 1]]]}) as keys:
        for _ in range(2):
            await keys.do("self.state.a['x'] += [1, 2]")
            await keys.reload()
        assert keys.stored()["a"] == {"x": [2]}


async def test_damaged_options_are_removed() -> None:
    async with keys_of(Limits, {"$limpet.options": "damaged"}) as keys:
        await keys.do("self.state.recent.append(1)")
        assert "$limpet.options" not in keys.stored()


@pytest.mark.parametrize("reloads", [False, True])
async def test_type_of_an_item_can_declare_its_limit(reloads: bool) -> None:
    async with keys_of(dict[str, Annotated[deque[int], AfterValidator(lambda d: deque(d, maxlen=1))]]) as keys:
        await keys.do("self.state['a'] = deque([1], maxlen=1)", deque=deque)
        if reloads:
            await keys.reload()
        await keys.do("self.state['a'].append(2)")
        assert keys.stored() == {"a": [2]}


async def test_type_of_an_item_can_declare_a_factory_that_computes() -> None:
    factory = [2, 1].pop
    declared = Annotated[defaultdict[str, int], AfterValidator(lambda d: defaultdict(factory, d))]
    async with keys_of(create_model("State", ids=(list[declared], []))) as keys:
        await keys.run(lambda self: self.state.ids.append(defaultdict(factory)))
        for name in "ab":
            await keys.do(f"self.state.ids[0]['{name}']")
            await keys.reload()
        assert keys.stored() == {"ids": [{"a": 1, "b": 2}]}


@dataclass
class Computed:
    n: int = 1
    recent: deque[int] = field(default_factory=deque)
    ids: defaultdict[str, int] = field(default_factory=defaultdict)
    credit: defaultdict[str, int] = field(default_factory=defaultdict)
    tickets: defaultdict[str, list[int]] = field(default_factory=defaultdict)

    def __post_init__(self) -> None:
        self.recent = deque(self.recent, maxlen=self.n)
        self.ids.default_factory = self.ids.__len__
        self.credit.default_factory = lambda: self.n
        self.tickets.default_factory = self.next_ticket

    def next_ticket(self) -> list[int]:
        self.n += 1
        return [self.n]


@pytest.mark.parametrize("reloads", [False, True])
async def test_options_of_a_validator_follow_the_state(reloads: bool, caplog: pytest.LogCaptureFixture) -> None:
    code = "s = self.state; s.tickets[k], s.credit[k], s.ids[k], s.ids[k * 2]; s.recent.append(s.n)"
    async with keys_of(Computed, {"$limpet.options": [[["recent"], 0]]}) as keys:
        for name in "ab":
            await keys.fail(code, k=name)
            await keys.do(code, k=name)
            if reloads:
                await keys.reload()
        assert keys.stored() == {
            "n": 3,
            "recent": [2, 3],
            "ids": {"a": 0, "aa": 1, "b": 2, "bb": 3},
            "credit": {"a": 2, "b": 3},
            "tickets": {"a": [2], "b": [3]},
        }
    assert caplog.messages == []


@dataclass
class UnhashableFactory:
    def __call__(self) -> list[int]:
        return []


@pytest.mark.parametrize("factory", [list, UnhashableFactory()])
async def test_stored_factory_ends_with_its_type_of_items(factory: Any) -> None:
    model = create_model("State", a=(defaultdict[str, list[int]], defaultdict(factory)))
    async with keys_of(model, {"a": {"x": []}, "$limpet.options": [[["a"], ["deque", 3]]]}) as keys:
        await keys.do("self.state.a['y'].append(1)")
        assert keys.stored() == {"a": {"x": [], "y": [1]}}


async def test_stored_deque_above_its_limit_stops_growing() -> None:
    async with keys_of(Limits, {"recent": [1, 2, 3, 4]}) as keys:
        for change, want in ("append(5)", [2, 3, 4, 5]), ("pop()", [2, 3, 4]), ("append(6)", [3, 4, 6]):
            await keys.do(f"self.state.recent.{change}")
            assert keys.stored()["recent"] == want


@pytest.mark.parametrize(
    ("code", "first", "second", "line"),
    [
        ("s['b'] = s['a']", "state.a", "state.b", "self.state['b']"),
        ("s['a'] = [[]] * 2", "state.a.0", "state.a.1", "self.state['a'][1]"),
        ("s['a'].append(new := {}); s['b'] = {'c': new}", "state.a.0", "state.b.c", "self.state['b']['c']"),
    ],
)
async def test_object_in_two_places_is_refused(code: str, first: str, second: str, line: str) -> None:
    async with keys_of(dict[str, Any], {"a": []}) as keys:
        reason = await keys.refusal(f"s = self.state; {code}")
        assert f"{second} is the same object as {first}," in reason and f"{line} = copy.deepcopy(" in reason
        await keys.do("self.state['a'].append(1)")
        assert keys.stored() == {"a": [1]}


async def test_links_that_the_type_makes_stay(caplog: pytest.LogCaptureFixture) -> None:
    class Indexed(BaseModel):
        items: list[Item] = [Item()]
        _first: Item = PrivateAttr()

        def model_post_init(self, context: Any) -> None:
            self._first = self.items[0]

    async with keys_of(Indexed) as keys:
        for end in keys.do, keys.fail, keys.do, keys.do:
            await end("self.state._first.count += 1")
        assert (keys.stored()["items"][0]["count"], caplog.messages) == (3, [])


class Selection(BaseModel):
    items: list[Item] = []
    current: Item | None = None

    def link(self) -> "Selection":
        self.current = self.items[-1] if self.items else None
        return self


@pytest.mark.parametrize("reloads", [False, True])
async def test_links_that_a_validator_makes_stay(reloads: bool) -> None:
    class Validated(Selection):
        _link = model_validator(mode="after")(Selection.link)

    add, change = "s = self.state; s.items.append(Item()); s.link()", "self.state.current.count += 1"
    async with keys_of(Validated) as keys:
        for code in add, change, change, add, change:
            await keys.fail(code, Item=Item)
            await keys.do(code, Item=Item)
            if reloads:
                await keys.reload()
        assert [item["count"] for item in keys.stored()["items"]] == [2, 1]


async def test_link_that_load_makes_is_refused() -> None:
    async def load(self: Any) -> None:
        self.state.link()

    async with keys_of(Selection, {"items": [{}], "current": {}}, load=load) as keys:
        assert "model_validator" in await keys.refusal("self.state.current.count += 1")


async def test_shared_call_does_not_take_another_order_of_a_set_for_a_change() -> None:
    async with keys_of(dict[str, set[int]]) as keys:
        await keys.do("s = self.numbers = self.state['a'] = set(range(64)); s -= set(range(64)) - {1, 8}")
        await keys.do("self.state", method="peek")


async def test_random_default_of_a_stored_item_stays_the_same() -> None:
    class Identified(BaseModel):
        id: uuid.UUID = Field(default_factory=uuid.uuid4)

    def read(self: Any) -> str:
        return str(self.state["items"][0].id)

    async with keys_of(dict[str, list[Identified]], {"items": [{"unknown": 1}]}) as keys:
        seen: list[Any] = []
        await keys.fail("seen.append(read(self)); self.state.clear()", seen=seen, read=read)
        [first] = seen
        assert [await keys.run(read, method=method) for method in ("run", "peek")] == [first] * 2
        assert keys.stored() == {"items": [{"id": first, "unknown": 1}]}


class Entry(BaseModel, frozen=True):
    text: str = ""
    token: str = Field(default_factory=lambda: uuid.uuid4().hex, alias="Token")


class Journal(BaseModel):
    count: int = 0
    uid: uuid.UUID = Field(default_factory=uuid.uuid4)
    entries: dict[int, tuple[Entry, ...]] = {}


OLD_JOURNAL = {"count": 1, "entries": {"7": [{"text": "a"}, {"text": "b", "Token": "stored"}]}}


@pytest.mark.parametrize(
    ("code", "name"),
    [
        ("str(s.uid)", "state.uid"),
        ("s.uid.hex", "state.uid"),
        ("s.uid == 1", "state.uid"),
        ("isinstance(s.uid, str)", "state.uid"),
        ("s.model_dump_json()", "state.uid"),
        ("s.model_copy(deep=True).uid.int", "state.uid"),
        ("try: hash(s.uid)\nexcept Exception: pass", "state.uid"),
        ("'x' + s.entries[7][0].token", "state.entries.7.0.token"),
        ("''.join([s.entries[7][0].token])", "state.entries.7.0.token"),
    ],
)
async def test_shared_call_can_use_a_random_default_only_once_it_is_stored(code: str, name: str) -> None:
    code = f"s = self.state\n{code}"
    async with keys_of(Journal, OLD_JOURNAL) as keys:
        reason = await keys.refusal(code, method="peek")
        assert f"{name} of Thing 'ann' has a default that differs" in reason and "isn't shared" in reason
        await keys.do("str(self.state.uid)", "new key", "peek")
        await keys.do("pass")
        await keys.do(code, method="peek")


async def test_shared_call_reads_the_fields_beside_a_random_default_but_can_not_return_it() -> None:
    def read(self: Any) -> Any:
        first, second = self.state.entries[7]
        return self.state.model_dump(include={"count"}), first.text, second.token

    @limpet.method(shared=True)
    async def whole(self: Any) -> Journal:
        return self.state

    @limpet.method(shared=True)
    async def uid(self: Any) -> uuid.UUID:
        return self.state.uid

    async with keys_of(Journal, OLD_JOURNAL, whole=whole, uid=uid) as keys:
        assert await keys.run(read, method="peek") == ({"count": 1}, "a", "stored")
        assert "has changed state.count" in await keys.refusal("self.state.count += 1", method="peek")
        for method in keys.cls.key("ann").whole, keys.cls.key("ann").uid:
            with pytest.raises(limpet.CallError, match="has a default that differs"):
                await method()


async def test_errors_show_a_cure_that_the_program_lacks() -> None:
    class Credits(Item):
        left: defaultdict[str, int] = Field(default_factory=lambda: defaultdict(lambda: 100))

    async with keys_of(Credits) as keys:
        reason = await keys.refusal("self.state.left = defaultdict(lambda: 100)", defaultdict=defaultdict)
        assert "self.state.left.clear()" in reason
        assert "int(value)" in await keys.refusal("self.state.count = True")


async def test_thread_and_listener_see_the_changes_of_the_running_method() -> None:
    questions: asyncio.Queue[asyncio.Future[int]] = asyncio.Queue()

    async def listen(self: Any) -> None:
        while True:
            (await questions.get()).set_result(self.state.count)

    async def load(self: Any) -> None:
        self.listener = asyncio.create_task(listen(self))

    def ask_listener() -> asyncio.Future[int]:
        questions.put_nowait(answer := asyncio.Future())
        return answer

    def ask_thread(self: Any) -> asyncio.Future[int]:
        return asyncio.get_running_loop().run_in_executor(None, lambda: self.state.count)

    async def change(self: Any) -> None:
        state = self.state
        for state.count in 1, 2:
            assert [await ask_thread(self), await ask_listener()] == [state.count] * 2
        await meeting.wait()
        await meeting.wait()
        raise limpet.AppError("undo", "undo")

    async with keys_of(Item, load=load) as keys, asyncio.timeout(60):
        meeting, changing = asyncio.Barrier(2), asyncio.create_task(keys.run(change))
        await meeting.wait()
        with pytest.raises(limpet.CallError, match=r"limpet\.to_thread"):
            await keys.run(ask_thread, method="peek")
        assert await keys.run(lambda self: limpet.to_thread(lambda: self.state.count), method="peek") == 0
        await meeting.wait()
        with pytest.raises(limpet.CallError, match="undo"):
            await changing
        assert await ask_listener() == 0


async def test_thread_gets_no_outdated_state_while_the_method_has_left_it_invalid() -> None:
    async def change(self: Any) -> None:
        self.state.count = "many"
        await asyncio.get_running_loop().run_in_executor(None, lambda: self.state.count)

    async with keys_of(Item) as keys:
        with pytest.raises(limpet.CallError, match=r"left it invalid: state\.count"):
            await keys.run(change)


T, U = TypeVar("T"), TypeVar("U")


class Page(BaseModel, Generic[T]):
    items: list[T] = []


class Store(limpet.Stored[Page[T]], Generic[T]):
    async def add(self, item: T) -> "list[Page[T]] | None":
        self.state.items.append(item)
        return [self.state]


class ListStore(Store[list[U]]):
    pass


async def test_generic_bases_get_their_type_arguments() -> None:
    app = limpet.App()

    @app.stateful
    class Items(ListStore[Item]):
        pass

    async with FakeCluster(app) as cluster:
        await Items.key("k").add([Item(count=1)])
        await cluster.release(Items, "k")
        [page] = await Items.key("k").add([Item(count=2)])
        assert [item.count for [item] in page.items] == [1, 2]


class Recent(BaseModel):
    numbers: deque[int] = deque()


@pytest.mark.parametrize("extra", [None, "attribute", "slot", "cache", "load", "save", "rollback", "close"])
async def test_fake_reloads_state_unless_the_instance_can_refer_to_it(extra: str | None) -> None:
    seen: list[Any] = [None]

    class Base(limpet.Stored[Recent]):
        async def add(self, number: int) -> bool:
            seen.append(self.state.numbers)
            self.state.numbers.append(number)
            if extra in ("attribute", "slot"):
                self.numbers = self.state.numbers
            return seen[-1] is seen[-2]

    async def hook(self: Any) -> None:
        pass

    members = {name: {name: hook} for name in ("load", "save", "rollback", "close")}
    members |= {"slot": {"__slots__": ["numbers"]}, "cache": {"_find": functools.cache(lambda self: self.state)}}
    app = limpet.App()
    cls = app.stateful(saves="on_leave" if extra == "save" else None)(type("Log", (Base,), members.get(extra, {})))
    async with FakeCluster(app) as cluster:
        await cls.key("ann").add(0)
        instance = cluster.instance(cls, "ann")
        assert [await cls.key("ann").add(number) for number in range(1, 5)] == [bool(extra), True] * 2
        assert cluster.instance(cls, "ann") is instance
        assert list(instance.state.numbers) == [0, 1, 2, 3, 4]


async def test_changed_private_attribute_is_refused_with_its_own_advice() -> None:
    class Hidden(BaseModel):
        count: int = 0
        _calls: int = 0

    async with keys_of(Hidden) as keys:
        assert "private attribute" in await keys.refusal("self.state.count = self.state._calls = 1")
