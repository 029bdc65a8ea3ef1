"""Errors that stay for good, and the refusals of work that could take effect twice."""

import asyncio
import contextlib
import itertools
from typing import Any

import limpet
import pytest
from job_queue import JobQueue
from limpet._instances._steps import forget_errors
from limpet._task import current_scope
from limpet.testing import FakeCluster
from test_step_paths import Bank, Declined, stored_errors
from test_step_results import shop_with
from virtual_time import in_virtual_time, now


async def nothing() -> None:
    pass


async def refusal_of(shop: Any) -> str:
    with pytest.raises(limpet.CallError) as caught:
        await shop.key("k").order()
    assert caught.value.code == "limpet.step_refused", caught.value.reason
    return caught.value.reason


# Kept errors


@pytest.mark.parametrize("place", ["retries", "timer", "outer step", "outer step and retries"])
@in_virtual_time
async def test_card_is_not_charged_after_the_wallet(place: str) -> None:
    bank = Bank(card=1, receipt=2)

    async def pay(_: Any = None) -> None:
        await bank.pay_with_fallback()
        await bank.step("receipt")

    async def retry_outer(_: Any) -> None:
        for _ in range(2 if place == "outer step" else 0):
            with contextlib.suppress(Declined):
                return await limpet.step("pay", pay, retry=True)
        await limpet.step("pay", pay, retry=True)

    async with shop_with(retry_outer if "outer" in place else pay, retries=2 * ("retries" in place)) as (cluster, shop):
        await (shop.key("k").plan() if place == "timer" else shop.key("k").order())
        await cluster.advance("1m")
        assert cluster.timers(shop, "k") == {}
    assert bank.events == ["-card", "wallet", "-receipt", "-receipt", "receipt"]


@in_virtual_time
async def test_error_that_fails_the_method_is_not_kept_by_the_inner_step_of_a_parallel_step() -> None:
    bank = Bank(card=1)

    async def tool() -> None:
        await asyncio.sleep(1)
        await bank.step("mail")

    async with shop_with(lambda _: asyncio.gather(bank.step("card"), limpet.step("tool", tool)), retries=1) as (
        _,
        shop,
    ):
        await shop.key("k").order()
    assert bank.events == ["-card", "mail", "card"]


@pytest.mark.parametrize("state", ["pending", "stored", "replayed"])
async def test_adapter_can_let_a_retry_run_failed_steps_again(state: str) -> None:
    bank = Bank(card=1)

    async def order(_: Any) -> str:
        try:
            return await bank.step("card")
        except Declined:
            if state != "pending":
                await bank.step("wallet")
            await forget_errors(current_scope(), ["card", "unknown"])
            await bank.step("alert")
            raise

    async with shop_with(order, retries=1) as (cluster, shop):
        if state == "replayed":
            cluster.kill_worker_after_step("wallet")
        assert await shop.key("k").order() == "card"


@pytest.mark.parametrize(
    ("error", "way", "has_note"),
    [
        (Declined(), "order", True),
        (limpet.AppError("no", "no"), "order", False),
        (limpet.AppError("no", "no"), "plan", True),
    ],
)
async def test_failure_after_a_stored_error_names_the_cures(
    error: Exception, way: str, has_note: bool, caplog: pytest.LogCaptureFixture
) -> None:
    bank = Bank(card=1)

    async def order(_: Any) -> None:
        await bank.pay_with_fallback()
        raise error

    async with shop_with(order) as (cluster, shop):
        cluster.kill_worker_after_step("wallet")
        if way == "plan":
            await shop.key("k").plan()
            await cluster.advance("1s")
            failure, place = cluster.timers(shop, "k")["order"].error, "--key shop/k --timer NAME"
        else:
            with pytest.raises(limpet.CallError) as caught:
                await shop.key("k").order()
            failure, place = caught.value, f"--run {caught.value.run_id}"
    for cure in "independent=True", f"`limpet step forget card {place}`":
        assert (cure in failure.reason) == has_note and cure in caplog.messages[-1]


# Names


@pytest.mark.parametrize("option", ["retry", "independent"])
async def test_at_most_once_excludes_the_other_options(option: str) -> None:
    with pytest.raises(ValueError, match=f"has at_most_once and {option}"):
        await limpet.step("a", nothing, at_most_once=True, **{option: True})
    with pytest.raises(ValueError, match=f"has at_most_once and {option}"):
        limpet.yielding_step("a", list, at_most_once=True, **{option: True})


@pytest.mark.parametrize("failure", ["error", "cancellation", "unstorable", "once", "interrupted", "replayed"])
@in_virtual_time
async def test_name_of_a_failed_step_fails_the_call_even_if_the_method_catches_that(failure: str) -> None:
    is_once, attempts, caught = failure in ("once", "interrupted"), [], []

    async def first() -> Any:
        await asyncio.sleep(2 if failure == "cancellation" else 0)
        return object() if failure in ("unstorable", "cancellation") else 1 / 0

    async def order(self: Any) -> None:
        attempts.append(1)
        with contextlib.suppress(Exception):
            await asyncio.wait_for(limpet.step("refund", first, at_most_once=is_once), 1)
        await limpet.step("note", nothing)
        for step in (
            limpet.step("refund", pytest.fail, retry=is_once),
            limpet.step("other", pytest.fail),
            shop.key("x").order(),
        ):
            try:
                await step
            except Exception as error:
                caught.append(error.code)
        self.state["changed"] = True

    async with shop_with(order, retries=3) as (cluster, shop):
        if failure in ("interrupted", "replayed"):
            cluster.kill_worker_after_step(*["note"] * (failure == "replayed"), stored=False)
        reason = await refusal_of(shop)
        assert (len(cluster._runs), await limpet.read_state(shop, "k")) == (1, None)
    assert "retry=True" in reason and "'refund:ID'" in reason and ("never runs again" in reason) == is_once
    assert (caught, len(attempts)) == (["limpet.step_refused"] * 3, 1 + (failure in ("interrupted", "replayed")))


@pytest.mark.parametrize(("catches", "at_most_once"), list(itertools.product([False, True], repeat=2)))
async def test_outer_step_stores_nothing_after_a_refusal(catches: bool, at_most_once: bool) -> None:
    bank = Bank(card=1)

    async def tool() -> None:
        with contextlib.suppress(Declined):
            await limpet.step("card", bank.pay, "card")
        with contextlib.suppress(*[Exception] * catches):
            await limpet.step("card", bank.pay, "card")

    async with shop_with(lambda _: limpet.step("tool", tool, at_most_once=at_most_once)) as (cluster, shop):
        await refusal_of(shop)
        [(_, run, _)] = cluster._runs.values()
    assert [record.status.name for record in run.steps.load()] == ["STARTED"] * at_most_once


# Earlier work with at_most_once


@pytest.mark.parametrize("is_stored", [True, False])
@in_virtual_time
async def test_renamed_step_does_not_pay_again(is_stored: bool) -> None:
    bank, names = Bank(), iter(["pay", "charge"])

    async def order(_: Any) -> None:
        await limpet.step(next(names), bank.pay, "card", at_most_once=True)

    async with shop_with(order) as (cluster, shop):
        cluster.kill_worker_after_step("pay", stored=is_stored)
        reason = await refusal_of(shop)
    assert "'charge'" in reason and "`limpet step forget pay --run" in reason
    assert (bank.events, now()) == (["card"], 10)


@pytest.mark.parametrize("earlier", ["parallel", "in an outcome", "in an error", "in an interruption"])
@in_virtual_time
async def test_new_step_begins_as_soon_as_the_earlier_one_is_asked_for(earlier: str) -> None:
    bank = Bank()

    async def tool() -> None:
        await limpet.step("first", bank.pay, "first", at_most_once=True)
        assert earlier != "in an error"

    async def first() -> None:
        with contextlib.suppress(AssertionError, limpet.StepInterrupted):
            if earlier == "parallel":
                await asyncio.sleep(3 * len(bank.events))
                await tool()
            else:
                await limpet.step("tool", tool, at_most_once=earlier == "in an interruption")
        await limpet.step("note", nothing)

    async def second() -> None:
        await asyncio.sleep(1)
        await limpet.step("second", bank.pay, "second", at_most_once=True)

    async with shop_with(lambda _: asyncio.gather(first(), second())) as (cluster, shop):
        cluster.kill_worker_after_step("first" if earlier == "in an interruption" else "note")
        await shop.key("k").order()
    assert (bank.events, now()) == (["first", "second"], 3 if earlier == "parallel" else 1)


@in_virtual_time
async def test_steps_of_a_lost_folder_fail_the_call_although_it_takes_none() -> None:
    app, attempts = limpet.App(), itertools.count()

    @app.stateful()
    class Shop(limpet.Stored[dict[str, int]]):
        files = limpet.Folder(sticky="SOFT")

        async def order(self) -> None:
            if not next(attempts):
                await limpet.step("write", nothing)
                await asyncio.sleep(5)

    async with FakeCluster(app):
        refusal = asyncio.create_task(refusal_of(Shop))
        await asyncio.sleep(1)
        await limpet.delete_key(Shop, "k")
        assert "new, empty folder" in await refusal


# Handles


@pytest.mark.parametrize("use", ["step", "call", "yielding step", "thread", "ended step"])
async def test_wrong_handle_is_refused(use: str) -> None:
    async def order(_: Any) -> None:
        handles = [limpet.current_call()]

        async def use_handle() -> None:
            with contextlib.suppress(Exception):
                if use == "yielding step":
                    await anext(handles[-1].yielding_step("pay", pytest.fail))
                else:
                    await (
                        handles[-1].run(shop.key("x").order) if use == "call" else handles[-1].step("pay", pytest.fail)
                    )

        if use == "ended step":
            await limpet.step("tool", lambda: handles.append(limpet.current_call()))
            await use_handle()
        else:
            await limpet.step("tool", (lambda: asyncio.run(use_handle())) if use == "thread" else use_handle)

    async with shop_with(order) as (cluster, shop):
        assert "skipped or repeated in a later attempt" in await refusal_of(shop)
        assert (len(cluster._runs), stored_errors(cluster)) == (1, [])


@in_virtual_time
async def test_handle_works_in_a_queue_that_a_running_step_has_started() -> None:
    queue = JobQueue()

    async def order(_: Any) -> None:
        call = limpet.current_call()

        async def tool() -> None:
            await queue.add(nothing)
            await asyncio.sleep(2)

        async def pay() -> None:
            await asyncio.sleep(1)
            await queue.add(lambda: call.step("pay", nothing))

        await asyncio.gather(call.step("tool", tool), pay())

    async with shop_with(order) as (_, shop):
        await shop.key("k").order()


# Notes


async def test_note_stays_until_the_call_that_has_stored_it_commits() -> None:
    app = limpet.App()

    @app.stateful()
    class Chat(limpet.Stored[dict[str, int]]):
        async def write(self, note: str) -> None:
            await current_scope().task.put_note(note)
            assert note == "2"

        async def read(self) -> str:
            self.state["reads"] = self.state.get("reads", 0) + 1
            return current_scope().task.note

        @limpet.method(shared=True)
        async def peek(self) -> str:
            return current_scope().task.note

    async with FakeCluster(app):
        chat = Chat.key("k")
        for remove in chat.write("2"), limpet.delete_key(Chat, "k"):
            with pytest.raises(limpet.CallError):
                await chat.write("1")
            assert [await chat.read(), await chat.read(), await chat.peek()] == ["1"] * 3
            await remove
            assert await chat.read() == ""
        with pytest.raises(limpet.CallError, match="the limit is 65536"):
            await chat.write("1" * 70_000)
