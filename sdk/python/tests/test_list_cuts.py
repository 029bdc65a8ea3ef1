"""`truncate` and `pop`, together with reads, the cache and each other."""

import asyncio
import random
from typing import Any

import limpet
import pytest
from limpet._state import _lists
from limpet._state._lists import APPEND_ITEMS, CUT_ITEMS, REPLACE_ITEMS, CallLists, ListVersion
from scripted import keys_of


@pytest.mark.parametrize("seed", range(10))
async def test_list_behaves_like_a_list_in_memory(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_lists, "_CACHED_ITEMS", 4)
    dice, model = random.Random(seed), []

    async def method(self: Any) -> None:
        begun = []
        for _ in range(8):
            action, number = dice.choice(["extend", "extend", "truncate", "pop", "read", "begin"]), dice.randrange(9)
            if action == "extend":
                self.items.extend(new := [dice.randrange(10**6) for _ in range(number)])
                model.extend(new)
            elif action == "truncate":
                self.items.truncate(length := max(0, len(model) + 1 - number))
                del model[length:]
            elif action == "pop" and model:
                assert await self.items.pop() == model.pop()
            elif action == "read":
                assert await self.items.last(number) == model[max(0, len(model) - number) :]
            else:
                begun.append((self.items.read(0, 1000), model.copy()))
        for reading, expected in begun:
            assert await reading == expected

    async with keys_of(dict, items=limpet.StoredList(int)) as keys:
        for _ in range(20):
            await keys.run(method)
            assert (await limpet.read_list(keys.cls, "ann", "items", limit=1000)).items == model
            if dice.random() < 0.3:
                await keys.reload()


@pytest.mark.parametrize(
    ("length", "changes"),
    [
        (9, [(APPEND_ITEMS, 2, 0)]),
        (4, [(APPEND_ITEMS, 1, 0)]),
        (3, []),
        (2, [(CUT_ITEMS, 0, 2)]),
        (0, [(REPLACE_ITEMS, 0, 0)]),
    ],
)
def test_commit_cuts_only_committed_items(length: int, changes: list[Any]) -> None:
    lists = CallLists("Chat", {"items": ListVersion("g", 3)})
    lists.extend("items", [b"1", b"2"])
    lists.truncate("items", length)
    assert [(one.operation, len(one.items), one.kept_items) for one in lists.find_changes()] == changes


async def test_parallel_changes_lose_no_item() -> None:
    async def method(self: Any) -> list[int]:
        async def append() -> None:
            self.items.append(9)

        *popped, _ = await asyncio.gather(self.items.pop(), self.items.pop(), append())
        return popped + await self.items.last(9)

    async with keys_of(dict, items=limpet.StoredList(int)) as keys:
        await keys.do("self.items.extend([1, 2, 3])")
        await keys.reload()
        assert await keys.run(method) == [9, 3, 1, 2]


async def test_cut_items_give_their_bytes_back() -> None:
    async with keys_of(dict, items=limpet.StoredList(str)) as keys:
        await keys.do("for _ in range(2): self.items.truncate(0); self.items.append('x' * 3_000_000)")


@pytest.mark.parametrize(
    ("action", "words"),
    [
        (lambda self: self.items.pop(), "IndexError"),
        (lambda self: self.items.truncate(-1), "whole number"),
        (lambda self: self.items.truncate(1.5), "whole number"),
        (lambda self: limpet.step("a", self.items.pop, returns=int), "can't pop from the list"),
    ],
)
async def test_mistake_is_explained(action: Any, words: str) -> None:
    async with keys_of(dict, items=limpet.StoredList(int)) as keys:
        with pytest.raises(limpet.CallError, match=words):
            await keys.run(action)
