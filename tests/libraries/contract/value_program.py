"""Ordinary values and habits of Python programs, with their outcomes.

sdk/python/tests/test_ordinary_values.py checks the rows with a fake cluster. test_value_tables.py runs this file as a
program with real nodes: it serves the classes, and writes the outcome and the expected outcome of each row to the file
in its argument.
"""

import asyncio
import enum
import json
import math
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from ipaddress import IPv4Address
from pathlib import Path
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import limpet
from pydantic import (
    AfterValidator,
    AliasPath,
    BaseModel,
    Field,
    PlainSerializer,
    SecretStr,
    SerializeAsAny,
    computed_field,
    field_serializer,
    field_validator,
    model_serializer,
)
from typing_extensions import TypedDict

T = TypeVar("T")

ERROR = "an error"
SAME: Any = object()
HIDDEN = "4111111111111111"  # no outcome, error or log line may contain it


class User(BaseModel):
    name: str


class Account(User):
    password: str = HIDDEN


class Row(BaseModel):
    name: str
    password: str = HIDDEN


class Member(User):
    team: Any = None


class Team(BaseModel):
    members: list[User]


class Staff(BaseModel):
    owner: User
    admins: list[Account]


class Cat(BaseModel):
    name: str


class Dog(BaseModel):
    name: str


class Kitten(Cat):
    pass


class Puppy(Dog):
    pass


class Click(BaseModel):
    kind: Literal["click"] = "click"


class Scroll(BaseModel):
    kind: Literal["scroll"] = "scroll"


class Card(BaseModel):
    number: str

    @field_serializer("number")
    def mask(self, number: str) -> str:
        return "*" * 4 + number[-2:]


class Price(BaseModel):
    amount: Annotated[float, PlainSerializer(lambda amount: round(amount, 2))]


class Meeting(BaseModel):
    at: Annotated[datetime, PlainSerializer(lambda at: at.strftime("%Y-%m-%dT%H:%M"))]


class Summary(BaseModel):
    title: str
    notes: str = ""

    @model_serializer
    def only_title(self) -> dict[str, str]:
        return {"title": self.title}


class Session(BaseModel):
    token: str = Field("", exclude=True)


class Login(BaseModel):
    password: SecretStr


class Greeting(BaseModel):
    text: str

    @field_validator("text")
    @classmethod
    def exclaim(cls, text: str) -> str:
        return text + "!"


class Square(BaseModel):
    side: int

    @computed_field
    def area(self) -> int:
        return self.side**2


class Aliased(BaseModel):
    user_id: int = Field(alias="userId")


class Limits(BaseModel):
    max_tokens: int = Field(16, serialization_alias="maxTokens")


class Unreadable(BaseModel):
    size: int = Field(1, validation_alias="theSize")


class Dated(BaseModel):
    """Its serializer and its excluded field must not change the outcome of the fields of a subclass."""

    day: Annotated[date, PlainSerializer(lambda day: day.isoformat())] = date(2030, 1, 2)
    token: str = Field("", exclude=True)


class DatedSize(Dated):
    size: int = Field(0, validation_alias=AliasPath("sizes", 0))


class DatedCents(Dated):
    cents: Annotated[int, AfterValidator(lambda amount: amount * 100)]


class DatedLogin(Dated):
    password: SecretStr


class Rounded(BaseModel):
    size: Annotated[float, PlainSerializer(lambda size: round(size))] = Field(0, validation_alias="theSize")


class Open(BaseModel, extra="allow"):
    pass


class Score(BaseModel):
    mean: float | None


class Box(BaseModel, Generic[T]):
    item: T


class Point(TypedDict):
    x: int


class Shape(BaseModel):
    corner: Point


class Pair(NamedTuple):
    left: int
    right: str


@dataclass
class Item:
    name: str


@dataclass
class StockItem(Item):
    cost: str = HIDDEN


@dataclass
class Cached:
    name: str
    cache: Annotated[list[int], Field(exclude=True)] = field(default_factory=list)


class Colour(enum.Enum):
    RED = "red"


class Light(enum.Enum):
    RED = "red"


class Size(enum.StrEnum):
    BIG = "big"


class Level(enum.IntEnum):
    HIGH = 3


def team_with_back_references() -> Team:
    team = Team(members=[Member(name="ann")])
    team.members[0].team = team
    return team


def after(value: Any, **changes: Any) -> Any:
    """Returns a model after assignments, which pydantic doesn't validate."""
    for name, item in changes.items():
        setattr(value, name, item)
    return value


class Value(NamedTuple):
    """A row. It is sent as an argument, and returned as a result. A function stands for the value that it returns."""

    name: str
    annotation: Any
    value: Any
    want: Any = SAME

    def make(self) -> Any:
        return self.value() if callable(self.value) else self.value


NOON = datetime(2030, 1, 2, 12, 0, 30)
ANN = User(name="ann")

VALUES = [
    Value("None", None, None),
    Value("bool", bool, True),
    Value("large int", int, 2**60 + 1),
    Value("float", float, 0.1 + 0.2),
    Value("text", str, "é😀\n"),
    Value("empty text", str, ""),
    Value("int as float", float, 1, 1.0),
    Value("large int as float", float, 2**60 + 1, ERROR),
    Value("large ints as floats", list[float], [2**60 + 1], ERROR),
    Value("large int that a float holds", float, 2**60, float(2**60)),
    Value("bool as int", int, True, ERROR),
    Value("bool as float", float, False, ERROR),
    Value("bool in a list of ints", list[int], [1, True], ERROR),
    Value("bool in a set of ints", set[int], {True}, ERROR),
    Value("bool in a TypedDict", Point, {"x": True}, ERROR),
    Value("bool in a model", Square, after(Square(side=2), side=True), ERROR),
    Value("bool in a union with int", list[int | bool], [True, 1]),
    Value("digits with leading zeros as int", int, "00501", ERROR),
    Value("text NaN as float", float, "NaN", ERROR),
    Value("fraction as int", int, 2.5, ERROR),
    Value("None as int", int, None, ERROR),
    Value("whole float as int", int, 2.0, 2),
    Value("digits as int", int, "5", 5),
    Value("text as int", int, "five", ERROR),
    Value("Decimal", Decimal, Decimal("0.10")),
    Value("Decimal in Any", Any, Decimal("0.10"), "0.10"),
    Value("UUID", UUID, UUID(int=7)),
    Value("Path", Path, Path("a/b")),
    Value("address", IPv4Address, IPv4Address("127.0.0.1")),
    Value("date", date, NOON.date()),
    Value("time", time, NOON.time()),
    Value("datetime", datetime, NOON),
    Value("datetime in Any", Any, NOON.replace(tzinfo=UTC), "2030-01-02T12:00:30Z"),
    Value("time zone", Any, NOON.replace(tzinfo=ZoneInfo("Europe/Berlin")), "2030-01-02T12:00:30+01:00"),
    Value("timedelta", timedelta, timedelta(days=1, microseconds=1)),
    Value("text as date", date, "2030-01-02", NOON.date()),
    Value("date in a union with str", str | date, NOON.date(), "2030-01-02"),
    Value("text in a union with Path", Path | str, "a/b"),
    Value("enum", Colour, Colour.RED),
    Value("enum in Any", Any, Colour.RED, "red"),
    Value("StrEnum as str", str, Size.BIG, "big"),
    Value("IntEnum as int", int, Level.HIGH, 3),
    Value("enum as another enum", Colour, Light.RED, ERROR),
    Value("second enum of a union", Colour | Light, Light.RED, ERROR),
    Value("UTF-8 bytes", bytes, b"text"),
    Value("other bytes", bytes, b"\x00\xff"),
    Value("bytes in Any", Any, b"text", "text"),
    Value("tuple", tuple[int, str], (1, "a")),
    Value("tuple in Any", Any, (1, "a"), [1, "a"]),
    Value("tuple as list", list[int], (1, 2), [1, 2]),
    Value("named tuple", Pair, Pair(1, "a")),
    Value("set", set[int], {1, 2}),
    Value("set in Any", Any, {1}, [1]),
    Value("list with repeats as set", set[int], [1, 1], {1}),
    Value("deque", deque[int], deque([1, 2])),
    Value("Sequence", Sequence[int], [1, 2]),
    Value("generator as list", list[int], lambda: (n for n in (1, 2)), [1, 2]),
    Value("number keys", dict[int, str], {1: "a"}),
    Value("number keys in Any", Any, {1: "a"}, {"1": "a"}),
    Value("keys that are equal in JSON", Any, {1: "a", "1": "b"}, ERROR),
    Value(
        "keys that a validator makes equal",
        dict[Annotated[str, AfterValidator(str.lower)], int],
        {"A": 1, "a": 2},
        ERROR,
    ),
    Value("keys that are equal as numbers", dict[int, int], {1: 1, "01": 2}, ERROR),
    Value("defaultdict", dict[str, int], defaultdict(int, a=1), {"a": 1}),
    Value("Counter in Any", Any, Counter("aa"), {"a": 2}),
    Value("OrderedDict", Mapping[str, int], OrderedDict(b=1, a=2), {"b": 1, "a": 2}),
    Value("NaN in Any", Any, {"mean": math.nan}, ERROR),
    Value("infinity in a list", list[Any], [math.inf, -math.inf], ERROR),
    Value("NaN as optional float", float | None, math.nan, ERROR),
    Value("NaN in an optional field", Score, Score(mean=math.nan), ERROR),
    Value("NaN as float", float, math.nan, ERROR),
    Value("TypedDict", Point, {"x": 1}),
    Value("TypedDict with an extra key", Point, {"x": 1, HIDDEN: HIDDEN}, {"x": 1}),
    Value(
        "TypedDict in a model", Shape, after(Shape(corner={"x": 1}), corner={"x": 1, "y": 2}), Shape(corner={"x": 1})
    ),
    Value("model", User, ANN),
    Value("model in Any", Any, ANN, {"name": "ann"}),
    Value("dict as model", User, {"name": "ann", "age": 3}, ANN),
    Value("subclass", User, Account(name="ann"), ANN),
    Value("optional subclass", User | None, Account(name="ann"), ANN),
    Value("subclasses in a list", list[User], [Account(name="ann"), ANN], [ANN, ANN]),
    Value("subclass in a field", Staff, Staff(owner=Account(name="ann"), admins=[]), Staff(owner=ANN, admins=[])),
    Value("subclass in a union", User | Click, Account(name="ann"), ANN),
    Value("subclass that refers back", Team, team_with_back_references, Team(members=[ANN])),
    Value("SerializeAsAny", SerializeAsAny[Cat], Kitten(name="tom"), Cat(name="tom")),
    Value("unrelated model", User, Row(name="ann"), ERROR),
    Value("first class of a union", Cat | Dog, Cat(name="tom")),
    Value("second class of a union", Cat | Dog, Dog(name="rex"), ERROR),
    Value("subclass of the second class", list[Cat | Dog], [Puppy(name="rex")], ERROR),
    Value("subclass beside its base", Cat | Kitten, Kitten(name="tom"), ERROR),
    Value("tagged union", Annotated[Click | Scroll, Field(discriminator="kind")], Scroll()),
    Value("generic model", Box[int], Box(item=1), Box[int](item=1)),
    Value("extra fields", Open, Open(a=1)),
    Value("computed field", Square, Square(side=2)),
    Value("alias", Aliased, Aliased(userId=1)),
    Value("serialization alias", Limits, Limits(max_tokens=500)),
    Value("validation alias", Unreadable, Unreadable(theSize=5), ERROR),
    Value("excluded field", Session, Session(token=HIDDEN), Session()),
    Value("serializer that masks", Card, Card(number=HIDDEN), Card(number="****11")),
    Value(
        "serializer that rounds",
        list[Price],
        [Price(amount=1.0), Price(amount=1 / 3)],
        [Price(amount=1.0), Price(amount=0.33)],
    ),
    Value("serializer that drops seconds", Meeting, Meeting(at=NOON), Meeting(at=NOON.replace(second=0))),
    Value("serializer that sorts", Annotated[list[int], PlainSerializer(lambda ns: sorted(ns))], [2, 1], [1, 2]),
    Value("serializer of a model", Summary, Summary(title="a", notes=HIDDEN), Summary(title="a")),
    Value("validator", Annotated[str, AfterValidator(str.strip)], " a ", "a"),
    Value("validator that runs again", Greeting, Greeting(text="hi"), ERROR),
    Value("secret", Login, Login(password=HIDDEN), ERROR),
    Value("secret in Any", Any, {"key": SecretStr(HIDDEN)}, ERROR),
    Value("alias path beside a serializer", DatedSize, DatedSize(sizes=[5]), ERROR),
    Value("validation alias with a serializer", Rounded, Rounded(theSize=5), ERROR),
    Value("validator beside a serializer", DatedCents, DatedCents(cents=1), ERROR),
    Value("secret beside a serializer", DatedLogin, DatedLogin(password=HIDDEN), ERROR),
    Value("dataclass", Item, Item("a")),
    Value("subclass of a dataclass", Item, StockItem("a"), Item("a")),
    Value("excluded field of a dataclass", Cached, Cached("a", [1]), Cached("a")),
    Value("Iterable in Any", Any, lambda: iter([1, 2]), [1, 2]),
    Value("object", Any, object(), ERROR),
    Value("half of a character", str, "\ud83d", ERROR),
]

app = limpet.App()


def methods_for(number: int, row: Value) -> dict[str, Any]:
    async def take(self: Any, value: row.annotation) -> str:
        return repr(value)

    async def give(self: Any) -> row.annotation:
        return row.make()

    return {f"take{number}": take, f"give{number}": give}


Values: Any = app.stateful(name="values")(
    type("Values", (limpet.Stateful,), {k: f for n, row in enumerate(VALUES) for k, f in methods_for(n, row).items()})
)


class Payments(limpet.Stateful):
    @limpet.method(retries=2)
    async def pay(self) -> None: ...


@app.stateful(name="habits")
class Habits(Payments):
    async def load(self) -> None:
        self.attempts = 0
        self.output: asyncio.Queue[str] = asyncio.Queue()
        self.tasks = [asyncio.create_task(self._read(self.output))]

    async def close(self) -> None:
        for task in self.tasks:
            task.cancel()

    async def _read(self, output: asyncio.Queue[str]) -> None:
        while True:
            await self.stream(await output.get())
            output.task_done()

    async def restart_reader(self) -> None:
        self.output = asyncio.Queue()
        self.tasks.append(asyncio.create_task(self._read(self.output)))

    async def run(self, command: str = "default") -> None:
        self.output.put_nowait(command)
        await self.output.join()

    async def pay(self) -> None:
        self.attempts += 1
        raise ValueError("declined")

    async def count_attempts(self) -> int:
        return self.attempts


async def text_of(method: Any, *args: Any, **kwargs: Any) -> str:
    call = await limpet.start(method, *args, **kwargs)
    text = "".join([chunk.text async for chunk in call])
    await call.result()
    return text


async def reader_of_load(key: Any) -> list[str]:
    return [await text_of(key.run, "a"), await text_of(key.run, command="b"), await text_of(key.run)]


async def reader_of_a_method(key: Any) -> str:
    await key.restart_reader()
    return await text_of(key.run, "a")


async def failure_of(key: Any) -> limpet.CallError:
    try:
        await key.pay()
    except limpet.CallError as error:
        return error
    raise AssertionError("the payment has succeeded")


async def attempts_of_an_override(key: Any) -> int:
    await failure_of(key)
    return await key.count_attempts()


async def reason(key: Any) -> str:
    return (await failure_of(key)).reason


async def has_cause(key: Any) -> bool:
    return (await failure_of(key)).__cause__ is not None


class Case(NamedTuple):
    name: str
    run: Callable[[], Awaitable[str]]
    want: str


def cases() -> Iterable[Case]:
    async def shown(result: Awaitable[Any]) -> str:
        return repr(await result)

    def expect(want: Any) -> str:
        return want if want is ERROR else repr(want)

    for number, row in enumerate(VALUES):
        key, want = Values.key(str(number % 4)), row.value if row.want is SAME else row.want
        take, give = getattr(key, f"take{number}"), getattr(key, f"give{number}")
        send = lambda take=take, row=row: take(row.make())  # noqa: E731
        yield Case(f"{row.name}: argument", send, expect(want))
        yield Case(f"{row.name}: result", lambda give=give: shown(give()), expect(want))
    for name, habit, want in [
        ("reader that load starts", reader_of_load, ["a", "b", "default"]),
        ("reader that a method starts", reader_of_a_method, ""),
        ("attempts of an override", attempts_of_an_override, 3),
        ("reason of an error", reason, "ValueError: declined"),
        ("cause of an error", has_cause, False),
    ]:
        yield Case(name, lambda name=name, habit=habit: shown(habit(Habits.key(name))), repr(want))


async def outcome_of(case: Case) -> tuple[str, str]:
    """Returns the outcome, and the message of an error."""
    try:
        return await case.run(), ""
    except (limpet.CallError, ValueError, TypeError) as error:
        return ERROR, str(error)


async def report() -> dict[str, dict[str, str]]:
    rows = list(cases())
    async with app.worker("values"):
        outcomes = await asyncio.gather(*map(outcome_of, rows))
    return {
        case.name: {"got": got, "want": case.want, "error": error}
        for case, (got, error) in zip(rows, outcomes, strict=True)
    }


if __name__ == "__main__":
    Path(sys.argv[1]).write_text(json.dumps(asyncio.run(report())))
