"""The values, requests and errors of stored lists. The contract tests the behaviour that all libraries share."""

import asyncio
import contextlib
import itertools
import json
import uuid
from collections import defaultdict, deque
from datetime import UTC, datetime
from typing import Any

import limpet
import pytest
from limpet._call import declaration_of
from limpet.testing._fake_cluster import _Attempt, _Transport
from limpet.testing._fake_store import FakeList
from pydantic import AliasChoices, BaseModel, Field
from scripted import Keys, keys_of


class Message(BaseModel, extra="forbid"):
    text: str = Field("", validation_alias=AliasChoices("text", "body"))
    tags: list[Any] = []


def keys_with(item_type: Any, state_type: Any = dict[str, Any], **members: Any) -> Any:
    return keys_of(state_type, items=limpet.StoredList(item_type), **members)


def stored_lists(keys: Keys) -> dict[str, FakeList]:
    return keys.cluster._store.get((declaration_of(keys.cls).cls, "ann")).lists


async def iterate(self: Any) -> list[Any]:
    return [item async for item in self.items]


@pytest.fixture
def requests(monkeypatch: pytest.MonkeyPatch) -> list[tuple[int, int]]:
    """Records the start and the limit of each request for items. Pages end after 600 items."""
    made, load = [], _Attempt.load_items

    def record(attempt: Any, name: str, generation: str, start: int, limit: int) -> Any:
        made.append((start, limit))
        return load(attempt, name, generation, start, min(limit, 600))

    monkeypatch.setattr(_Attempt, "load_items", record)
    return made


# Values


@pytest.mark.parametrize(
    ("item_type", "item"),
    [
        (Message, Message(text="é\0", tags=[{"a": None}])),
        (datetime, datetime(2030, 1, 1, tzinfo=UTC)),
        (bytes, b"\xff\0"),
        (tuple[int, float], (2**80, 0.1)),
        (int | None, None),
        (dict[int, set[str]], {1: {"a"}}),
    ],
)
async def test_item_has_the_same_json_as_in_the_state(item_type: Any, item: Any) -> None:
    async with keys_with(item_type, dict[str, list[item_type]]) as keys:
        await keys.do("self.items.append(item); self.state['items'] = [item]", item=item)
        await keys.reload()
        page = await asyncio.to_thread(limpet.blocking.read_list, keys.cls, "ann", "items")
        assert await keys.run(iterate) == page.items == [item]
        assert list(map(json.loads, stored_lists(keys)["items"].items)) == keys.stored()["items"]


@pytest.mark.parametrize("item", [Message(tags=[(1,)]), Message(tags=[float("nan")]), Message(tags=["\ud800"]), {}, 1])
async def test_inexact_item_is_refused_with_the_others_of_its_extend(item: Any) -> None:
    def extend(self: Any) -> None:
        with pytest.raises(limpet.StateError, match=r"item 1 of the list 'items' of Thing 'ann'") as caught:
            self.items.extend([Message(), item])
        assert caught.value.code == "limpet.bad_state"

    async with keys_with(Message) as keys:
        await keys.run(extend)
        assert not stored_lists(keys)


async def test_items_are_copies() -> None:
    async def change(self: Any) -> None:
        await self.items.append(message := Message())
        for copy in message, *await self.items.last(5):
            copy.tags.append("x")

    async with keys_with(Message) as keys:
        for count in 1, 2:
            await keys.run(change)
            assert await keys.run(iterate) == [Message()] * count


async def test_old_items_are_read_like_old_state() -> None:
    async with keys_with(Message, stored={"a": 1}) as keys:
        stored_lists(keys)["items"] = FakeList("old", [b'{"body":"a","removed":1}', b'{"tags":5}'])
        assert await keys.run(lambda self: self.items.read(0, 1)) == [Message(text="a")]
        for read in keys.run(iterate), limpet.read_list(keys.cls, "ann", "items", start=1):
            with pytest.raises((limpet.CallError, limpet.StateError), match=r"item 1 of the list 'items'.*value\.tags"):
                await read


async def test_renamed_field_is_removed_after_a_commit_with_only_items() -> None:
    async with keys_with(int, Message, stored={"body": "a"}) as keys:
        await keys.do("self.items.append(1)")
        await keys.do("self.state.text = 'b'")
        assert keys.stored() == {"text": "b", "tags": []}


async def test_item_cannot_lose_the_options_of_its_containers() -> None:
    class Item(BaseModel):
        recent: deque[int] = deque(maxlen=3)
        groups: defaultdict[str, list[int]] = defaultdict(list)

    async with keys_with(Item) as keys:
        reason = await keys.refusal("self.items.append(item)", item=Item(recent=deque([1], maxlen=2)))
        assert "value.recent has a maxlen" in reason
        await keys.run(lambda self: self.items.append(Item()))
        assert [item.recent.maxlen for item in await keys.run(iterate)] == [3]
        assert await keys.run(lambda _: limpet.step("a", lambda: deque([1], maxlen=2), returns=deque[int]))


async def test_append_after_destroy_stores_random_defaults() -> None:
    class State(BaseModel):
        id: uuid.UUID = Field(default_factory=uuid.uuid4)

    async with keys_with(uuid.UUID, State) as keys:
        await keys.do("self.destroy(); self.items.append(self.state.id)")
        assert await keys.run(iterate) == [await keys.run(lambda self: self.state.id)]
        await keys.do("self.destroy(); self.items.append(self.state.id); self.items.clear()")
        assert not keys.stored()


async def test_read_covers_the_list_as_it_was_at_the_call() -> None:
    async def read(self: Any) -> list[Any]:
        reads = asyncio.create_task(self.items.last(5)), self.items.read(0, 5)
        self.items.append(2)
        self.items.clear()
        return await asyncio.gather(*reads)

    async with keys_with(int) as keys:
        await keys.do("self.items.append(1)")
        assert await keys.run(lambda self: limpet.step("a", self.items.last, 5)) == [1]
        assert await keys.run(read) == [[1], [1]]


# Requests


async def test_cache_is_filled_by_commits_and_by_reads_of_the_end(requests: list[Any]) -> None:
    async def requests_of(start: int, limit: int, method: str = "run") -> list[Any]:
        requests.clear()
        items = await keys.run(lambda self: self.items.read(start, limit), method=method)
        assert items == list(range(start, start + limit))
        return requests

    async with keys_with(int) as keys:
        await keys.do("self.items.extend(range(1500))")
        assert await requests_of(500, 1000, "peek") == []
        assert await requests_of(499, 1001) == [(499, 1)]
        await keys.reload()
        requests.clear()
        assert await keys.run(iterate) == list(range(1500))
        assert requests == [(0, 1000), (600, 900), (1200, 300)]
        assert await requests_of(1400, 99) == [(1400, 99)]
        assert await requests_of(1450, 50, "peek") == [(1450, 50)]
        await keys.do("self.items.append(1500)")
        assert await requests_of(700, 760) == [(700, 750), (1300, 150)]
        await keys.fail("self.items.clear()")
        assert await requests_of(700, 801) == []


async def test_cache_has_256_kib(requests: list[Any]) -> None:
    async with keys_with(str) as keys:
        for _ in range(3):
            await keys.do("self.items.extend(['é' * 511] * 100)")
        assert len(await keys.run(lambda self: self.items.last(300))) == 300
        assert requests == [(0, 300 - 256)]


async def test_read_list_begins_again_in_a_new_generation(monkeypatch: pytest.MonkeyPatch) -> None:
    pages, asked = [([b"1"], 9, "a"), ([b"2"], 9, "b"), ([b"3"], 9, "b"), ([b"4", b"5"], 10, "b")], []

    async def read_list(*arguments: Any) -> Any:
        asked.append(arguments[-2:])
        return pages.pop(0)

    monkeypatch.setattr(_Transport, "read_list", read_list)
    async with keys_with(int) as keys:
        assert await limpet.read_list(keys.cls, "ann", "items", 2, 3) == limpet.ListPage([3, 4, 5], 10, "b")
    assert asked == [(2, 3), (3, 2), (2, 3), (3, 2)]


@pytest.mark.parametrize("method", ["run", "peek"])
async def test_method_cannot_complete_after_a_stale_read(method: str) -> None:
    async def read(self: Any) -> int:
        stored_lists(keys).clear()
        with contextlib.suppress(asyncio.CancelledError):
            await self.items.last(1)
        keys.cluster._store.rows.clear()
        return len(self.items)

    async with keys_with(int) as keys:
        await keys.do("self.items.append(1)")
        await keys.reload()
        assert await keys.run(read, method=method) == 0


# Hooks and threads


async def test_hooks_never_read_items_that_are_not_stored() -> None:
    seen = []

    async def hook(self: Any) -> None:
        try:
            seen.append(await self.items.last(5))
        except limpet.StateError as error:
            seen.append(type(error))

    async with keys_with(int, rollback=hook, close=hook) as keys:
        await keys.do("self.items.append(1)")
        await keys.fail("self.items.append(0)")
        await keys.do("self.items.append(2)")
        await keys.reload()
        with pytest.raises(limpet.CallError, match="timers"):
            await keys.do("self.items.append(0)\nfor n in range(17): self.timer(str(n)).run(0)")
        await keys.reload()
        await keys.do("pass")
        keys.cluster._store.rows.clear()
        await keys.do("pass")  # this call closes the outdated instance
        assert seen == [[1], [1, 2], [1, 2], limpet.StateError]


async def test_only_the_method_and_its_threads_can_use_a_list() -> None:
    async with keys_with(int) as keys:
        await keys.run(lambda self: limpet.to_thread(self.items.append, 1))
        with pytest.raises(limpet.CallError, match="only a method"):
            await keys.run(lambda self: asyncio.get_running_loop().run_in_executor(None, self.items.append, 0))
        items, iterator, late = await keys.run(lambda self: (self.items, aiter(self.items), self.items.last(1)))
        for read in late, anext(iterator), keys.run(lambda _: items.last(1), key="bob"):
            with pytest.raises((RuntimeError, limpet.CallError), match="read_list"):
                await read
        assert await keys.run(lambda _: items.last(5)) == [1]


# Mistakes and limits


@pytest.mark.parametrize(
    ("code", "advice"),
    [
        *[(f"self.items{rest}", "await last") for rest in ("[0]", "[0] = 1", " += [1]", ".sort()")],
        ("list(self.items)", "async for"),
        ("1 in self.items", "async for"),
        ("self.items = []", "clear and extend"),
        ("del self.items", "use clear"),
        ("self.items.extend('ab')", "use append"),
        ("self.items.extend({'a': 1})", "use append"),
        ("self.items.extend(endless)", "limit is 3145728"),
        ("self.items.append('x' * 3145727)", "item 0 .* has 3145729 bytes, but the limit is 3145728: split the item"),
        ("self.state['a'] = self.items", "await last"),
        ("self.publish(self.items)", "await last"),
        ("self.items == []", "await last"),
        ("[] != self.items", "await last"),
        ("self.items.append(self.items)", "StoredList"),
        ("type(self).items.append(1)", "self.items"),
        ("self.more = limpet.StoredList(int); self.more.append(1)", "body of a limpet.Stored class"),
    ],
)
async def test_mistake_is_explained(code: str, advice: str) -> None:
    async with keys_with(Any) as keys:
        with pytest.raises(limpet.CallError, match=advice):
            await keys.do(code, limpet=limpet, endless=itertools.repeat("x" * 1000))


@pytest.mark.parametrize("annotation", [Any, list[int]])
async def test_list_cannot_be_returned(annotation: Any) -> None:
    async def show(self: Any) -> annotation:
        return self.items

    async with keys_with(int, show=show) as keys:
        with pytest.raises(limpet.CallError, match="StoredList"):
            await keys.cls.key("ann").show()


async def test_unknown_name_and_numbers_of_other_types_are_refused() -> None:
    async with keys_with(int) as keys:
        with pytest.raises(ValueError, match=r"'item'.*'items'"):
            await limpet.read_list(keys.cls, "ann", "item")
        for number in 1.0, True, "1", None:
            with pytest.raises(limpet.CallError, match=f"n is {number!r}"):
                await keys.run(lambda self, n=number: self.items.last(n))


async def test_undeclared_lists_are_kept_and_count_for_the_limit() -> None:
    async with keys_with(int, stored={"a": 1}, more=limpet.StoredList(int)) as keys:
        stored_lists(keys).update({f"old{number}": FakeList("old", [b"1"]) for number in range(15)})
        await keys.do("self.items.append(1)")
        with pytest.raises(limpet.CallError) as caught:
            await keys.do("self.more.append(1)")
        await keys.do("self.items.clear(); self.more.append(1)")
        assert (caught.value.code, len(stored_lists(keys))) == ("limpet.state_limit", 16)


def test_declarations_are_checked() -> None:
    class Mixin:
        items = limpet.StoredList(int)

        async def run(self) -> None: ...

    def declare(base: Any, *names: str, **members: Any) -> Any:
        members |= {name: limpet.StoredList(int) for name in names}
        return declaration_of(limpet.App().stateful(type("Thing", (Mixin, base), members))).cls

    assert len(declare(limpet.Stored, *"abcdefghijklmno").list_types) == 16
    for mistake, words in [
        (lambda: declare(limpet.Stored, *"abcdefghijklmnop"), "17 stored lists"),
        (lambda: declare(limpet.Stateful), "inherit from"),
        (lambda: declare(limpet.Stored, "state"), "another name"),
        (lambda: declare(limpet.Stored, "é" * 129), "256 bytes"),
        (lambda: declare(limpet.Stored, twin=Mixin.items), "its own list"),
        (lambda: limpet.StoredList(Mixin), "type of its items"),
        (lambda: limpet.StoredList("int"), "omit the quotes"),
    ]:
        with pytest.raises((TypeError, ValueError), match=words):
            mistake()


async def test_deleted_key_leaves_although_its_save_cannot_read_the_list() -> None:
    tries = []

    async def append(self: Any) -> None:
        self.items.append(1)

    async def save(self: Any) -> None:
        tries.append(self.key)
        await self.items.last(5)

    async with keys_of(dict, items=limpet.StoredList(int), save=save, saves="on_leave") as keys:
        await keys.run(append)
        await keys.run(append)
        await limpet.delete_key(keys.cls, "ann")
        with contextlib.suppress(limpet.CallError):
            await keys.reload()
        assert tries == ["ann"]
        with pytest.raises(KeyError):
            keys.cluster.instance(keys.cls, "ann")
