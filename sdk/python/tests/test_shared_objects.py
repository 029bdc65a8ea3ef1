"""A call fails if its state has a mutable object that another key, or the defaults of a class, have had."""

import asyncio
import contextvars
import copy
import enum
import functools
import gc
import weakref
from collections import deque
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Annotated, Any

import limpet
import pydantic_core
import pytest
from limpet._state import _owners, _ownership, _running_calls
from limpet._state._key_state import KeyState
from limpet._state._objects import find_objects, find_places
from limpet._state._owners import Owners, owners
from limpet._state._references import can_instance_reach
from limpet._state._state_type import StateType
from pydantic import AfterValidator, BaseModel, Field, PlainSerializer, PlainValidator, PrivateAttr, create_model
from scripted import Keys, keys_of

TAKE = "self.state.lines = shared"
ADD = f"{TAKE}; self.state.lines.append(self.key)"


class Cart(BaseModel):
    lines: list[str] = []
    groups: dict[str, list[str]] = {}


async def lines_of(keys: Keys, key: str = "ann") -> list[str]:
    return await keys.run(lambda self: list(self.state.lines), key)


@pytest.mark.parametrize(
    ("code", "name", "line"),
    [
        ("self.state.lines = shared.lines", "state.lines", "self.state.lines"),
        ("self.state.groups = {**shared.groups}", "state.groups.g", "self.state.groups['g']"),
        ("self.state = shared", "state", "self.state"),
        ("self.state = shared.model_copy()", "state.lines", "self.state.lines"),
    ],
)
async def test_second_key_is_refused_although_nothing_has_changed(code: str, name: str, line: str) -> None:
    shared = Cart(groups={"g": []})
    async with keys_of(Cart) as keys:
        await keys.do(code, shared=shared)
        reason = await keys.refusal(code, "bob", shared=shared)
    assert f": {name} is a mutable object that another key" in reason and f"{line} = copy.deepcopy(" in reason
    assert "ann" not in reason


async def test_key_with_the_same_name_in_a_class_with_the_same_name_is_another_key() -> None:
    shared: list[str] = []
    async with keys_of(Cart) as first, keys_of(Cart) as second:
        await first.do(ADD, shared=shared)
        await second.refusal(TAKE, shared=shared)


@pytest.mark.parametrize("end", ["fails", "is cancelled", "leaves", "destroys", "removes", "is shared"])
async def test_object_of_a_key_stays_refused(end: str) -> None:
    shared: list[str] = []

    has_taken = asyncio.Event()

    async def hang(self: Any) -> None:
        self.state.lines = shared
        has_taken.set()
        await asyncio.Event().wait()

    async with keys_of(Cart, hang=hang) as keys:
        if end == "fails":
            await keys.fail(ADD, shared=shared)
        elif end == "is cancelled":
            call = await limpet.start(keys.cls.key("ann").hang)
            await has_taken.wait()
            keys.cluster.cancel(call)
        elif end == "is shared":
            with pytest.raises(limpet.CallError):
                await keys.do(ADD, method="peek", shared=shared)
        else:
            await keys.do(f"{ADD}; self.destroy()" if end == "destroys" else ADD, shared=shared)
            await keys.do("self.state.lines = []" if end == "removes" else "pass")
        await keys.reload()
        gc.collect()
        for _ in range(100):  # enough for searches for garbage
            await keys.do("self.state.lines = []", "eve")
        await keys.refusal(TAKE, "bob", shared=shared)


async def test_key_can_take_its_own_object_again_until_another_key_has_had_it() -> None:
    shared: list[str] = []
    async with keys_of(Cart) as keys:
        await keys.fail(TAKE, shared=shared)
        await keys.do(ADD, shared=shared)
        await keys.reload()
        await keys.do(ADD, shared=shared)
        await keys.refusal(ADD, "bob", shared=shared)
        await keys.refusal(TAKE, shared=shared)
        assert keys.stored()["lines"] == ["ann", "ann"]


@pytest.mark.parametrize("reader", ["method", "shared method", "step", "background task"])
async def test_object_that_the_library_has_decoded_belongs_to_its_key(reader: str) -> None:
    cache: list[Any] = []

    async def remember(self: Any) -> None:
        cache.append(self.state.lines)

    async with keys_of(Cart, {"lines": ["secret"]}) as keys:
        if reader == "background task":
            await keys.do("pass")
            await remember(keys.cluster.instance(keys.cls, "ann"))
        elif reader == "step":
            await keys.run(lambda self: limpet.step("remember", remember, self))
        else:
            await keys.run(remember, method="run" if reader == "method" else "peek")
        await keys.refusal("self.state.lines = cache[0]", "bob", cache=cache)
        assert await lines_of(keys) == ["secret"]


@pytest.mark.parametrize("part", ["self.state", "self.state.groups", "self.state.groups['g']"])
async def test_each_part_of_the_copy_of_a_shared_call_belongs_to_its_key(part: str) -> None:
    cache: list[Any] = []
    async with keys_of(Cart, {"groups": {"g": ["secret"]}}) as keys:
        await keys.do(f"cache.append({part})", method="peek", cache=cache)
        await keys.refusal(f"{part} = cache[0]", "bob", cache=cache)


async def test_equal_object_that_load_or_a_shared_method_assigns_counts() -> None:
    shared: list[str] = []

    async def load(self: Any) -> None:
        if self.key != "eve":
            self.state.lines = shared

    async with keys_of(Cart, load=load) as keys:
        await keys.do("pass")
        assert "state.lines" in await keys.refusal("pass", "bob")
        with pytest.raises(limpet.CallError, match=r"state\.lines is a mutable object"):
            await keys.do(TAKE, "eve", "peek", shared=shared)


async def test_object_of_a_failed_load_stays_refused() -> None:
    shared: list[str] = []

    async def load(self: Any) -> None:
        if self.key == "ann":
            self.state.lines = shared
            raise limpet.AppError("no", "no")

    async with keys_of(Cart, load=load) as keys:
        with pytest.raises(limpet.CallError):
            await keys.do("pass")
        await keys.refusal(TAKE, "bob", shared=shared)


@pytest.mark.parametrize("code", [TAKE, ADD])
@pytest.mark.parametrize("is_decoded", [False, True])
async def test_first_key_continues_with_a_copy_and_its_hook_runs(code: str, is_decoded: bool) -> None:
    rollbacks = []

    async def rollback(self: Any) -> None:
        rollbacks.append(self.key)

    async with keys_of(Cart, {"lines": ["a"]}, rollback=rollback) as keys:
        await keys.do("pass" if is_decoded else "self.state.lines = ['a']")
        shared = await keys.run(lambda self: self.state.lines)
        await keys.refusal(code, "bob", shared=shared)
        before = list(shared)
        await keys.do("self.state.lines.append('b')")
        assert (keys.stored()["lines"], shared, rollbacks) == (["a", "b"], before, ["bob", "ann"])


async def test_first_key_is_loaded_again_if_its_hook_fails() -> None:
    async def rollback(self: Any) -> None:
        raise ValueError

    shared: list[str] = []
    async with keys_of(Cart, rollback=rollback) as keys:
        await keys.do(ADD, shared=shared)
        await keys.refusal(ADD, "bob", shared=shared)
        assert await lines_of(keys) == ["ann"]


@pytest.mark.parametrize("method", ["run", "peek"])
@pytest.mark.parametrize("ann_has_it", [False, True])
async def test_call_does_not_store_the_item_of_a_call_that_is_still_running(ann_has_it: bool, method: str) -> None:
    shared: list[str] = []
    meeting = asyncio.Barrier(2)

    async def add_and_wait(self: Any) -> None:
        self.state.lines = shared
        self.state.lines.append("bob")
        await meeting.wait()
        await meeting.wait()

    async def add_after_bob(self: Any) -> None:
        calls.append(asyncio.create_task(keys.run(add_and_wait, "bob", method), context=outside))
        await meeting.wait()
        self.state.lines = shared
        self.state.lines.append("ann")

    async with keys_of(Cart) as keys:
        calls: list[asyncio.Task[Any]] = []
        outside = contextvars.copy_context()
        await keys.do(TAKE if ann_has_it else "self.state.lines = []", shared=shared)
        with pytest.raises(limpet.CallError, match=r"state\.lines is a mutable object"):
            await keys.run(add_after_bob)
        await meeting.wait()
        with pytest.raises(limpet.CallError, match=r"state\.lines"):
            await calls[0]
        assert [await lines_of(keys, key) for key in ("ann", "bob")] == [[], []]


async def test_call_fails_if_another_key_has_taken_its_object_meanwhile() -> None:
    async def lend(self: Any) -> None:
        await keys.refusal(ADD, "bob", shared=self.state.lines)

    async with keys_of(Cart) as keys:
        with pytest.raises(limpet.CallError, match=r"state\.lines is a mutable object"):
            await keys.run(lend)
        assert await lines_of(keys) == []


@pytest.mark.parametrize(
    ("code", "searches"),
    [
        ("self.state.groups['new'] = ['a']", 0),
        ("self.state.groups = {**self.state.groups, 'new': []}", 0),
        ("self.new = self.state.groups['new'] = []", 0),
        ("self.index = {'by name': [self.state.lines]}; self.state.lines.append('a')", 0),
        ("outside.append(self.state.lines)", 0),
        ("outside.append(self.state.lines); self.state.lines.append('a')", 0),
        ("outside.append(self.state.groups['g']); self.state.lines.append('a')", 0),
        ("outside.append(self.state.lines); self.state.groups['g'].append('a')", 0),
        ("self.holder = Holder(self.state.groups['g']); self.state.groups['g'].append('a')", 0),
        ("self.state.lines = gathered", 0),
        ("outside.append(self.state.groups['g']); self.state.groups['g'].append('a')", 1),
    ],
)
async def test_calls_share_a_search_and_need_it_only_for_a_changed_field_with_outside_references(
    code: str, searches: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    started, search = [], _ownership.search_running_calls
    monkeypatch.setattr(_ownership, "search_running_calls", lambda: started.append(1) or search())
    visits, visit = [], _ownership.Ownership.find_conflicts
    monkeypatch.setattr(_ownership.Ownership, "find_conflicts", lambda state: visits.append(1) or visit(state))
    has_ended = asyncio.Event()
    names, outside = list(map(str, range(20))), []
    meeting = asyncio.Barrier(len(names) + 1)

    async def change(self: Any) -> None:
        await meeting.wait()
        (gathered,) = await asyncio.gather(asyncio.sleep(0, ["a"]))
        exec(code, {"self": self, "outside": outside, "gathered": gathered, "Holder": Holder})

    async def wait(self: Any) -> None:
        await meeting.wait()
        await has_ended.wait()

    async with keys_of(Cart) as keys:
        for name in names:
            await keys.do("self.state.groups['g'] = []", name)
        waiting = asyncio.create_task(keys.run(wait, "waiter"))
        await asyncio.gather(*(keys.run(change, name) for name in names))
        has_ended.set()
        await waiting
    assert len(started) == searches * len(names) and len(visits) < 3 * len(names)


class Holder:
    def __init__(self, value: Any) -> None:
        self.value = value


async def test_search_lets_other_work_run_between_slow_states(monkeypatch: pytest.MonkeyPatch) -> None:
    """A call that joins later still gets a visit of each state."""
    events: list[Any] = []
    joined = []

    class Slow:
        def find_conflicts(self) -> None:
            events.append(states.index(self))
            asyncio.get_running_loop().call_soon(events.append, "other work")
            if len(events) == 1:
                joined.append(asyncio.create_task(_running_calls.search_running_calls()))

    states = [Slow(), Slow()]
    monkeypatch.setattr(_running_calls, "running", {id(state): weakref.ref(state) for state in states})
    monkeypatch.setattr(_running_calls, "time", SimpleNamespace(perf_counter=lambda: len(events) * 0.003))
    await _running_calls.search_running_calls()
    await joined[0]
    assert events == [0, "other work", 1, "other work", 0, "other work"]


async def test_search_needs_no_task_that_could_start_eagerly_or_be_cancelled() -> None:
    loop = asyncio.get_running_loop()
    cancelled = asyncio.create_task(_running_calls.search_running_calls())
    await asyncio.sleep(0)
    cancelled.cancel()
    loop.set_task_factory(lambda *_, **__: pytest.fail("the search has created a task"))
    try:
        await _running_calls.search_running_calls()
        await _running_calls.search_running_calls()
    finally:
        loop.set_task_factory(None)


@dataclass(frozen=True)
class Tagged:
    tags: list[str] = field(default_factory=list)


class Plan(BaseModel, frozen=True):
    features: tuple[str, ...] = ()
    limits: frozenset[int] = frozenset()


class Bag:
    def __init__(self, items: Any) -> None:
        self.items = list(getattr(items, "items", items))


Custom = Annotated[Any, PlainValidator(Bag), PlainSerializer(lambda bag: bag.items)]


async def test_only_deeply_frozen_objects_can_be_shared() -> None:
    model = create_model("State", plan=(Plan, Plan()), tagged=(tuple[Tagged, ...], ()), bag=(Custom | None, None))
    names = {"plan": Plan(features=("a",), limits={1}), "tagged": (Tagged(),), "bag": Bag([])}
    async with keys_of(model) as keys:
        await keys.do("s = self.state; s.plan, s.tagged, s.bag = plan, tagged, bag", **names)
        await keys.do("self.state.plan = plan", "bob", **names)
        assert "state.tagged.0.tags" in await keys.refusal("self.state.tagged = tagged", "bob", **names)
        assert "state.bag" in await keys.refusal("self.state.bag = bag", "bob", **names)


@pytest.mark.parametrize("is_same_class", [False, True])
async def test_default_is_refused_for_the_first_key_and_the_next_key_gets_it_unchanged(is_same_class: bool) -> None:
    shared: list[str] = []
    async with keys_of(create_model("State", lines=(list[str], shared))) as keys, keys_of(Cart) as others:
        reason = await (keys if is_same_class else others).refusal(ADD, shared=shared)
        assert "state.lines is a mutable object that belongs to the defaults" in reason
        assert (shared, await lines_of(keys, "bob")) == (["ann"], [])


@functools.cache
def starter() -> list[str]:
    return []


@dataclass(eq=False)
class Hashable:
    count: int = 0


@dataclass(slots=True)
class CachedDefault:
    lines: list[str] = field(default_factory=starter)


@dataclass
class HashableDefault:
    lines: Hashable = Hashable()  # noqa: RUF009


@pytest.mark.parametrize(
    "state_type",
    [create_model("State", lines=(list[str], Field(default_factory=starter))), CachedDefault, HashableDefault],
)
async def test_class_with_a_shared_default_is_refused(state_type: Any) -> None:
    with pytest.raises(TypeError, match=r"state\.lines gets the same mutable object.*copy\.deepcopy"):
        async with keys_of(state_type):
            pass


@pytest.mark.parametrize("item", [CachedDefault, Annotated[CachedDefault, AfterValidator(lambda _: CachedDefault())]])
async def test_item_with_a_shared_default_is_refused(item: Any) -> None:
    async with keys_of(dict[str, item], {"a": {}}) as keys:
        assert "state.a.lines gets the same mutable object" in await keys.refusal("pass")
        with pytest.raises(limpet.StateError, match=r"state\.a\.lines"):
            await limpet.read_state(keys.cls, "ann")


async def test_item_of_a_stored_list_gets_a_copy_of_a_shared_default() -> None:
    async with keys_of(
        Cart, items=limpet.StoredList(Annotated[dict, AfterValidator(lambda _: {"a": starter()})])
    ) as keys:
        await keys.do("self.items.append({'a': []})")
        [item] = await keys.run(lambda self: self.items.last(1))
        assert item == {"a": []} and item["a"] is not starter()


@pytest.mark.parametrize("cause", ["failure", "later failure", "stray change"])
async def test_rollback_replaces_an_assigned_object_and_never_writes_into_it(cause: str) -> None:
    shared = {"g": ["a"]}
    async with keys_of(Cart, {"groups": {"g": ["a"]}}) as keys:
        change = "self.state.groups['g'].append('b')"
        if cause == "failure":
            await keys.fail(f"self.state.groups = shared; {change}", shared=shared)
        else:
            await keys.do("self.state.groups = shared", shared=shared)
            await keys.fail(change) if cause == "later failure" else shared["g"].append("b")
        await keys.do("self.state.groups['g'].append('c')")
        assert (keys.stored()["groups"], shared) == ({"g": ["a", "c"]}, {"g": ["a", "b"]})


@pytest.mark.parametrize("cause", ["failure", "stray change"])
@pytest.mark.parametrize(
    ("change", "stays"),
    [
        ("pass", True),
        ("state['a'].groups['other'].append('y')", True),
        ("state['a'].groups.clear()", True),
        ("state.clear()", True),
        ("state['a'].groups['g'].append('y')", False),
    ],
)
@pytest.mark.parametrize("holder", ["{}", "[dict(a={})]", "Holder({})", "{}.append", "(lambda x: lambda: x)({})"])
async def test_instance_is_loaded_again_only_if_it_reaches_a_replaced_object(
    holder: str, change: str, stays: bool, cause: str, caplog: pytest.LogCaptureFixture
) -> None:
    hooks = []

    async def save(self: Any) -> None:
        hooks.append("save")

    async with keys_of(dict[str, Cart], save=save, saves="on_leave") as keys:
        await keys.do("self.state['a'] = Cart(groups={'g': ['x'], 'other': []})", Cart=Cart)
        await keys.do("self.held = " + holder.format("self.state['a'].groups['g']"), Holder=Holder)
        first, state, lines = await keys.run(lambda self: (self, self.state, self.state["a"].groups["g"]))
        await keys.fail(change, state=state) if cause == "failure" else exec(change, {"state": state})
        second, now = await keys.run(lambda self: (self, self.state["a"].groups))
        assert (second is first, now["g"] is lines, hooks) == (stays, stays, [] if stays else ["save"])
        assert now == {"g": ["x"], "other": []} and "without being saved" not in caplog.text


@pytest.mark.parametrize("reason", ["hook", "no reference", "uncommitted"])
async def test_instance_stays_without_a_reference_to_a_replaced_committed_object(reason: str) -> None:
    async def rollback(self: Any) -> None:
        if reason == "hook":
            self.lines = self.state.lines

    take = "self.state.lines = ['x']" + ("" if reason == "no reference" else "; self.lines = self.state.lines")
    async with keys_of(Cart, rollback=rollback) as keys:
        first = await keys.run(lambda self: self)
        await (keys.fail if reason == "uncommitted" else keys.do)(take)
        await keys.fail("self.state.lines.append('y')")
        assert await keys.run(lambda self: self) is first


async def test_assigned_object_with_a_changed_decoded_part_stays() -> None:
    async with keys_of(Cart, {"groups": {"g": []}}) as keys:
        await keys.do("self.groups = self.state.groups = {**self.state.groups}")
        await keys.fail("self.groups['g'].append('y')")
        await keys.do("self.groups['g'].append('x')")
        assert keys.stored()["groups"] == {"g": ["x"]}


@pytest.mark.parametrize("change", ["[0] = True", "[0] = 1.0", "[1] = -0.0", "[2] = {'b': 1, 'a': 1}"])
async def test_rollback_undoes_a_change_to_an_equal_value(change: str) -> None:
    async with keys_of(dict[str, Any]) as keys:
        await keys.do("self.state['a'] = [1, 0.0, {'a': 1, 'b': 1}]")
        await keys.fail("self.state['a']" + change)
        assert await keys.run(lambda self: repr(self.state["a"])) == "[1, 0.0, {'a': 1, 'b': 1}]"


@pytest.mark.parametrize("part", ["", "['a']", "['a'][0]", "['a'][0].groups", "['a'][0].groups['g']"])
def test_search_finds_each_part_that_only_two_states_refer_to(part: str) -> None:
    state_type, fields = StateType("Carts", dict[str, tuple[Cart, ...]]), {"a": b'[{"groups":{"g":[]}}]'}
    ann, bob = (KeyState(state_type, key, "1", fields).ownership for key in ("ann", "bob"))
    bob.find_conflicts()
    assert not ann.find_taken()
    exec(f"bob.value{part} = ann.value{part}" if part != "['a'][0]" else "bob.value['a'] = (ann.value['a'][0],)")
    bob.find_conflicts()
    assert ann.find_taken()


def test_search_reads_the_same_objects_as_the_end_of_a_call() -> None:
    cart = create_model("Open", __base__=Cart, __cls_kwargs__={"extra": "allow"})(groups={"g": []}, extra=[{1}])
    tree = Tree(children=[Tree()])
    tree._parent = ["private"]
    root: list[Any] = [cart, tree, deque([Hashable(), Bag([[]])]), {Hashable(): (Tagged(), Plan())}, CachedDefault([])]
    root += [root, cart, Unhashable.ONE]
    found = {key for key, value in find_objects(root).items() if type(value) not in (tuple, Tagged, Plan)}
    assert found == find_places(root).keys()


def test_walks_stop_in_a_large_model_but_see_what_is_beside_it(monkeypatch: pytest.MonkeyPatch) -> None:
    visits, find = [], gc.get_referents
    model = [[[] for _ in range(400)] for _ in range(400)], [[] for _ in range(100_000)]
    monkeypatch.setattr(gc, "get_referents", lambda value: visits.append(len(parts := find(value))) or parts)
    target: list[Any] = []
    assert can_instance_reach(Holder([model, [[target]]]), {id(target)}, ())
    visits.clear()
    assert not can_instance_reach(Holder(model), {id(target)}, ()) and sum(visits) < 60_000
    record = Owners()
    for _ in range(3000):
        target = [model]
        target.append(target)
        record.record([id(target)], (0, "ann"))
        record.release([target])
        visits.clear()
        record.forget_unreachable()
        assert len(record.by_id) < 1200 and sum(visits) < 100_000


class Unhashable(enum.Enum):
    ONE = "one"

    def __eq__(self, other: object) -> bool:
        return self is other


async def test_constants_without_a_hash_are_not_mutable() -> None:
    missing = getattr(pydantic_core, "MISSING", None)  # old releases of pydantic lack it
    model = create_model("State", choice=(Unhashable | None, None), size=(int | missing, missing))
    async with keys_of(model) as keys:
        for key in "ann", "bob":
            await keys.do("self.state.choice = one", key, one=Unhashable.ONE)
            assert keys.stored(key)["choice"] == "one"


def test_rollback_of_a_commit_that_has_not_counted_never_writes_into_an_assigned_object() -> None:
    state, offers = KeyState(StateType("Cart", Cart), "Cart 'ann'", "", {}), ["tea"]
    state.begin_call()
    state.value.lines = offers
    state.adopt(state.end_call(None).version)
    state.begin_call()
    state.value.lines.append("jam")
    state.end_call(None)
    state.roll_back()
    assert (state.value, offers) == (Cart(lines=["tea"]), ["tea", "jam"])


async def test_references_to_decoded_objects_survive_rollbacks() -> None:
    async with keys_of(Cart, {"groups": {"g": []}}) as keys:
        await keys.do("self.add = self.state.groups['g'].append; self.state.groups = {**self.state.groups}")
        await keys.fail("self.add('x'); self.state.groups = {}")
        await keys.fail("self.add('x'); self.destroy()")
        keys.cluster.instance(keys.cls, "ann").add("stray")
        await keys.do("self.add('1')")
        assert keys.stored()["groups"] == {"g": ["1"]}


async def test_reference_into_a_frozen_object_stays_valid() -> None:
    async with keys_of(dict[str, Tagged], {"a": {}}) as keys:
        await keys.do("self.tagged = self.state['a']")
        for tag, end in zip("xyz", [keys.do, keys.fail, keys.do], strict=True):
            await end(f"self.tagged.tags.append('{tag}')")
        assert keys.stored() == {"a": {"tags": ["x", "z"]}}


@pytest.mark.parametrize(("kind", "add"), [(list, "append"), (set, "add")])
async def test_reference_to_an_assigned_object_keeps_reaching_the_state(kind: Any, add: str) -> None:
    shared = kind()
    async with keys_of(dict[str, kind[int]]) as keys:
        await keys.do("self.state['a'] = shared", shared=shared)
        for number in 1, 2:
            await keys.do(f"shared.{add}({number})", shared=shared)
        assert keys.stored() == {"a": [1, 2]}


async def test_stray_assignment_is_discarded_without_touching_the_object() -> None:
    async with keys_of(Cart) as keys:
        await keys.do("self.root = self.state; self.state.lines.append('a')")
        outside = keys.cluster.instance(keys.cls, "ann").root.lines = ["outside"]
        assert (await lines_of(keys), outside) == (["a"], ["outside"])


async def test_deep_copies_are_never_refused() -> None:
    shared = Cart(groups={"g": []})
    async with keys_of(Cart) as keys:
        for key in "ann", "bob":
            await keys.do(
                "self.state = copy(shared); self.state.groups['g'].append(self.key)",
                key,
                copy=copy.deepcopy,
                shared=shared,
            )
            assert keys.stored(key)["groups"] == {"g": [key]}


class Tree(BaseModel):
    children: list["Tree"] = []
    _parent: Any = PrivateAttr(None)


async def test_removed_object_leaves_memory_at_the_next_call() -> None:
    async with keys_of(dict[str, list[Cart]]) as keys:
        await keys.do("self.state['c'] = [Cart()]", Cart=Cart)
        cart = await keys.run(lambda self: weakref.ref(self.state.pop("c")[0]))
        await keys.do("pass")
        assert cart() is None


@pytest.mark.parametrize("holder", ["program", "cycle", "closure", "instance"])
async def test_record_ends_with_its_object(holder: str) -> None:
    """The call fails, because an object that refers back to its parent can't be stored."""
    held: list[Any] = []

    def plant(self: Any) -> None:
        tree = Tree(children=[Tree()])
        tree.children[0]._parent = {"cycle": tree, "closure": lambda: tree, "instance": self}.get(holder)
        self.tree = tree if holder == "instance" else None
        self.state.children.append(tree)
        held.append(tree)
        raise limpet.AppError("no", "no")

    async with keys_of(Tree) as keys:
        with pytest.raises(limpet.CallError):
            await keys.run(plant)
        await keys.reload()
        tree, identity = weakref.ref(held[0]), id(held[0].children)
        await collect(keys)
        assert identity in owners.by_id
        held.clear()
        keys.cluster._runs.clear()  # a failed run has its traceback
        await collect(keys)
        assert tree() is None


async def collect(keys: Keys) -> None:
    gc.collect()
    owners._credit = 2**30  # as after many calls
    await keys.do("self.state.children = []", "eve")
    gc.collect()


@pytest.mark.parametrize("kept", [10, 3000])
def test_record_has_a_bounded_size_and_cost(kept: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The program keeps the latest lists, each of which contains itself."""
    record, recent, visits, search = Owners(), deque[Any](maxlen=kept), [], _owners.find_garbage
    monkeypatch.setattr(_owners, "find_garbage", lambda found: visits.append(len(found)) or search(found))
    for _ in range(10_000):
        recent.append(value := [])
        value.append(value)
        record.record([id(value)], (0, "ann"))
        record.release([value])
        record.forget_unreachable()
        assert len(record.by_id) < 4 * len(recent) + 100
    assert record.by_id.keys() >= set(map(id, recent)) and sum(visits) < 5 * 10_000


async def test_save_does_not_get_the_item_of_a_refused_key() -> None:
    shared: list[str] = []
    saved = {}

    async def save(self: Any) -> None:
        saved[self.key] = list(self.state.lines)

    async def rollback(self: Any) -> None:
        self.state.lines.append("never confirmed")

    async with keys_of(Cart, save=save, rollback=rollback, saves="on_leave") as keys:
        await keys.do(ADD, shared=shared)
        await keys.refusal(ADD, "bob", shared=shared)
        await keys.reload()
        assert saved == {"ann": ["ann"]}
