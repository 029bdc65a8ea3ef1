"""Tests the manual's recipes at their failures. tests/documents runs the commands of their pages on a real node."""

import asyncio
import importlib.util
from datetime import UTC, datetime, timedelta
from pathlib import Path

import limpet
import pytest
from limpet.testing import FakeCluster


def load(name):
    path = Path(__file__).parents[3] / f"examples/python/recipes/{name}.py"
    spec = importlib.util.spec_from_file_location(name, path)
    recipe = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(recipe)
    return recipe


@pytest.mark.parametrize(
    ("fault", "status"),
    [("none", "paid"), ("kill after the step", "paid"), ("kill during the step", "unknown"), ("error", "unknown")],
)
async def test_order_is_charged_once(fault, status, caplog):
    recipe, charges = load("pay_once"), []

    async def ask_bank(order: str, cents: int) -> None:
        charges.append((order, cents))
        if fault == "error":
            raise TimeoutError

    recipe.ask_bank = ask_bank
    async with FakeCluster(recipe.app) as cluster:
        if fault.startswith("kill"):
            cluster.kill_worker_after_step("bank", stored=fault == "kill after the step")
        order = recipe.Order.key("17")
        assert await order.pay(4000) == "paying"
        await cluster.advance("1h")
        assert await order.pay(4000) == status
        with pytest.raises(limpet.ClusterError):
            await order.charge(4000)
        assert ("ask the bank about the order 17" in caplog.messages) == (status == "unknown")
        await cluster.advance("1h")
        assert charges == [("17", 4000)]
        assert cluster.timers(recipe.Order, "17") == {}


@pytest.mark.parametrize(("delay", "status"), [("71h59m59s", "approved"), ("72h", "declined")])
async def test_approval_survives_its_worker_until_the_deadline(delay, status):
    recipe = load("wait_for_approval")
    async with FakeCluster(recipe.app) as cluster:
        refund = recipe.Refund.key("17")
        assert await refund.ask(4000) == "waiting"
        await cluster.kill_worker()
        await cluster.advance(delay)
        assert await refund.decide(True) == status
        assert await refund.decide(False) == status
        assert cluster.timers(recipe.Refund, "17") == {}


async def test_wishes_arrive_once_and_in_order_although_the_answers_are_lost():
    recipe, batches = load("outbox"), []

    class Unreliable:
        async def receive(self, wishes):
            await warehouse.receive(wishes)
            batches.append(len(wishes))
            if len(batches) <= 2:
                raise ConnectionError

    async with FakeCluster(recipe.app) as cluster:
        warehouse = recipe.Warehouse.key("main")
        recipe.Warehouse.key = lambda _: Unreliable()
        items = ["lamp", "rug", "lamp"] * 50
        await recipe.Customer.key("ada").buy(items[0])
        await cluster.advance("1ms")
        for item in items[1:]:  # These calls leave the timer alone, so it still waits for its second try.
            await recipe.Customer.key("ada").buy(item)
        await cluster.advance("1m")
        assert batches == [1, 100, 100, 50]
        assert await warehouse.show() == items
        assert cluster.timers(recipe.Customer, "ada") == {}


async def test_wishes_are_sent_again_if_the_outcome_of_their_call_is_gone():
    recipe, call_ids = load("outbox"), []

    class Forgetful:
        async def receive(self, wishes):
            call_ids.append(limpet.current_call_id())
            if call_ids[-1] == call_ids[0]:  # as for each try of the first timer
                raise limpet.CallError("run", "FAILED", "the outcome is gone", "limpet.not_recorded")
            await warehouse.receive(wishes)

    async with FakeCluster(recipe.app) as cluster:
        warehouse = recipe.Warehouse.key("main")
        recipe.Warehouse.key = lambda _: Forgetful()
        await recipe.Customer.key("ada").buy("lamp")
        await cluster.advance("1m")
        assert (await warehouse.show(), cluster.timers(recipe.Customer, "ada")) == (["lamp"], {})


async def test_wishes_of_a_deleted_and_reused_key_arrive():
    recipe = load("outbox")
    async with FakeCluster(recipe.app) as cluster:
        for item in "lamp", "rug":
            assert await recipe.Customer.key("ada").buy(item) == 1
            await cluster.advance("1ms")
            await limpet.delete_key(recipe.Customer, "ada")
        assert await recipe.Warehouse.key("main").show() == ["lamp", "rug"]


async def test_history_is_longer_than_a_state_and_has_each_message_once():
    recipe = load("long_history")
    async with FakeCluster(recipe.app) as cluster:
        assistant = recipe.Assistant.key("ada")
        cluster.kill_worker_after_step("model")
        texts = [f"{n} " + "x" * 9_990 for n in range(60)]
        for text in texts:
            await assistant.say(text)
        messages = [message for start in (0, 50, 100) for message in await assistant.page(start)]
        assert [message.text for message in messages] == [t for text in texts for t in (text, f"You said {text}")]


async def test_list_has_only_the_threads_of_its_user():
    recipe = load("list_conversations")
    async with FakeCluster(recipe.app):
        want = [(f"ada:{n}", f"topic {n}") for n in range(10, 35)]
        for key, title in [*want, ("adam:1", "secret")]:
            await recipe.Thread.key(key).say(title)
        assert await recipe.list_threads("ada") == want[:20]
        assert await recipe.list_threads("ada", after="ada:29") == want[20:]


async def test_renamed_field_keeps_its_value():
    recipe = load("rename_field")
    async with FakeCluster(recipe.app) as cluster:
        await cluster.set_state(recipe.Profile, "ada", {"name": "Ada"})
        profile = recipe.Profile.key("ada")
        assert await profile.greet() == "Hello, Ada"
        await profile.rename("")
        await cluster.kill_worker()
        assert await profile.greet() == "Hello, "


async def test_deletion_removes_all_keys_of_one_user():
    recipe = load("delete_user")
    async with FakeCluster(recipe.app):
        for key in [*(f"ada:{n}" for n in range(101)), "adam:1"]:
            await recipe.Diary.key(key).write("secret")
        earliest = datetime.now(UTC) + timedelta(days=8)
        assert earliest <= await recipe.delete_user("ada") <= datetime.now(UTC) + timedelta(days=8)
        assert await limpet.list_keys(recipe.Diary) == ["adam:1"]
        assert (await limpet.read_list(recipe.Diary, "ada:0", "entries")).items == []
        with pytest.raises(ValueError, match="colon"):
            recipe.key_of("ada:7", "1")


async def test_silent_user_leaves_at_the_second_sweep():
    recipe = load("presence")
    async with FakeCluster(recipe.app) as cluster, limpet.watch(recipe.Lobby, "main") as updates:

        async def here(user):
            with cluster.as_user(user):
                return await recipe.Lobby.key("main").here()

        await here("ada")
        await here("bob")
        for pause in "20s", "20s", "19s":
            await cluster.advance(pause)
            assert await here("ada") == ["ada", "bob"]
        await cluster.kill_worker()
        await cluster.advance("1s")
        assert (await limpet.read_state(recipe.Lobby, "main")).present == ["ada"]
        await cluster.advance("30s")
        assert cluster.timers(recipe.Lobby, "main") == {}
        events = [(await asyncio.wait_for(anext(updates), 10)).value for _ in range(4)]
        assert events == [["ada"], ["ada", "bob"], ["ada"], []]
