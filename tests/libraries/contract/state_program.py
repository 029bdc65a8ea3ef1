"""The Python classes for state_table.py."""

import asyncio
import contextlib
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


class Product(BaseModel):
    price: int = 0


class State(BaseModel):
    access: dict[str, str] = {"everyone": "read"}
    views: int = 0
    plan: Plan = Plan()
    products: list[Product] = []
    rates: dict[str, int] = {}
    lines: list[str] = []


PLANS = {"pro": Plan(name="pro", features=["f0"])}
CATALOGUE = {}
QUOTE_RATES = {"usd": 1}
OFFER_RATES = {"usd": 1}
CURRENCIES = {"c0": 1}
LISTS = {}
EMPTY = []
ALSO_EMPTY = []


def update(name):
    if name == "account":
        features = PLANS["pro"].features
        features.append(f"f{len(features)}")
    elif name == "exchange":
        CURRENCIES[f"c{len(CURRENCIES)}"] = 1
    elif name == "cart":
        CATALOGUE.setdefault("lamp", Product()).price += 1
    else:
        {"quote": QUOTE_RATES, "offer": OFFER_RATES}[name]["usd"] += 1


requests = asyncio.Queue()


async def refresh():
    while True:
        update(await requests.get())
        requests.task_done()


async def wait_for_refresher(name):
    requests.put_nowait(name)
    await requests.join()


@row
class Document(limpet.Stored[State]):
    async def view(self) -> list[str]:
        self.state.views += 1
        return sorted(self.state.access)

    async def hide(self) -> None:
        del self.state.access["everyone"]


@row
class Account(limpet.Stored[State]):
    async def upgrade(self) -> list[str]:
        self.state.plan = PLANS["pro"].model_copy()
        return self.state.plan.features


@row
class Cart(limpet.Stored[State]):
    async def load(self) -> None:
        pass

    async def add(self) -> list[int]:
        self.state.products.append(CATALOGUE["lamp"])
        return await self.look()

    async def look(self) -> list[int]:
        return [product.price for product in self.state.products]


@row
class Exchange(limpet.Stored[State]):
    async def take(self) -> int:
        self.state.rates = CURRENCIES
        return len(self.state.rates)


@row
class Quote(limpet.Stored[State]):
    async def wait(self) -> int:
        self.state.rates = QUOTE_RATES
        await wait_for_refresher("quote")
        return self.state.rates["usd"]

    async def take(self) -> int:
        self.state.rates = QUOTE_RATES
        return self.state.rates["usd"]


@row
class Offer(limpet.Stored[State]):
    async def wait(self) -> int:
        self.state.rates = OFFER_RATES
        await wait_for_refresher("offer")
        return self.state.rates["usd"]

    async def take(self) -> int:
        self.state.rates = OFFER_RATES
        return self.state.rates["usd"]


@row
class Notes(limpet.Stored[State]):
    async def close(self) -> None:
        """With a hook, the fake doesn't decode the state again between calls."""

    async def clear(self) -> None:
        self.state.lines = []
        LISTS[self.key] = self.state.lines

    async def write(self) -> list[str]:
        self.state.lines.append("x")
        LISTS[self.key].insert(0, "y")
        return self.state.lines


@row
class Basket(limpet.Stored[State]):
    async def clear(self) -> None:
        self.state.lines = EMPTY

    async def add(self) -> list[str]:
        self.state.lines.append(self.key)
        return self.state.lines


@row
class Commented(limpet.Stored[State]):
    async def clear(self) -> None:
        # audit(self, "clear")
        self.state.lines = ALSO_EMPTY

    async def add(self) -> list[str]:
        self.state.lines.append(self.key)
        return self.state.lines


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
    refresher = asyncio.create_task(refresh())
    async with FakeCluster(app) if sys.argv[1] == "fake" else app.worker("state") as fake:
        with contextlib.suppress(EOFError):
            while request := json.loads(await asyncio.to_thread(input)):
                print("answer", json.dumps(await answer(fake, *request)), flush=True)
    refresher.cancel()


asyncio.run(main())
