"""A step that the method has cancelled doesn't run in a later attempt, once the method has gone on."""

import asyncio
import contextlib
import itertools
import threading
from collections.abc import AsyncIterator
from typing import Any

import limpet
import pytest
from limpet._instances import _steps
from limpet._task import StepStatus
from test_step_results import shop_with
from virtual_time import in_virtual_time, now


class Bank:
    """The card is slow only the first time."""

    def __init__(self) -> None:
        self.events: list[str] = []

    async def card(self) -> str:
        self.events.append("card")
        try:
            await asyncio.sleep(20 if self.events.count("card") == 1 else 0)
        except asyncio.CancelledError:
            await asyncio.sleep(0.5)  # it closes a connection
            raise
        return "card"

    async def wallet(self) -> str:
        self.events.append("wallet")
        return "wallet"


def stored_errors(cluster: Any) -> list[tuple[str, StepStatus]]:
    return [(one.name, one.status) for _, run, _ in cluster._runs.values() for one in run.steps.errors.values()]


async def cancel_after_a_second(way: str, step: Any) -> str:
    if way == "wait_for":
        return await asyncio.wait_for(step, 1)
    if way == "timeout":
        async with asyncio.timeout(1):
            return await step
    if way == "group":
        with contextlib.suppress(ExceptionGroup):
            async with asyncio.TaskGroup() as group:
                group.create_task(step)
                group.create_task(asyncio.wait_for(asyncio.sleep(2), 1))
    else:
        done, _ = await asyncio.wait([task := asyncio.ensure_future(step)], timeout=1)
        if done:
            return task.result()
        task.cancel()  # and nobody waits for the task
    raise TimeoutError


@pytest.mark.parametrize("kind", ["ordinary", "at most once", "yielding"])
@pytest.mark.parametrize("way", ["wait_for", "timeout", "group", "cancel"])
@in_virtual_time
async def test_cancelled_step_waits_in_a_later_attempt(way: str, kind: str, caplog: pytest.LogCaptureFixture) -> None:
    bank, items = Bank(), []

    async def generate() -> AsyncIterator[str]:
        yield "begun"
        yield await bank.card()

    async def card() -> str:
        if kind != "yielding":
            return await limpet.step("card", bank.card, at_most_once=kind == "at most once")
        async for item in limpet.yielding_step("card", generate):
            items.append(item)
        return "card"

    async def order(_: Any) -> str:
        try:
            return await cancel_after_a_second(way, card())
        except TimeoutError:
            return await limpet.step("wallet", bank.wallet)

    async with shop_with(order) as (cluster, shop):
        cluster.kill_worker_after_step("wallet")
        assert await shop.key("k").order() == "wallet"
        assert stored_errors(cluster) == [("card", StepStatus.CANCELLED)]
    assert (bank.events, items) == (["card", "wallet"], ["begun"] * 2 * (kind == "yielding"))
    [line] = caplog.messages
    assert "waits until it is cancelled again" in line and "limpet step forget card --run" in line


@pytest.mark.parametrize(("independent", "goes_on"), [(False, True), (True, True), (False, False)])
@in_virtual_time
async def test_retry_of_the_method_runs_the_step_only_if_nothing_depends_on_it(
    independent: bool, goes_on: bool
) -> None:
    bank = Bank()

    async def order(_: Any) -> str:
        try:
            return await asyncio.wait_for(limpet.step("card", bank.card, independent=independent), 1)
        except TimeoutError:
            if goes_on:
                await limpet.step("wallet", bank.wallet)
            raise

    async with shop_with(order, retries=1) as (_, shop):
        if goes_on and not independent:
            with pytest.raises(limpet.CallError, match=r"TimeoutError\nNote from Limpet: .*'card'"):
                await shop.key("k").order()
        else:
            assert await shop.key("k").order() == "card"
    assert bank.events.count("card") == (1 if goes_on and not independent else 2)


@pytest.mark.parametrize("awaits_step", [True, False])
async def test_late_result_comes_after_the_cancellation_in_each_attempt(awaits_step: bool) -> None:
    loop, has_begun, may_return = asyncio.get_running_loop(), asyncio.Event(), threading.Event()
    calls, seen = [], []

    def card() -> str:
        calls.append(1)
        loop.call_soon_threadsafe(has_begun.set)
        assert may_return.wait(60)
        return "receipt"

    async def order(_: Any) -> None:
        paying = asyncio.create_task(limpet.step("card", card))
        await asyncio.sleep(0)
        await has_begun.wait()
        paying.cancel()
        if awaits_step:
            may_return.set()
            await asyncio.wait([paying])
        await limpet.step("wallet", may_return.set)
        await asyncio.wait([paying])
        seen.append((paying.cancelled(), await limpet.step("card", card, retry=True)))
        await limpet.step("end", asyncio.sleep, 0)

    async with shop_with(order) as (cluster, shop):
        cluster.kill_worker_after_step("end")
        await shop.key("k").order()
        assert stored_errors(cluster) == [("card", StepStatus.CANCELLED)]
    assert (seen, calls) == ([(True, "receipt")] * 2, [1])


@in_virtual_time
async def test_timeout_inside_a_function_is_no_cancellation_of_its_step() -> None:
    bank = Bank()

    async def card() -> str:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(1):
                await bank.card()
        return await asyncio.sleep(5, "gave up")

    async def mail() -> float:
        await asyncio.sleep(1.2)  # the card is closing its connection now
        await limpet.step("mail", asyncio.sleep, 0)
        return now()

    async with shop_with(lambda _: asyncio.gather(limpet.step("card", card), mail())) as (cluster, shop):
        assert await shop.key("k").order() == ["gave up", pytest.approx(1.5, abs=0.02)]
        assert stored_errors(cluster) == []


async def test_timeout_around_a_blocking_inner_step_is_no_cancellation_of_its_outer_step(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(_steps, "_GRACE_SECONDS", 0.02)
    has_begun, is_late, may_return = threading.Event(), asyncio.Event(), threading.Event()

    def card() -> None:
        has_begun.set()
        may_return.wait()

    async def tool() -> None:
        async def expire() -> None:
            await asyncio.to_thread(has_begun.wait)
            limit.reschedule(0)
            await asyncio.sleep(0)
            is_late.set()

        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(None) as limit:
                expiring = asyncio.create_task(expire())
                await limpet.step("card", card)
        await expiring

    async def mail() -> None:
        await is_late.wait()
        await limpet.step("mail", may_return.set)

    async with shop_with(lambda _: asyncio.gather(limpet.step("tool", tool), mail())) as (cluster, shop):
        await shop.key("k").order()
        assert stored_errors(cluster) == [("1:tool\0card", StepStatus.CANCELLED)]


@in_virtual_time
async def test_cancellation_is_stored_before_the_fallback_while_its_function_cleans_up_in_a_slow_step() -> None:
    async def card() -> None:
        try:
            await asyncio.sleep(5)
        finally:
            await limpet.step("clean up", asyncio.sleep, 15)

    async def order(_: Any) -> None:
        paying = asyncio.create_task(limpet.step("card", card))
        await asyncio.wait([paying], timeout=1)
        paying.cancel()
        await limpet.step("wallet", asyncio.sleep, 0)
        stored.extend(stored_errors(cluster))

    stored: list[Any] = []
    async with shop_with(order) as (cluster, shop):
        await shop.key("k").order()
    assert stored == [("card", StepStatus.CANCELLED)]


@in_virtual_time
async def test_error_that_has_caused_a_cancellation_is_stored_with_it() -> None:
    bank, tries = Bank(), itertools.count()

    async def stock() -> None:
        await asyncio.sleep(1)
        assert next(tries)

    async def order(_: Any) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(limpet.step("stock", stock))
                group.create_task(limpet.step("card", bank.card))
        except ExceptionGroup:
            await limpet.step("stock", stock, retry=True)
            await limpet.step("wallet", bank.wallet)

    async with shop_with(order) as (cluster, shop):
        cluster.kill_worker_after_step("stock")
        await shop.key("k").order()
        assert stored_errors(cluster) == [("stock", StepStatus.RAISED), ("card", StepStatus.CANCELLED)]
    assert bank.events == ["card", "wallet"]


@in_virtual_time
async def test_cancelled_functions_clean_up_in_steps_without_waiting_for_each_other() -> None:
    async def tool() -> None:
        try:
            await asyncio.sleep(20)
        finally:
            await limpet.step("release", asyncio.sleep, 0)

    async def order(_: Any) -> None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(asyncio.gather(limpet.step("a", tool), limpet.step("b", tool)), 1)

    async with shop_with(order) as (_, shop):
        await shop.key("k").order()
    assert now() == 1


@in_virtual_time
async def test_cancelled_future_inside_a_function_is_an_ordinary_error() -> None:
    bank = Bank()

    async def card() -> None:
        bank.events.append("card")
        (future := asyncio.Future[None]()).cancel()
        await future

    async def order(_: Any) -> None:
        with pytest.raises(asyncio.CancelledError):
            await limpet.step("card", card)
        await limpet.step("wallet", bank.wallet)

    async with shop_with(order) as (cluster, shop):
        cluster.kill_worker_after_step("wallet")
        await shop.key("k").order()
    assert (bank.events, now()) == (["card", "wallet"], 0)


@in_virtual_time
async def test_attempt_that_times_out_in_the_wait_says_so(caplog: pytest.LogCaptureFixture) -> None:
    bank, limits = Bank(), itertools.chain([1], itertools.repeat(None))

    async def order(_: Any) -> None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(limpet.step("card", bank.card), next(limits))
        await limpet.step("wallet", bank.wallet)

    async with shop_with(order) as (cluster, shop):
        cluster.kill_worker_after_step("wallet")
        with pytest.raises(limpet.CallError, match="timed out"):
            await shop.key("k").order()
        await asyncio.sleep(1)
    assert "has timed out or was cancelled while the step 'card'" in caplog.text


@in_virtual_time
async def test_end_of_an_attempt_is_no_cancellation_by_the_method() -> None:
    bank = Bank()
    async with shop_with(lambda _: limpet.step("card", bank.card), timeout="5s", retries=1) as (cluster, shop):
        assert await shop.key("k").order() == "card" and stored_errors(cluster) == []


@pytest.mark.parametrize("seconds", [9, 11])
@in_virtual_time
async def test_method_that_returns_waits_for_its_steps(seconds: int, caplog: pytest.LogCaptureFixture) -> None:
    tasks = []

    async def branch() -> None:
        await limpet.step("mail", asyncio.sleep, seconds)
        await limpet.step("next", pytest.fail)

    async def order(_: Any) -> None:
        tasks.append(asyncio.create_task(branch()))
        await asyncio.sleep(0)

    async with shop_with(order) as (cluster, shop):
        await shop.key("k").order()
        [(_, run, _)] = cluster._runs.values()
        assert (now(), list(run.steps.records)) == ((9, [("mail", 1)]) if seconds == 9 else (10, []))
        with pytest.raises(RuntimeError, match="outlived its method"):
            await tasks[0]
    assert ("still runs after 10 s" in caplog.text) == (seconds == 11)
