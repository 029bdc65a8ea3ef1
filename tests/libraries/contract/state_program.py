"""The Python classes for state_table.py."""

import asyncio
import contextlib
import copy
import json
import os
import sys

import limpet
from limpet.testing import FakeCluster
from pydantic import BaseModel

app = limpet.App()
classes = {}


def row(cls):
    name = cls.__name__.lower()
    classes[name] = app.stateful(name=name + os.environ["CLASS_SUFFIX"])(cls)
    return cls


class Plan(BaseModel):
    name: str = "free"
    features: list[str] = []


class FrozenPlan(BaseModel, frozen=True):
    features: tuple[str, ...] = ()


class Cart(BaseModel):
    items: list[str] = []


class Note(BaseModel):
    text: str = ""


class State(BaseModel):
    access: dict[str, str] = {"everyone": "read"}
    views: int = 0
    cart: Cart | None = None
    plan: Plan = Plan()
    frozen_plan: FrozenPlan = FrozenPlan()
    rates: dict[str, int] = {}
    notes: list[Note] = []
    current: Note | None = None


CARTS = {"starter": Cart(), "basket": Cart()}
PLANS = {name: Plan(name="pro", features=["f0"]) for name in ("account", "shallow", "copier")}
FROZEN_PLAN = FrozenPlan(features=("f0",))
RATES = {"usd": 1}


def update(name):
    if name == "copier":
        PLANS[name].features.append("f1")
    else:
        RATES["usd"] += 1


@row
class Document(limpet.Stored[State]):
    async def view(self) -> list[str]:
        self.state.views += 1
        return sorted(self.state.access)

    async def hide(self) -> None:
        del self.state.access["everyone"]


class Shopper(limpet.Stored[State]):
    async def add(self) -> list[str]:
        self.state.cart = self.state.cart or CARTS[type(self).__name__.lower()]
        self.state.cart.items.append(self.key)
        return self.state.cart.items

    async def view(self) -> list[str]:
        return self.state.cart.items if self.state.cart else []


@row
class Starter(Shopper):
    pass


@row
class Basket(Shopper):
    async def fail(self) -> None:
        await self.add()
        raise limpet.AppError("declined", "the card was declined")


@row
class Account(limpet.Stored[State]):
    async def upgrade(self) -> list[str]:
        self.state.plan = self._find_plan()
        return await self.view()

    async def view(self) -> list[str]:
        return self.state.plan.features

    def _find_plan(self):
        return PLANS["account"]


@row
class Shallow(Account):
    def _find_plan(self):
        return PLANS["shallow"].model_copy()


@row
class Copier(Account):
    def _find_plan(self):
        return copy.deepcopy(PLANS["copier"])


@row
class Frozen(limpet.Stored[State]):
    async def upgrade(self) -> list[str]:
        self.state.frozen_plan = FROZEN_PLAN
        return await self.view()

    async def view(self) -> list[str]:
        return list(self.state.frozen_plan.features)


@row
class Quote(limpet.Stored[State]):
    async def take(self) -> int:
        self.state.rates = RATES
        return await self.view()

    async def view(self) -> int:
        return self.state.rates["usd"]

    async def peek(self) -> int:
        return RATES["usd"]


@row
class Notes(limpet.Stored[State]):
    async def load(self) -> None:
        if self.state.notes:
            self.note = self.state.notes[-1]

    async def begin(self) -> None:
        self.note = Note()
        self.state.notes.append(self.note)

    async def write(self) -> None:
        self.note.text += "x"

    async def fail(self) -> None:
        self.note.text += "y"
        raise limpet.AppError("declined", "the note was declined")

    async def view(self) -> list[str]:
        return [note.text for note in self.state.notes]


@row
class Linked(Notes):
    async def link(self) -> None:
        self.state.notes.append(note := Note())
        self.state.current = note


@row
class Parent(limpet.Stored[State]):
    async def reap(self) -> str:
        child = os.posix_spawnp("true", ["true"], os.environ)
        if os.wait()[0] != child:
            return "another child"
        try:
            os.waitpid(-1, os.WNOHANG)
        except ChildProcessError:
            return "no child"
        return "a wait would hang"


async def answer(fake, operation, name, key=None, detail=None):
    if operation == "update":
        update(name)
    elif operation == "leave":
        await fake.release(classes[name], key)
    elif operation == "import":
        await fake.set_state(classes[name], key, detail)
    else:
        try:
            return await getattr(classes[name].key(key), detail)()
        except limpet.CallError as error:
            return error.code or error.reason
    return None


async def main():
    async with FakeCluster(app) if sys.argv[1] == "fake" else app.worker("state") as fake:
        with contextlib.suppress(EOFError):
            while request := json.loads(await asyncio.to_thread(input)):
                print("answer", json.dumps(await answer(fake, *request)), flush=True)


asyncio.run(main())
