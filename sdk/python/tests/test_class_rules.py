"""A class is refused if its keys would share an object through it, or if it doesn't say when it saves."""

import asyncio
import enum
from collections import defaultdict, deque
from dataclasses import dataclass
from datetime import tzinfo
from types import MappingProxyType
from typing import Annotated, Any, ClassVar

import limpet
import pytest
from limpet._call import declaration_of
from limpet.testing import FakeCluster
from pydantic import BaseModel


class Model(BaseModel):
    count: int = 0


class FrozenModel(BaseModel, frozen=True):
    items: Any = ()


@dataclass
class Record:
    count: int = 0


async def run(self: Any) -> None: ...


def declare(members: dict[str, Any], base: Any = limpet.Stateful, **options: Any) -> Any:
    return limpet.App().stateful(**options)(type("Chat", (base,), {"run": run, "__module__": __name__, **members}))


MUTABLE = [[], {}, set(), deque(), defaultdict(int), bytearray(), asyncio.Queue(), Model(), Record()]
WITH_MUTABLE_PART = [(1, []), FrozenModel(items=[]), MappingProxyType({"a": []})]


@pytest.mark.parametrize("value", MUTABLE + WITH_MUTABLE_PART, ids=lambda value: type(value).__name__)
@pytest.mark.parametrize("base", [limpet.Stateful, limpet.Stored, object])
def test_mutable_object_in_the_body_is_refused(base: Any, value: Any) -> None:
    with pytest.raises(TypeError, match=r"Chat\.history .*create it in load, as in self\.history = .*ClassVar"):
        declare({"history": value}, base)
    with pytest.raises(TypeError, match=r"Chat\._history"):
        declare({}, type("Base", (base,), {"_history": value, "__annotations__": {"_history": "list[str]"}}))


def test_object_without_a_hash_in_the_body_is_refused() -> None:
    record = type("Record", (), {"__eq__": lambda self, other: True})()  # like an instance from attrs.define
    with pytest.raises(TypeError, match=r"Chat\.memory is a mutable Record"):
        declare({"memory": record})


def test_immutable_objects_and_declarations_pass() -> None:
    members = {"a": (1, ("b",)), "b": frozenset([1]), "c": FrozenModel(), "d": Record, "e": MappingProxyType({"a": 1})}
    members |= {"f": enum.Enum("Colour", "RED").RED, "__slots__": ["slot"], "web": limpet.Port()}
    members["zone"] = type("Zone", (tzinfo,), {"__hash__": None})()  # like the time zones of dateutil
    declare(members | {"items": limpet.StoredList(int), "folder": limpet.Folder(sticky="HARD")}, limpet.Stored)


Shared = ClassVar


@pytest.mark.parametrize(
    "annotation",
    [ClassVar, ClassVar[list[str]], Annotated[ClassVar[list[str]], ""], "ClassVar[Later]", "t.ClassVar", "Shared[int]"],
    ids=str,
)
def test_class_variable_passes_also_if_a_base_class_declares_it(annotation: Any) -> None:
    base = declare({"cache": [], "__annotations__": {"cache": annotation}})
    declare({"cache": {}}, base)
    with pytest.raises(TypeError, match=r"Chat\.cache"):
        declare({"cache": [], "__annotations__": {"cache": list[str]}}, base)


@pytest.mark.parametrize("default", [[], Model(), ({},)], ids=repr)
def test_mutable_default_of_a_parameter_is_refused(default: Any) -> None:
    async def add(self: Any, *, items: Any = default) -> None: ...

    for name, member in ("add", add), ("_help", add), ("_help", staticmethod(add)), ("load", add):
        with pytest.raises(TypeError, match=rf"default of items in Chat\.{name} .*items: \.\.\. \| None = None"):
            declare({name: member})


def with_options(**options: Any) -> Any:
    async def method(self: Any) -> None: ...

    return limpet.method(**options)(method)


@pytest.mark.parametrize(
    ("members", "base", "saves", "problem"),
    [
        ({"save": run}, limpet.Stateful, None, 'saves="after_each_call".*saves="on_leave".*crash loses confirmed'),
        ({"save": run, "add": with_options(save=True)}, limpet.Stateful, None, "doesn't say when it saves"),
        ({"save": run}, limpet.Stored, None, 'saves="on_leave".*its state is what is stored with each call'),
        ({"save": run}, limpet.Stored, "after_each_call", 'saves="on_leave".*its state is what is stored'),
        ({}, limpet.Stateful, "on_leave", "no hook"),
        ({}, limpet.Stateful, "after_each_call", "no hook"),
        ({"save": run, "run": with_options(save=False)}, limpet.Stateful, "after_each_call", "has save=False"),
        ({"save": run}, limpet.Stateful, "always", "saves of Chat is 'always'"),
    ],
)
def test_class_must_say_when_it_saves(members: dict[str, Any], base: Any, saves: Any, problem: str) -> None:
    with pytest.raises((TypeError, ValueError), match=problem):
        declare(members, base, saves=saves)


def test_class_whose_methods_all_save_needs_no_option() -> None:
    declare({"save": run, "run": with_options(save=True), "peek": with_options(shared=True)})


def test_method_that_loads_a_key_for_its_port_does_not_save() -> None:
    cls = declaration_of(declare({"save": run, "web": limpet.Port()}, saves="after_each_call")).cls
    assert cls.methods["run"].options.save and not cls.load_method.options.save


@pytest.mark.parametrize(("saves", "want"), [("after_each_call", [1, 2]), ("on_leave", [])])
async def test_option_decides_whether_confirmed_calls_are_saved(saves: Any, want: list[int]) -> None:
    app, saved = limpet.App(), []

    @app.stateful(saves=saves)
    class Account(limpet.Stateful):
        balance = 0

        async def save(self) -> None:
            saved.append(self.balance)

        @limpet.method(retries=1)
        async def deposit(self) -> None:
            self.balance += 1

        @limpet.method(shared=True)
        async def peek(self) -> None: ...

    async with FakeCluster(app):
        for method in Account.key("k").deposit, Account.key("k").peek, Account.key("k").deposit:
            await method()
        assert saved == want
