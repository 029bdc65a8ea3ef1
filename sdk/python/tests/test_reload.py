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
    "constant": (list[int], list, ["A = self.EMPTY", "A.append(n)"]),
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
    async with keys_of(state_type, EMPTY=[]) as keys:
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
async def test_undeclared_limit_and_factory_stay(in_load: bool, caplog: pytest.LogCaptureFixture) -> None:
    async def prepare(self: Any) -> None:
        self.state.recent = deque(self.state.recent, maxlen=4)
        self.state.queues["a"] = deque(self.state.queues["a"], maxlen=2)
        self.state.credit = defaultdict(lambda: 5, self.state.credit)

    async with keys_of(Limits, {"queues": {"a": []}}, **({"load": prepare} if in_load else {})) as keys:
        await (keys.do("pass") if in_load else keys.run(prepare))
        assert ("$limpet.options" in keys.stored(), caplog.messages) == (not in_load, [])
        for n in range(5):
            for end in keys.fail, keys.do:
                await end(f"s = self.state; s.recent.append({n}); s.queues['a'].append({n}); s.credit['{n}'] -= 1")
            await keys.reload()
        stored = keys.stored()
        assert (stored["recent"], stored["queues"], stored["credit"]["4"]) == ([1, 2, 3, 4], {"a": [3, 4]}, 4)


async def test_equal_options_are_stored_once_and_removed_with_their_containers() -> None:
    async with keys_of(Limits, {"$limpet.options": "damaged"}) as keys:
        await keys.do("self.state.queues = {name: deque(maxlen=2) for name in 'abc'}", deque=deque)
        assert keys.stored()["$limpet.options"] == [[["queues", None], 2]]
        assert await keys.run(lambda self: self.state.queues["c"].maxlen, method="peek") == 2
        await keys.do("self.state.queues.clear()")
        assert "$limpet.options" not in keys.stored()


@pytest.mark.parametrize("reloads", [False, True])
@pytest.mark.parametrize("remedy", [None, "type", "load"])
async def test_dict_stores_no_options(remedy: str | None, reloads: bool, caplog: pytest.LogCaptureFixture) -> None:
    async def load(self: Any) -> None:
        if remedy == "load":
            self.state.update({name: deque(items, maxlen=1) for name, items in self.state.items()})

    limited = Annotated[deque[int], AfterValidator(lambda d: deque(d, maxlen=1))]
    async with keys_of(dict[str, limited if remedy == "type" else deque[int]], load=load) as keys:
        await keys.do("self.state['a'] = deque([1], maxlen=1)", deque=deque)
        if reloads:
            await keys.reload()
        await keys.do("self.state['a'].append(2)")
        assert keys.stored() == {"a": [2] if remedy else [1, 2]}
    assert ("state.a" in caplog.text) == (remedy != "type")


@pytest.mark.parametrize("is_declared", [False, True])
async def test_factory_that_computes_must_be_declared(is_declared: bool, caplog: pytest.LogCaptureFixture) -> None:
    numbers = [2, 1]

    def factory() -> int:
        return numbers.pop()

    plain = defaultdict[str, int]
    declared = Annotated[plain, AfterValidator(lambda d: defaultdict(factory, d))]
    async with keys_of(create_model("State", ids=(list[declared if is_declared else plain], []))) as keys:
        await keys.run(lambda self: self.state.ids.append(defaultdict(factory)))
        for name in "ab":
            await keys.do(f"self.state.ids[0]['{name}']")
            await keys.reload()
        assert keys.stored() == {"ids": [{"a": 1, "b": 2} if is_declared else {"a": 0, "b": 0}]}
    assert ("state.ids.0" in caplog.text) != is_declared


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


async def test_random_factory_is_not_stored_as_a_constant() -> None:
    async with keys_of(create_model("State", a=(defaultdict[str, str], defaultdict(str)))) as keys:
        await keys.do("self.state.a.default_factory = lambda: ''.join(r.choice('ab') for _ in 'xx')", r=random)
        assert keys.stored() == {}


async def test_old_key_without_room_for_options_can_change() -> None:
    async def load(self: Any) -> None:
        self.state.queues = {name: deque(maxlen=int(name[0])) for name in self.state.queues}

    async with keys_of(Limits, {"queues": {digit * 300_000: [] for digit in "12"}}, load=load) as keys:
        await keys.do("self.state.best = 1")
        assert keys.stored()["best"] == 1


async def test_stored_deque_above_its_limit_stops_growing() -> None:
    async with keys_of(Limits, {"recent": [1, 2, 3, 4]}) as keys:
        for change, want in ("append(5)", [2, 3, 4, 5]), ("pop()", [2, 3, 4]), ("append(6)", [3, 4, 6]):
            await keys.do(f"self.state.recent.{change}")
            assert keys.stored()["recent"] == want


async def test_object_in_two_places_is_separated_with_one_warning(caplog: pytest.LogCaptureFixture) -> None:
    async with keys_of(dict[str, Any]) as keys:
        for _ in range(2):
            await keys.do("self.state['b'] = self.state['a'] = []")
        await keys.do("self.state['a'].append(1)")
        assert await keys.run(lambda self: list(self.state.items())) == [("a", [1]), ("b", [])]
    assert ["state.a" in line and "state.b" in line for line in caplog.messages] == [True]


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
@pytest.mark.parametrize("way", ["load", "helper", "new_helper", "validator"])
async def test_links_that_each_load_makes_stay(way: str, reloads: bool, caplog: pytest.LogCaptureFixture) -> None:
    async def load(self: Any) -> None:
        if self.state.items:
            self.state.current = self.state.items[-1]

    async def load_with_helper(self: Any) -> None:
        self.state.link()

    class Validated(Selection):
        _link = model_validator(mode="after")(Selection.link)

    add, change = "s = self.state; s.items.append(Item()); s.link()", "self.state.current.count += 1"
    async with {
        "load": keys_of(Selection, load=load),
        "helper": keys_of(Selection, {"items": [{}], "current": {}}, load=load_with_helper),
        "new_helper": keys_of(Selection, load=load_with_helper),
        "validator": keys_of(Validated),
    }[way] as keys:
        for code in "pass" if way == "helper" else add, change, change, add, change:
            await keys.fail(code, Item=Item)
            await keys.do(code, Item=Item)
            if reloads:
                await keys.reload()
        assert [item["count"] for item in keys.stored()["items"]] == [2, 1]
        assert ["state.current" in line for line in caplog.messages] == [True] * (way in ("load", "new_helper"))


async def test_fields_that_load_has_left_apart_keep_no_link() -> None:
    async def load(self: Any) -> None:
        self.items = self.state["a"]

    async with keys_of(dict[str, list[int]], {"a": [], "b": []}, load=load) as keys:
        await keys.do("self.state['b'] = self.items")
        assert await keys.run(lambda self: self.state["a"] is not self.state["b"])


async def test_random_default_of_a_stored_item_stays_the_same() -> None:
    class Identified(BaseModel):
        id: uuid.UUID = Field(default_factory=uuid.uuid4)

    def read(self: Any) -> str:
        return str(self.state["items"][0].id)

    async with keys_of(dict[str, list[Identified]], {"items": [{"unknown": 1}]}) as keys:
        first = await keys.run(read, method="peek")
        await keys.fail("self.state.clear()")
        assert [await keys.run(read, method=method) for method in ("peek", "run", "peek")] == [first] * 3
        assert keys.stored() == {"items": [{"id": first, "unknown": 1}]}


@pytest.mark.parametrize(("key", "first", "warnings"), [("ann", "peek", 1), ("ann", "run", 0), ("new", "peek", 0)])
async def test_shared_call_warns_of_a_random_default_that_is_not_stored(
    key: str, first: str, warnings: int, caplog: pytest.LogCaptureFixture
) -> None:
    class Identified(Item):
        uid: uuid.UUID = Field(default_factory=uuid.uuid4)

    async with keys_of(Identified, {"count": 1}) as keys:
        for method in first, "peek":
            await keys.do("self.state", key, method)
            await keys.reload(key)
    assert ["state.uid" in line for line in caplog.messages] == [True] * warnings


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
        assert await keys.run(ask_thread, method="peek") == 0
        await meeting.wait()
        with pytest.raises(limpet.CallError, match="undo"):
            await changing
        assert await ask_listener() == 0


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
    cls = app.stateful(type("Log", (Base,), members.get(extra, {})))
    async with FakeCluster(app) as cluster:
        await cls.key("ann").add(0)
        instance = cluster.instance(cls, "ann")
        assert [await cls.key("ann").add(number) for number in range(1, 5)] == [bool(extra), True] * 2
        assert cluster.instance(cls, "ann") is instance
        assert list(instance.state.numbers) == [0, 1, 2, 3, 4]


async def test_failed_call_leaves_no_factory_although_load_uses_the_state() -> None:
    class Credit(BaseModel):
        amounts: defaultdict[str, int] = defaultdict(int)

    async def load(self: Any) -> None:
        self.count = len(self.state.amounts)

    async with keys_of(Credit, load=load) as keys:
        await keys.do("self.state.amounts.default_factory = lambda: 100; self.state.amounts['a'] += 1")
        await keys.fail("self.state.amounts.default_factory = lambda: 7")
        await keys.do("self.state.amounts['b'] += 1")
        assert keys.stored()["amounts"] == {"a": 101, "b": 101}


async def test_changed_private_attribute_is_refused_with_its_own_advice() -> None:
    class Hidden(BaseModel):
        count: int = 0
        _calls: int = 0

    async with keys_of(Hidden) as keys:
        assert "private attribute" in await keys.refusal("self.state.count = self.state._calls = 1")
