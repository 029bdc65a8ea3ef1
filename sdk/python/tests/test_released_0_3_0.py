"""A program for release 0.3.0, which uses only public names. It must work with every later release, so never change it.

It uses the members and options that this release has added.
"""

import asyncio
import json
import urllib.request
from base64 import urlsafe_b64decode
from collections.abc import Iterator
from datetime import timedelta
from functools import partial

import limpet
import limpet.blocking
import pytest
from limpet.testing import DevCluster, FakeCluster
from pydantic import BaseModel

app = limpet.App()
effects: list[tuple[str, str]] = []  # the name and the ID of each side effect


class Message(BaseModel):
    text: str
    picture: bytes = b""


class Memory(BaseModel):
    title: str = ""


@app.stateful(name="v3-chat")
class Chat(limpet.Stored[Memory]):
    messages = limpet.StoredList(Message)
    numbers = limpet.StoredList(int)

    async def say(self, text: str) -> int:
        self.messages.append(Message(text=text, picture=b"\x00\xff"))
        self.publish({"text": text, "user": limpet.current_user()})
        if text == "rude":
            raise limpet.AppError("too_rude", "be polite")
        return len(self.messages)

    async def count(self, end: int) -> list[int]:
        await self.numbers.clear()
        await self.numbers.extend(range(end))
        await self.numbers.append(end)
        return await self.numbers.read(1, 2)

    async def total(self) -> int:
        return sum([number async for number in self.numbers])

    @limpet.method(shared=True)
    async def recent(self) -> tuple[list[str], str]:
        return [message.text for message in await self.messages.last(2)], self.cursor


class Receipt(BaseModel):
    amount: int


def note(name: str) -> None:
    effects.append((name, limpet.step_id()))


def ids_of(name: str) -> list[str]:
    return [effect_id for effect, effect_id in effects if effect == name]


async def ask_model(text: str) -> int:
    note("plan")
    return len(text)


def pay(amount: int, *, fee: int = 0) -> Receipt:
    note("pay")
    return Receipt(amount=amount + fee)


@app.stateful(name="v3-order")
class Order(limpet.Stored[dict[str, int]]):
    async def refund(self, text: str) -> str:
        amount = await limpet.step("plan", ask_model, text)
        try:
            receipt = await limpet.step("pay", pay, amount, at_most_once=True)
        except limpet.StepInterrupted as error:
            return f"{error.name} {error.step_id}"
        self.state["paid"] = receipt.amount
        return "paid"

    @limpet.method(retries=1)
    async def split(self) -> list[int]:
        receipts = await asyncio.gather(
            limpet.step("first", lambda: pay(1), returns=Receipt),
            limpet.step("second", partial(pay, fee=1), 2),
        )
        receipts = [*receipts, *[await limpet.step("again", pay, amount) for amount in (4, 5)]]
        effects.append(("split", limpet.current_call_id()))
        if len(ids_of("split")) == 1:
            raise limpet.RetryAfterError("later", after=timedelta(milliseconds=1))
        return [receipt.amount for receipt in receipts]

    async def twice(self) -> None:
        for amount in 1, 2:
            await limpet.step("pay", pay, amount, at_most_once=True)

    async def subscribe(self) -> None:
        self.timer("renewal").renew()

    async def renew(self) -> None:
        receipt = await limpet.step("pay", pay, 7)
        effects.append(("renew", limpet.current_call_id()))
        if len(ids_of("renew")) == 1:
            raise limpet.RetryAfterError("later", after="1s")
        self.publish(receipt.amount)


@pytest.fixture(autouse=True)
def forget_effects() -> None:
    effects.clear()


async def use_lists() -> None:
    chat = Chat.key("lists")
    empty = await limpet.read_list(Chat, "lists", "messages")
    assert isinstance(empty, limpet.ListPage)
    assert (empty.items, empty.length, empty.generation) == ([], 0, "")
    assert [await chat.say(text) for text in ("one", "two", "three")] == [1, 2, 3]
    with pytest.raises(limpet.CallError, match="be polite"):
        await chat.say("rude")
    assert (await chat.recent())[0] == ["two", "three"]
    page = await limpet.read_list(Chat, "lists", "messages", start=1, limit=1)
    assert (page.items, page.length) == ([Message(text="two", picture=b"\x00\xff")], 3)

    assert (await chat.count(3), await chat.total()) == ([1, 2], 6)
    before = await limpet.read_list(Chat, "lists", "numbers", 2, 5)
    assert await chat.count(1) == [1]
    after = await asyncio.to_thread(limpet.blocking.read_list, Chat, "lists", "numbers", start=0, limit=5)
    assert (before.items, after.items, before.generation != after.generation) == ([2, 3], [0, 1], True)


async def use_deletions() -> None:
    for key in "gone", 7:
        await Chat.key(key).say("hello")
    assert [await limpet.delete_key(Chat, "gone") for _ in range(2)] == [True, False]
    assert await asyncio.to_thread(limpet.blocking.delete_key, Chat, 7)
    assert (await limpet.read_list(Chat, 7, "messages")).length == 0
    assert await Chat.key("gone").say("again") == 1


async def use_steps() -> None:
    order = Order.key("steps")
    call = await limpet.start(order.split)
    assert await call.result() == [1, 3, 4, 5]
    assert (len(ids_of("pay")), len(set(ids_of("pay"))), ids_of("split")) == (4, 4, [call.run_id] * 2)
    assert await order.refund("lamp") == "paid"
    assert await limpet.read_state(Order, "steps") == {"paid": 4}


def check_renewal() -> None:
    assert (len(ids_of("pay")), len(ids_of("renew")), len(set(ids_of("renew")))) == (1, 2, 1)


async def test_calls_in_a_fake_cluster() -> None:
    async with FakeCluster(app):
        await use_lists()
        await use_deletions()
        await use_steps()


async def test_tries_of_a_timer_in_a_fake_cluster() -> None:
    async with FakeCluster(app) as cluster:
        await Order.key("k").subscribe()
        await cluster.advance("1m")
        check_renewal()


async def test_workers_that_die_after_steps() -> None:
    async with FakeCluster(app) as cluster:
        order = Order.key("k")
        cluster.kill_worker_after_step()
        assert (await order.refund("lamp"), len(ids_of("plan")), len(ids_of("pay"))) == ("paid", 1, 1)

        effects.clear()
        await cluster.kill_worker_after_step("plan", stored=False)
        assert (await order.refund("lamp"), ids_of("plan")) == ("paid", [effects[0][1]] * 2)

        effects.clear()
        cluster.kill_worker_after_step("pay", stored=False)
        assert await order.refund("lamp") == f"pay {effects[1][1]}"

        effects.clear()
        cluster.kill_worker_after_step("pay", count=2, stored=False)
        with pytest.raises(limpet.CallError) as failed:
            await order.twice()
        assert (failed.value.code, len(effects)) == ("limpet.step_interrupted", 2)


def test_attributes_of_errors() -> None:
    error = limpet.StepInterrupted("pay", "id")
    assert (error.name, error.step_id, isinstance(error, limpet.NonRetryableError)) == ("pay", "id", True)
    assert limpet.RetryAfterError(after="7s").after == timedelta(seconds=7)


@pytest.fixture
def cluster(limpet_cluster: DevCluster) -> Iterator[DevCluster]:
    with limpet_cluster.connect(app):
        yield limpet_cluster


def say_as_a_page(ticket: str, text: str) -> object:
    url = json.loads(urlsafe_b64decode(ticket.split(".")[1] + "=="))["url"]
    headers = {"Authorization": f"Bearer {ticket}"}
    request = urllib.request.Request(f"{url}/api/v1/call/v3-chat/page/say", json.dumps(text).encode(), headers)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as answer:
        return json.load(answer)["output"]


async def test_calls_in_a_real_cluster(cluster: DevCluster) -> None:
    async with app.worker("v3-worker"):
        await use_lists()
        await use_deletions()
        await use_steps()

        effects.clear()
        async with limpet.watch(Order, "timer") as updates:
            await Order.key("timer").subscribe()
            assert (await anext(updates)).value == 7
        check_renewal()

        # A watcher that starts at the cursor of a list gets the event of each later item.
        await Chat.key("page").say("before")
        texts, cursor = await Chat.key("page").recent()
        ticket = await limpet.create_ticket(Chat, "page", user="ada", methods=["say"])
        assert await asyncio.to_thread(say_as_a_page, ticket, "hello") == 2
        async with limpet.watch(Chat, "page", after=cursor) as updates:
            assert (texts, (await anext(updates)).value) == (["before"], {"text": "hello", "user": "ada"})
