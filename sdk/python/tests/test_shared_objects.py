"""No key changes the state of another key through an object that both have."""

import asyncio
import gc
import weakref
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import limpet
import pytest
from limpet._state._guesses._constants import find_constants
from limpet._state._guesses._ownership import _adopted
from limpet._state._key_state import KeyState
from limpet._state._state_type import StateType
from limpet.testing import FakeCluster
from pydantic import BaseModel, Field
from scripted import keys_of


class Cart(BaseModel):
    lines: list[str] = []
    groups: dict[str, list[str]] = {}


EMPTY: list[str] = []
INITIAL = Cart(groups={"g": []})


def initial_groups() -> dict[str, list[str]]:
    return {**INITIAL.groups}


@pytest.mark.parametrize("way", ["field", "nested", "whole", "shallow"])
@pytest.mark.parametrize("in_one_call", [False, True])
async def test_keys_of_two_classes_get_copies_of_a_global(way: str, in_one_call: bool) -> None:
    class Base(limpet.Stored[Cart]):
        async def clear(self, line: str | None = None) -> None:
            if way == "field":
                self.state.lines = EMPTY
                self.state.groups["g"] = EMPTY
            elif way == "nested":
                self.state.groups = initial_groups()
            else:
                self.state = INITIAL if way == "whole" else INITIAL.model_copy()
            if line:
                await self.add(line)

        async def add(self, line: str) -> None:
            self.state.lines.append(line)
            await asyncio.sleep(0)
            self.state.groups["g"].append(line)
            assert line != "bad"

    app = limpet.App()
    first, second = (app.stateful(type(name, (Base,), {})) for name in "AB")

    async def fill(cls: Any, key: str) -> None:
        with pytest.raises(limpet.CallError):
            await cls.key(key).clear("bad")
        await cls.key(key).clear(key if in_one_call else None)
        if not in_one_call:
            await cls.key(key).add(key)
        await cluster.release(cls, key)
        assert await limpet.read_state(cls, key) == Cart(lines=[key], groups={"g": [key]})

    async with FakeCluster(app) as cluster:
        await asyncio.gather(fill(first, "ann"), fill(first, "bob"), fill(second, "eve"))
        await fill(first, "joe")
    assert [[], Cart(groups={"g": []})] == [EMPTY, INITIAL]


@pytest.mark.parametrize("ends", ["do", "fail"])
async def test_constant_that_was_changed_through_a_variable_is_refused(ends: str) -> None:
    async with keys_of(Cart, EMPTY=[]) as keys:

        def change(self: Any) -> None:
            lines = self.state.lines = self.EMPTY
            self.state.groups.clear()
            lines.append("a")

        await getattr(keys, ends)("change(self)", change=change)
        await keys.reload()
        assert keys.stored().get("lines") == (["a"] if ends == "do" else None)
        assert "state.lines" in await keys.refusal("self.state.lines = self.EMPTY", "bob")
        keys.cls.EMPTY.clear()
        await keys.do("self.state.lines = self.EMPTY", "bob")


async def test_overlapping_changes_of_a_constant_store_nothing() -> None:
    meeting = asyncio.Barrier(2)

    async def change(self: Any) -> None:
        lines = self.state.lines = self.EMPTY
        lines.append(self.key)
        await meeting.wait()

    async with keys_of(Cart, EMPTY=[]) as keys:
        errors = await asyncio.gather(keys.run(change), keys.run(change, "bob"), return_exceptions=True)
        assert all("state.lines" in error.reason for error in errors)


async def test_global_that_the_program_fills_and_changes_can_be_taken() -> None:
    async with keys_of(Cart, CACHE=[]) as keys:
        for key in "abc":
            await keys.do("self.CACHE.append(self.key); self.state.lines = self.CACHE", key)
        await keys.fail("self.state.lines.clear()", "a")
        assert ["".join(keys.stored(key)["lines"]) for key in "abc"] == ["a", "ab", "abc"]
        assert list("abc") == keys.cls.CACHE


async def test_object_of_unknown_origin_belongs_to_its_first_key(caplog: pytest.LogCaptureFixture) -> None:
    groups, take = {"g": ["start"]}, "self.state.groups = {**groups}"
    async with keys_of(Cart) as keys:
        for key in "ann", "bob":
            await keys.do(take, key, groups=groups)
        assert "state.groups.g" in caplog.text
        for key in "ann", "bob", "ann":
            await keys.do("self.state.groups['g'].append(self.key)", key)
        assert [keys.stored(key)["groups"]["g"][1:] for key in ("ann", "bob")] == [["ann", "ann"], ["bob"]]
        await keys.reload()
        gc.collect()
        assert "state.groups.g" in await keys.refusal(take, "eve", groups=groups)


async def test_stray_assignment_is_discarded_without_touching_the_object() -> None:
    async with keys_of(Cart) as keys:
        await keys.do("self.root = self.state; self.state.lines.append('a')")
        outside = keys.cluster.instance(keys.cls, "ann").root.lines = ["outside"]
        await keys.reload()
        assert (outside, keys.stored()["lines"]) == (["outside"], ["a"])


class SharedDefault(BaseModel):
    lines: list[str] = Field(default_factory=lambda: EMPTY)


@dataclass(slots=True)
class SharedDataclassDefault:
    lines: list[str] = field(default_factory=lambda: EMPTY)


@pytest.mark.parametrize("state_type", [SharedDefault, SharedDataclassDefault])
async def test_defaults_are_private(state_type: Any) -> None:
    async with keys_of(state_type) as keys:
        with pytest.raises(limpet.CallError):
            await keys.do("self.state.lines.append('x')", method="peek")
        await keys.do("self.state.lines.append('a')")
        await keys.do("self.destroy(); self.state.lines.append('b')", "bob")
        assert (keys.stored()["lines"], keys.stored("bob")["lines"], EMPTY) == (["a"], ["b"], [])


@pytest.mark.parametrize(
    "take",
    [
        "self.state.groups['g'] = []; self.add = self.state.groups['g'].append",
        "self.state.groups['g'] = self.EMPTY; self.add = self.state.groups['g'].append",
        "self.own = self.state.groups['g'] = self.EMPTY; self.add = lambda line: self.own.append(line)",
    ],
)
async def test_reference_of_the_instance_stays_valid(take: str) -> None:
    async with keys_of(Cart, EMPTY=[]) as keys:
        for key in "ann", "bob":
            await keys.do(take, key)
            await keys.do("self.add('1'); self.state.lines = self.state.groups['g']", key)
            await keys.fail("self.add('x'); self.state.groups = {}", key)
            keys.cluster.instance(keys.cls, key).add("stray")
            await keys.do("self.add('2')", key)
            assert keys.stored(key) == {"lines": ["1"], "groups": {"g": ["1", "2"]}}


async def test_change_through_a_reference_that_cannot_follow_the_copy_fails() -> None:
    async with keys_of(Cart, EMPTY=[]) as keys:
        await keys.do("self.add = self.EMPTY.append; self.state.lines = self.EMPTY")
        assert "state.lines" in await keys.refusal("self.add('a')")


async def test_constant_in_a_method_of_the_state_or_in_an_attribute_is_copied() -> None:
    class Clearable(Cart):
        def clear(self) -> None:
            self.lines = EMPTY

    async with keys_of(Clearable) as keys:
        await keys.do("self.empty = EMPTY", EMPTY=EMPTY)
        for clear in ["self.state.clear()", "self.state.lines = self.empty"] * 2:
            await keys.do(f"{clear}; self.state.lines.append('a')")
            assert (keys.stored()["lines"], EMPTY) == (["a"], [])


async def test_shared_method_and_load_cannot_change_a_constant() -> None:
    async def load(self: Any) -> None:
        self.state.lines = self.EMPTY
        if self.key == "bob":
            self.state.lines.append("x")

    async with keys_of(Cart, EMPTY=[], load=load) as keys:
        await keys.refusal("pass", "bob")
        await keys.refusal("self.state.lines = self.EMPTY; self.state.lines.append('x')", method="peek")
        await keys.do("self.state.lines.append('a')")
        assert (keys.stored()["lines"], keys.cls.EMPTY) == (["a"], [])


async def test_removed_objects_leave_memory() -> None:
    async with keys_of(dict[str, Cart]) as keys:
        await keys.do("self.cart = self.state['c'] = Cart()", Cart=Cart)
        cart = await keys.run(lambda self: weakref.ref(self.cart))
        await keys.do("del self.cart, self.state['c']")
        await keys.do("self.state.update({str(n): Cart() for n in range(500)})", Cart=Cart)
        gc.collect()
        assert cart() is None


async def test_reference_to_a_frozen_object_stays_valid() -> None:
    class Tagged(BaseModel, frozen=True):
        tags: set[int] = set()

    async with keys_of(dict[str, Tagged], {"a": {}}) as keys:
        await keys.do("self.tagged = self.state['a']")
        for n, end in enumerate([keys.do, keys.fail, keys.do]):
            await end(f"self.tagged.tags.add({n})")
        assert keys.stored() == {"a": {"tags": [0, 2]}}


@pytest.mark.parametrize("size", [1, 3000])
async def test_search_for_constants_neither_loads_nor_keeps_cached_values(size: int) -> None:
    class Lazy(dict[str, Any]):
        def values(self) -> Any:
            raise ImportError("an optional package is missing")

    class Model:
        pass

    cache = {number: Model() for number in range(size)}
    model = weakref.ref(cache[0])
    async with keys_of(Cart, CACHE=cache, BACKENDS=Lazy(a=1)) as keys:
        await keys.do("self.CACHE.clear()")
        assert model() is None


async def test_objects_of_unknown_origin_cause_one_warning(caplog: pytest.LogCaptureFixture) -> None:
    shared = ["a"]
    async with keys_of(Cart) as keys:
        for key in "abc":
            await keys.do("self.state.groups[self.key] = shared", key, shared=shared)
    assert len(caplog.messages) == 1


async def test_global_that_the_program_has_changed_during_a_call_can_be_taken_again() -> None:
    async with keys_of(Cart, OFFERS=["tea"]) as keys:
        await keys.refusal("self.state.lines = self.OFFERS; self.state.groups = {}; self.OFFERS.append('jam')")
        await keys.do("self.state.lines = self.OFFERS", "bob")
        assert keys.stored("bob")["lines"] == ["tea", "jam"]


def test_declaration_of_a_class_has_no_constants() -> None:
    """Any constant makes each use of `self.state` search the state."""

    @limpet.App().stateful
    class Plain(limpet.Stored[dict[str, int]]):
        async def run(self) -> None: ...

    assert not find_constants(Plain, (), ())


async def change_while_the_call_waits(keys: Any, change: Any, key: str = "ann") -> None:
    async def take(self: Any) -> None:
        self.state.lines = self.OFFERS
        await asyncio.create_task(asyncio.to_thread(change))

    await keys.run(take, key)


async def test_blame_for_a_change_during_a_wait_names_both_causes_and_ends_when_the_key_leaves() -> None:
    async with keys_of(Cart, OFFERS=["tea"]) as keys:
        await change_while_the_call_waits(keys, lambda: keys.cls.OFFERS.append("jam"))
        reason = await keys.refusal("self.state.lines = self.OFFERS", "bob")
        assert "a method" in reason and "other code" in reason
        _closed_instance = keys.cluster.instance(keys.cls, "ann")  # a background task can keep it in memory
        await keys.reload()
        await keys.do("self.state.lines = self.OFFERS", "bob")
        assert keys.stored("bob")["lines"] == ["tea", "jam"]


async def test_blame_does_not_end_by_a_change_of_the_call_that_takes_the_object() -> None:
    async with keys_of(Cart, OFFERS=["tea"]) as keys:
        await change_while_the_call_waits(keys, lambda: keys.cls.OFFERS.append("jam"))
        await keys.refusal("lines = self.state.lines = self.OFFERS; lines.append('b')", "bob")
        await keys.refusal("self.state.lines = self.OFFERS", "cat")


async def test_change_between_calls_is_not_blamed_when_another_class_notices_it() -> None:
    offers = ["tea"]
    async with keys_of(Cart, OFFERS=offers) as first, keys_of(Cart, OFFERS=offers) as second:
        for keys in first, second:
            await keys.do("pass")
        offers.append("jam")

        async def take(self: Any) -> None:
            self.state.lines = self.OFFERS
            await second.do("pass")

        await first.run(take)
        await first.do("self.state.lines = self.OFFERS", "bob")
        assert first.stored("bob")["lines"] == ["tea", "jam"]


@pytest.mark.parametrize("next_key", ["ann", "bob"])
@pytest.mark.parametrize("between", ["nothing", "call", "leave"])
async def test_object_of_unknown_origin_can_change_between_calls(between: str, next_key: str) -> None:
    plan, take = {"g": ["a"]}, "self.state.groups = plan"
    async with keys_of(Cart) as keys:
        await keys.do(take, plan=plan)
        plan["g"].append("b")
        if between != "nothing":
            await (keys.do("pass") if between == "call" else keys.reload())
        for key in next_key, "ann", "cat":
            await keys.do(take, key, plan=plan)
            await keys.do("pass", key)
            assert keys.stored(key)["groups"] == plan == {"g": ["a", "b"]}


async def test_object_of_unknown_origin_is_refused_while_its_key_changes_it() -> None:
    shared = ["a"]
    async with keys_of(Cart) as keys:
        await keys.do("self.state.lines = shared", shared=shared)

        async def change(self: Any) -> None:
            self.state.lines.append("secret")
            await keys.refusal("self.state.lines = shared", "bob", shared=shared)

        with pytest.raises(limpet.CallError) as caught:
            await keys.run(change)
        assert caught.value.code == "limpet.bad_state"


async def test_ended_blame_does_not_fail_the_next_call_that_waits() -> None:
    async with keys_of(Cart, OFFERS=["tea"]) as keys:
        for key in "ann", "bob":
            await change_while_the_call_waits(keys, lambda: keys.cls.OFFERS.append("jam"), key)
            await keys.reload(key)
        assert keys.stored("bob")["lines"] == ["tea", "jam", "jam"]


async def test_change_of_one_object_leaves_the_references_to_others_valid() -> None:
    offers, lines = ["tea"], []
    async with keys_of(Cart) as keys:
        await keys.do("self.state.groups['g'] = offers; self.state.lines = lines", offers=offers, lines=lines)
        offers.append("jam")
        await keys.do("lines.append('a')", lines=lines)
        assert (keys.stored(), offers) == ({"lines": ["a"], "groups": {"g": ["tea"]}}, ["tea", "jam"])


async def test_object_that_the_program_changes_back_is_not_blamed_on_its_first_key() -> None:
    offers, take = ["tea"], "self.state.lines = offers"
    async with keys_of(Cart) as keys:
        await keys.do(take, offers=offers)
        offers.append("sale")
        await keys.do(take, "bob", offers=offers)
        offers.pop()
        await keys.do("pass")
        await keys.do(take, "cat", offers=offers)
        assert keys.stored("cat")["lines"] == ["tea"]


async def test_change_that_was_rolled_back_leaves_no_blame() -> None:
    offers, take = ["tea"], "self.state.lines = offers"
    async with keys_of(Cart) as keys:
        await keys.do(take, offers=offers)
        await keys.refusal("self.state.lines.append(float('nan'))")
        offers.append("jam")
        await keys.do(take, "bob", offers=offers)
        assert keys.stored("bob")["lines"] == ["tea", "jam"]


async def test_items_of_an_adopted_list_get_no_records() -> None:
    async with keys_of(dict[str, list[Cart]]) as keys:
        await keys.do("self.carts = self.state['c'] = []")
        await keys.do("self.carts.extend(Cart() for _ in range(9))", Cart=Cart)
        assert await keys.run(lambda self: _adopted.keys().isdisjoint(map(id, self.carts)))


@pytest.mark.parametrize("holder", ["self", "module"])
async def test_own_container_stays_in_the_state_when_its_item_changes(holder: str) -> None:
    names = {"offers": ["tea"], "module": SimpleNamespace()}
    async with keys_of(Cart) as keys:
        await keys.do(f"{holder}.groups = self.state.groups = {{}}", **names)
        await keys.do("self.state.groups['g'] = offers", **names)
        names["offers"].append("jam")
        await keys.do(f"{holder}.groups['h'] = []", **names)
        assert (keys.stored()["groups"], names["offers"]) == ({"g": ["tea"], "h": []}, ["tea", "jam"])


def test_rollback_of_a_commit_that_has_not_counted_keeps_the_change_of_the_program() -> None:
    state, offers = KeyState(StateType("Cart", Cart), "Cart 'ann'", "", {}), ["tea"]
    state.begin_call()
    state.value.lines = offers
    state.adopt(state.end_call(None).version)
    state.begin_call()
    state.value.groups["g"] = []
    state.end_call(None)
    offers.append("jam")
    state.roll_back()
    assert (state.value, offers) == (Cart(lines=["tea"]), ["tea", "jam"])
