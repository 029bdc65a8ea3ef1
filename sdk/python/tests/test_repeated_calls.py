"""A repeated attempt or timer doesn't repeat its effects."""

import asyncio
import contextlib
from typing import Any

import limpet
import pytest
from limpet._base._values import Codec
from limpet.testing import FakeCluster
from pydantic import BaseModel, Field


class Tagged(BaseModel, frozen=True):
    tags: frozenset[str] = Field(alias="Tags")


LETTERS = list("abcdefgh")


@pytest.mark.parametrize(
    ("annotation", "value", "want"),
    [
        (set[str], set(LETTERS), LETTERS),
        (list[str], set(LETTERS), LETTERS),
        (set[str] | int, set(LETTERS), LETTERS),
        (set[bytes], {letter.encode() for letter in LETTERS}, LETTERS),
        (Any, {"a": [frozenset(LETTERS)]}, {"a": [LETTERS]}),
        (set[Tagged], {Tagged(Tags=LETTERS[1:]), Tagged(Tags=LETTERS)}, [{"Tags": LETTERS}, {"Tags": LETTERS[1:]}]),
        (set[int], {8, 0}, [0, 8]),
        (set[int], {1, 8}, [8, 1]),  # as in the stored keys of child calls
    ],
)
def test_sets_in_arguments_have_a_fixed_order(annotation: Any, value: Any, want: Any) -> None:
    assert Codec(annotation, "input").encode(value, must_be_valid=True).json == want


@pytest.mark.parametrize(("end", "starts"), [("return", 1), ("raise", 2), ("cancel", 1), ("timeout", 1)])
async def test_next_attempt_starts_a_child_again_only_after_its_own_error(end: str, starts: int) -> None:
    app, started, has_begun = limpet.App(), [], asyncio.Event()

    @app.stateful
    class Shop(limpet.Stateful):
        @limpet.method(at_most_once=True, timeout="1s" if end == "timeout" else "1m")
        async def pay(self) -> None:
            started.append(self.run_id)
            has_begun.set()
            assert end != "raise"
            if end != "return":
                await asyncio.Event().wait()

        async def prepare(self) -> None: ...

        @limpet.method(retries=1)
        async def order(self) -> None:
            call = await limpet.start(Shop.key("bank").pay)
            await has_begun.wait()
            if end == "cancel":
                await call.cancel()
            await call.result()
            raise ValueError

    async with FakeCluster(app):
        await Shop.key("bank").prepare()
        with contextlib.suppress(limpet.CallError):
            await Shop.key("k").order()
    assert len(started) == starts
