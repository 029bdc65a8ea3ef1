"""A value arrives equal or converted, or its sender gets an error that names the field."""

import enum
import json
import math
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Literal
from uuid import UUID

import limpet
import pytest
from limpet._base._values import Codec, load_quickly
from limpet._call import declaration_of
from limpet._state._state_type import StateType
from limpet._state._step_type import StepType
from limpet.testing import FakeCluster
from pydantic import AfterValidator, BaseModel, BeforeValidator, Field, PlainSerializer, SecretStr, ValidationError
from scripted import keys_of


class Deposit(BaseModel):
    amount: int


class Withdraw(BaseModel):
    amount: int


class Tagged(BaseModel):
    kind: Literal["tagged"] = "tagged"
    amount: int


class Limits(BaseModel):
    max_tokens: int = Field(16, serialization_alias="maxTokens")


class Optional(BaseModel):
    day: date | None = Field(None, serialization_alias="D")
    items: list[int] = Field([1], serialization_alias="I")
    inner: Deposit | None = Field(None, serialization_alias="N")


class Loose(BaseModel, ser_json_inf_nan="constants"):
    x: float


class History(BaseModel):
    folder: Path = "/chats"
    deposits: list[Deposit] = []


class Scaled(BaseModel):
    x: float = 1.0


class Patch(BaseModel):
    name: str | None = None
    age: int | None = None


class Login(BaseModel):
    password: SecretStr


class Upload(BaseModel):
    data: bytes = Field(alias="theData")
    day: date


class Loan(Deposit):
    rate: int


@dataclass
class Point:
    x: int
    raw: bytes = b""


class Colour(enum.Enum):
    RED = "red"


class Light(enum.Enum):
    RED = "red"


def echo_class(annotation, make=None):
    app, received = limpet.App(), []

    @app.stateful()
    class Echo(limpet.Stateful):
        async def take(self, value: annotation) -> None:
            received.append(value)

        async def give(self) -> annotation:
            return make

    return app, Echo, received


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (int, -5),
        (int, 2**70),
        (bool, True),
        (str, "$limpet.bytes"),
        (Any, None),
        (Deposit | Withdraw, Deposit(amount=5)),
        (Deposit | Tagged, Tagged(amount=5)),
        (Limits, Limits(max_tokens=500)),
        (Optional, Optional(day=date(2030, 1, 2))),
        (Optional, Optional(items=[1, 2])),
        (Optional, Optional(inner=Deposit(amount=1))),
        (Patch, Patch(name=None)),
        (list[Patch], [Patch(age=3), Patch()]),
        (bytes, b"text"),
        (bytes, b"\x00\xff"),
        (Any, {"data": [b"\xff"]}),
        (Upload, Upload(theData=b"\x89PNG", day=date(2030, 1, 2))),
        (Point, Point(1, b"\xfe")),
        (dict[int, set[str]], {1: {"a"}}),
        (tuple[int, str], (2**70, "\x00é😀")),
        (datetime, datetime(2030, 1, 2, 3, 4, 5, 6, UTC)),
        (timedelta, timedelta(days=1, microseconds=1)),
        (Decimal, Decimal("0.10")),
        (UUID, UUID(int=7)),
        (Colour, Colour.RED),
        (date | str, "2030-01-02"),
        (Path | str, "a/b"),
    ],
    ids=repr,
)
async def test_value_arrives_equal(annotation, value):
    app, echo, received = echo_class(annotation, value)
    async with FakeCluster(app):
        await echo.key("k").take(value)
        received.append(await echo.key("k").give())
    assert received == [value, value]
    assert [type(item) for item in received] == [type(value)] * 2


@pytest.mark.parametrize(
    ("annotation", "value", "want"),
    [
        (Any, {"day": date(2030, 1, 2), 1: (b"text", Colour.RED)}, {"day": "2030-01-02", "1": ["text", "red"]}),
        (Any, [Deposit(amount=1), timedelta(days=1), {2}], [{"amount": 1}, "P1D", [2]]),
        (Deposit, {"amount": 1}, Deposit(amount=1)),
        (Deposit, Loan(amount=5, rate=2), Deposit(amount=5)),
        (
            History,
            History.model_construct(deposits=[{"amount": 1}]),
            History(folder="/chats", deposits=[{"amount": 1}]),
        ),
        (Annotated[list[str], BeforeValidator(str.split), PlainSerializer(" ".join)], ["a", "b"], ["a", "b"]),
        (date, "2030-01-02", date(2030, 1, 2)),
        (datetime, date(2030, 1, 2), datetime.fromisoformat("2030-01-02")),
        (Annotated[str, AfterValidator(str.upper)], "a", "A"),
    ],
)
async def test_annotation_can_ask_for_a_change(annotation, value, want):
    app, echo, received = echo_class(annotation)
    async with FakeCluster(app):
        await echo.key("k").take(value)
    assert received == [want]


async def test_argument_can_be_keyword_only_positional_only_or_absent():
    app = limpet.App()

    @app.stateful()
    class Echo(limpet.Stateful):
        async def named(self, *, value: int = 1) -> int:
            return value

        async def placed(self, value: int = 2, /) -> int:
            return value

    async with FakeCluster(app):
        echo = Echo.key("k")
        assert [await echo.named(value=5), await echo.named(), await echo.placed(6), await echo.placed()] == [
            5,
            1,
            6,
            2,
        ]


async def test_fields_that_nobody_has_set_stay_unset():
    app, echo, received = echo_class(list[Patch], [Patch(name=None), Patch(age=3)])
    async with FakeCluster(app):
        await echo.key("k").take(await echo.key("k").give())
    assert [patch.model_dump(exclude_unset=True) for patch in received[0]] == [{"name": None}, {"age": 3}]


@pytest.mark.parametrize(
    ("annotation", "value", "problem"),
    [
        (Deposit | Withdraw, Withdraw(amount=5), " is a Withdraw, but would arrive as a Deposit"),
        (Colour | Light, Light.RED, " is a Light, but would arrive as a Colour"),
        (float, math.inf, " is not a finite number"),
        (str, "\ud800", " can't be sent as JSON"),
        (Any, {"a": object()}, ".a can't be sent as JSON"),
        (Any, {"$limpet.bytes": "AA=="}, " has the key $limpet.bytes"),
        (Any, {1: "number", "1": "text"}, " has keys that are equal in JSON"),
    ],
    ids=lambda item: item if isinstance(item, str) else "",
)
async def test_value_that_would_arrive_wrong_is_refused(annotation, value, problem):
    app, echo, received = echo_class(annotation, value)
    async with FakeCluster(app):
        with pytest.raises(ValueError) as refusal:
            await echo.key("k").take(value)
        with pytest.raises(limpet.CallError) as failure:
            await echo.key("k").give()
    assert f"input{problem}" in str(refusal.value)
    assert f"output{problem}" in failure.value.reason
    assert received == []


@pytest.mark.parametrize("value", [Loose(x=math.inf), Scaled(x=math.inf)], ids=repr)
async def test_infinity_fails_in_a_field_that_cannot_be_none(value):
    app, echo, received = echo_class(type(value), value)
    async with FakeCluster(app):
        with pytest.raises(ValueError, match=r"input\.x is not a finite number"):
            await echo.key("k").take(value)
        with pytest.raises(limpet.CallError, match=r"output\.x is not a finite number"):
            await echo.key("k").give()
    assert received == []


class Level(enum.IntEnum):
    LOW = 1


class Strict(BaseModel, strict=True):
    counts: dict[int, float] = {}
    price: Decimal = Decimal(0)
    level: Level = Level.LOW


class Unlimited(BaseModel, ser_json_inf_nan="strings"):
    x: float


class Transfer(BaseModel):
    amount: int

    def __init__(self, **fields: Any) -> None:
        super().__init__(**fields)


@pytest.mark.parametrize(
    ("annotation", "data"),
    [
        *((kind, data) for kind in (int, float, Decimal, Level) for data in (True, "001", "+1", " 1", "NaN", None)),
        *((float, data) for data in ("Infinity", "-inf", "1e999", math.inf, 2**53 + 1, "0.10000000000000000001")),
        *((int, data) for data in (2.5, "2.5", "1_000", 2.0**53)),
        (Literal[1, 2], True),
        (int | float, True),
        (int | None, False),
        (list[Deposit], [{"amount": True}]),
        (Deposit | Tagged, {"amount": "00501"}),
        (Point, {"x": True}),
        (Transfer, {"amount": True}),
        (dict[int, str], {"01": ""}),
        (dict[int, str], {"1": "", "1.0": ""}),
        (tuple[Unlimited, float], [{"x": 1}, "NaN"]),
    ],
    ids=repr,
)
def test_json_that_is_no_exact_number_is_refused(annotation, data):
    for hints in {}, {"plain": True}:
        with pytest.raises(ValidationError):
            Codec(annotation, "input").decode(data, hints)


@pytest.mark.parametrize(
    ("annotation", "data", "want"),
    [
        (int, "-5", -5),
        (int, 5.0, 5),
        (float, "1.50", 1.5),
        (float, 1152921504606847000, 2.0**60),  # as JavaScript writes this float
        (Decimal, "1E+3", Decimal("1E+3")),
        (int | bool, True, True),
        (int | str, "00501", "00501"),
        (int | float, 1.0, 1.0),
        (float | int, 1, 1),
        (float | Decimal, "1.5", Decimal("1.5")),
        (Literal[1, True], True, True),
        (dict[float, int], {"1.5": 1}, {1.5: 1}),
        (Strict, {"counts": {"1": 2}, "price": "1.5", "level": 1}, Strict(counts={1: 2.0}, price=Decimal("1.5"))),
        (Unlimited, {"x": "Infinity"}, Unlimited(x=math.inf)),
        (Transfer, {"amount": "5"}, Transfer(amount=5)),
        (Annotated[int, BeforeValidator(int)], "00501", 501),
    ],
    ids=repr,
)
def test_conversion_that_loses_nothing_or_is_requested_stays(annotation, data, want):
    assert repr(Codec(annotation, "input").decode(data, {})) == repr(want)


async def test_error_names_the_field_and_no_internal_check():
    app, echo, received = echo_class(dict[str, int | list[float]])
    async with FakeCluster(app):
        with pytest.raises(limpet.CallError, match=r"input\.zip\.int is '00501'.*input\.zip\.list\[float\] is"):
            await echo.key("k").take({"zip": "00501"})
    assert received == []


@pytest.mark.parametrize("code", ["self.state.x = True", "self.state.ids.add(True)", "self.items.append(True)"])
async def test_bool_is_not_stored_as_a_number(code):
    class Numbers(Scaled):
        ids: set[int] = set()

    async with keys_of(Numbers, items=limpet.StoredList(int)) as keys:
        await keys.refusal(code)


async def test_bool_that_an_earlier_release_has_stored_in_a_step_or_a_timer_is_read():
    assert StepType(Level).decode("true") is Level.LOW
    _, echo, received = echo_class(Level)
    await declaration_of(echo).cls.methods["take"].decode_argument({"input": True}, is_stored=True)(echo())
    assert received == [Level.LOW]


async def test_ticket_passes_an_argument_only_to_an_annotated_parameter(caplog):
    app, received = limpet.App(), []

    @app.stateful()
    class Approval(limpet.Stored):
        async def decide(self, approved=False):
            received.append(approved)

        async def note(self, value: Any):
            self.timer("later").decide(value)

    async with FakeCluster(app) as cluster:
        await Approval.key("k").decide("trusted")
        with cluster.as_user("ann"):
            with pytest.raises(limpet.CallError) as failure:
                await Approval.key("k").decide("no")
            await Approval.key("k").decide()
            await Approval.key("k").note("from a timer")
        await cluster.advance("1s")
    assert (failure.value.code, received) == ("limpet.bad_argument", ["trusted", False, "from a timer"])
    assert "async def decide(self, approved: str)" in caplog.text


async def test_secret_in_an_argument_is_refused():
    app, echo, received = echo_class(Login)
    async with FakeCluster(app):
        with pytest.raises(ValueError, match=r"input\.password is a secret") as refusal:
            await echo.key("k").take(Login(password="hunter2"))
    assert "hunter2" not in str(refusal.value)
    assert received == []


@pytest.mark.parametrize(
    "text",
    [
        r'{"input":"Jos\u00e9","\u20ac":"\ud83d\ude00"}',
        r'{"input":"José\n","€\t":"\"😀\\"}',
        r'"\ud800"',
        '"\ud800"',
        "[" * 300 + "]" * 300,
        f"[{2**63},{-(10**40)}]",
        "[0.1,1.0,-0.0,1E2,5e-324,1.7976931348623157e308]",
    ],
    ids=["escapes", "non-ASCII", "escaped surrogate", "raw surrogate", "deep nesting", "large integers", "floats"],
)
def test_load_quickly_agrees_with_json_loads(text):
    got, expected = load_quickly(text), json.loads(text)
    assert got == expected
    assert repr(got) == repr(expected)  # 1 equals 1.0, and 0.0 equals -0.0


class Paid(BaseModel):
    on: date
    cents: int = 0
    parts: list["Paid"] = []

    def __init__(self, **fields: Any) -> None:
        super().__init__(**fields)


class Memo(BaseModel):
    on: str
    cents: int = 0


@pytest.mark.parametrize("other", [Memo, dict])
def test_model_with_its_own_init_keeps_its_rank_in_a_union(other: Any) -> None:
    text = b'{"on":"2020-01-01","cents":5}'
    assert type(StateType("Bills", dict[str, Paid | other]).decode({"a": text})["a"]) is Paid
    assert type(Codec(Paid | other, "input").decode(json.loads(text), {})) is Paid


@pytest.mark.parametrize(
    ("annotation", "stored", "number"),
    [
        (Level, b"true", 1),
        (Literal[0, 1], b"true", 1),
        (Annotated[int, PlainSerializer(lambda number: f"{number:05d}")], b'"00501"', 501),
    ],
)
def test_number_that_an_earlier_release_has_stored_is_read(annotation: Any, stored: bytes, number: int) -> None:
    assert StateType("Numbers", dict[str, annotation]).decode({"a": stored}) == {"a": number}
