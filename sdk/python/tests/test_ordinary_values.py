"""Checks the contract's table of values with a fake cluster, and the errors for values that change."""

import asyncio
import importlib.util
import math
import sys
from collections import deque
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Any, NamedTuple

import limpet
import pytest
from limpet._base._values import Codec
from limpet.testing import FakeCluster
from pydantic import AfterValidator, BaseModel, PlainSerializer, RootModel
from pydantic.dataclasses import dataclass
from typing_extensions import TypedDict

path = Path(__file__).parents[3] / "tests/libraries/contract/value_program.py"
spec = importlib.util.spec_from_file_location("table", path)
table = sys.modules["table"] = importlib.util.module_from_spec(spec)
spec.loader.exec_module(table)

# A fake cluster passes the method's exception on, so that a test shows its traceback.
CASES = [case for case in table.cases() if case.name != "cause of an error"]


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
async def test_outcome(case: Any, caplog: pytest.LogCaptureFixture) -> None:
    async with FakeCluster(table.app):
        got, error = await table.outcome_of(case)
    assert got == case.want, error
    assert table.HIDDEN not in error + caplog.text


Rounded = Annotated[float, PlainSerializer(lambda number: round(number, 1))]
Cents = Annotated[int, AfterValidator(lambda amount: amount * 100)]


class Bill(BaseModel):
    amount: Cents


class Tree(BaseModel):
    size: Rounded
    children: list["Tree"] = []


class Reading(TypedDict):
    size: Rounded


class Span(NamedTuple):
    count: int
    size: Rounded


@dataclass
class Plank:
    size: Rounded
    bill: Bill | None = None


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Rounded | None, 0.25),
        (Sequence[Rounded], [0.25]),
        (deque[Rounded], deque([0.25])),
        (set[Rounded], {0.25}),
        (tuple[Rounded, ...], (1.0, 0.25)),
        (dict[str, list[Rounded]], {"a.b": [0.25]}),
        (RootModel[list[Rounded]], RootModel[list[Rounded]]([0.25])),
        (Tree, Tree(size=1, children=[Tree(size=0.25)])),
        (Reading, {"size": 0.25}),
        (Span, Span(1, 0.25)),
        (Plank, Plank(0.25)),
        (table.Click | table.Price, table.Price(amount=1 / 3)),
        (Annotated[dict[str, int], PlainSerializer(lambda _: {})], {"a": 1}),
        (Annotated[Bill, PlainSerializer(lambda _: {"amount": 7})], Bill(amount=1)),
    ],
)
def test_serializer_of_a_part_or_around_it_requests_its_change(annotation: Any, value: Any) -> None:
    codec = Codec(annotation, "input")
    assert codec.decode(*codec.encode(value, must_be_valid=True, may_convert=True)) != value
    with pytest.raises(ValueError, match="would"):  # a stored value stays strict
        codec.encode(value, must_be_valid=True)


@pytest.mark.parametrize(
    ("annotation", "value", "problem"),
    [
        (table.DatedCents, table.DatedCents(cents=1), "input.cents would arrive as a different int"),
        (tuple[Rounded, Bill], (0.25, Bill(amount=1)), "input.1.amount would arrive as a different int"),
        (Plank, Plank(0.25, Bill(amount=1)), "input.bill.amount would arrive as a different int"),
        (Bill | table.Price, Bill(amount=1), "input.amount would arrive as a different int"),
        (table.User, table.Item("a"), "input is an Item, but would arrive as a User: annotate its own class"),
        (
            tuple[table.Point, dict[Annotated[str, AfterValidator(str.lower)], int]],
            ({"x": 1, "y": 2}, {"A": 1, "a": 2}),
            "input.1 would lose entries, because its type makes keys equal or removes them",
        ),
    ],
)
def test_other_parts_do_not_hide_a_change(annotation: Any, value: Any, problem: str) -> None:
    with pytest.raises(ValueError) as refusal:
        Codec(annotation, "input").encode(value, must_be_valid=True, may_convert=True)
    assert str(refusal.value) == problem


class Wallet(BaseModel):
    card: table.Card | None = None
    owner: table.User | None = None
    login: table.Login | None = None


CHANGING = {
    "card": table.Card(number=table.HIDDEN),
    "owner": table.Account(name="ann"),
    "login": table.Login(password=table.HIDDEN),
}


@pytest.mark.parametrize("place", ["state", "timer"])
@pytest.mark.parametrize("name", CHANGING)
async def test_stored_value_must_not_change_and_its_error_hides_it(place: str, name: str) -> None:
    app = limpet.App()

    @app.stateful()
    class Shop(limpet.Stored[Wallet]):
        async def keep(self) -> None:
            if place == "state":
                setattr(self.state, name, CHANGING[name])
            else:
                self.timer("later", after="1h").charge(Wallet(**{name: CHANGING[name]}))

        async def charge(self, wallet: Wallet) -> None: ...

    async with FakeCluster(app):
        with pytest.raises(limpet.CallError, match=rf"\.{name}") as failure:
            await Shop.key("k").keep()
    assert table.HIDDEN not in failure.value.reason


@pytest.mark.parametrize("way", ["stream", "publish"])
async def test_streamed_value_and_event_must_not_change(way: str) -> None:
    app = limpet.App()

    @app.stateful()
    class Meter(limpet.Stored):
        async def send(self) -> None:
            await getattr(self, way)([math.nan])

    async with FakeCluster(app):
        with pytest.raises(limpet.CallError, match=r"value\.0 is not a finite"):
            await Meter.key("k").send()


async def test_text_of_a_reader_between_calls_reaches_no_call() -> None:
    async with FakeCluster(table.app) as cluster:
        key = table.Habits.key("k")
        call = await limpet.start(key.run, "a")
        await call.result()
        output: asyncio.Queue[str] = cluster.instance(table.Habits, "k").output
        output.put_nowait("between")
        await output.join()
        assert [chunk.text async for chunk in call] == ["a"]
        assert await table.text_of(key.run, "b") == "b"
