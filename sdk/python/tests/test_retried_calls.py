"""The calls of a step with `retry`, in the executions of one attempt and after a lost worker."""

import asyncio
import contextlib
import itertools
import json
from typing import Any

import limpet
import pytest
from limpet._task import StepRecord, StepStatus, current_scope
from test_child_calls import Body, Shops, open_shops
from virtual_time import in_virtual_time


async def retry_once(function: Body, between: Body | None = None) -> Any:
    with contextlib.suppress(limpet.CallError, ValueError):
        return await limpet.step("order", function)
    if between:
        await between()
    return await limpet.step("order", function, retry=True)


def add_refund(shops: Shops, key: str = "refund") -> Body:
    """The called method pays in a step, and then fails once."""

    async def refund() -> None:
        await limpet.step("pay", shops.events.append, f"{key} paid", at_most_once=True)
        shops.events.append(key)
        assert shops.events.count(key) > 1

    shops.bodies[key] = refund
    return lambda: shops.cls.key(key).run()


@pytest.mark.parametrize("is_inner", [False, True])
async def test_completed_calls_are_found_and_a_failed_call_is_continued(is_inner: bool) -> None:
    async with open_shops() as shops:
        wallet, refund = shops.pay("wallet"), add_refund(shops)

        async def order() -> None:
            await wallet()
            await wallet()
            await refund()

        async def outer() -> None:
            await limpet.step("inner", order)

        await shops.run(lambda: retry_once(outer if is_inner else order), "run")
    assert shops.events == ["wallet", "wallet", "refund paid", "refund", "refund"]


@in_virtual_time
async def test_unfinished_call_is_found() -> None:
    async with open_shops() as shops:

        async def pay() -> None:
            shops.events.append("paid")
            await asyncio.sleep(2)

        async def call() -> None:
            await shops.cls.key("slow").run()

        async def order() -> None:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(limpet.step("order", call), 1)
            await limpet.step("order", call, retry=True)

        shops.bodies["slow"] = pay
        await shops.run(order, "run")
    assert shops.events == ["paid"]


@in_virtual_time
async def test_parallel_calls_that_have_failed_are_all_continued() -> None:
    async with open_shops() as shops:
        ann, bob = shops.pay("ann", 1), shops.pay("bob", 1)

        async def order() -> None:
            await asyncio.gather(ann(), bob())

        await shops.run(lambda: retry_once(order, lambda: asyncio.sleep(1)), "run")
    assert sorted(shops.events) == ["-ann", "-bob", "ann", "bob"]


async def test_failure_before_a_fallback_stays_for_each_execution() -> None:
    async with open_shops() as shops:
        card, wallet, mail = shops.pay("card", 1), shops.pay("wallet"), shops.pay("mail", 1)

        async def order() -> None:
            try:
                await card()
            except limpet.CallError:
                await wallet()
            await mail()

        await shops.run(lambda: retry_once(order), "run")
    assert shops.events == ["-card", "wallet", "-mail", "mail"]


async def test_step_does_not_release_a_call_that_its_method_has_started() -> None:
    async with open_shops() as shops:
        shops.pay("card", 1)
        wallet, receipt = shops.pay("wallet"), shops.pay("receipt", 1)

        async def order() -> None:
            card = await limpet.start(shops.cls.key("card").run)
            with contextlib.suppress(limpet.CallError):
                await retry_once(card.result)
            await wallet()
            await receipt()

        await shops.run(order)
    assert shops.events == ["-card", "wallet", "-receipt", "receipt"]


async def test_each_execution_calls_a_shared_method_anew() -> None:
    async with open_shops() as shops:
        wallet, _ = shops.pay("wallet"), shops.pay("status")

        async def poll() -> None:
            await wallet()
            await shops.cls.key("status").run_shared()
            if shops.events.count("status") < 2:
                raise ValueError

        await shops.run(lambda: retry_once(poll), "run")
    assert shops.events == ["wallet", "status", "status"]


@pytest.mark.parametrize("is_inner", [False, True])
async def test_kill_between_two_executions_neither_repeats_a_call_nor_wastes_a_try(is_inner: bool) -> None:
    async with open_shops() as shops:
        wallet, refund = shops.pay("wallet"), add_refund(shops)

        async def order() -> None:
            await wallet()
            await refund()

        async def outer() -> None:
            await limpet.step("inner", order)

        shops.cluster.kill_worker_after_step("pause")
        await shops.run(lambda: retry_once(outer if is_inner else order, lambda: limpet.step("pause", int)), "run")
    assert shops.events == ["wallet", "refund paid", "refund", "refund"]


async def test_error_of_0_4_0_keeps_the_positions_of_its_calls() -> None:
    async with open_shops() as shops:
        receipts, attempts, got = itertools.count(1), itertools.count(1), []

        async def book() -> int:
            return next(receipts)

        async def act_like_0_4_0() -> None:
            """The first execution has made a call and failed, and the second has made an equal call."""
            scope: Any = current_scope()
            await shops.cls.key("wallet").run()
            value = json.dumps(
                {"python": {"classes": [["builtins", "ValueError"]], "children": [1, scope.used_positions]}}
            )
            await scope.task.put_step(StepRecord("order", 1, StepStatus.RAISED, value, "no", order=1))
            await shops.cls.key("wallet").run()
            shops.cluster._kill()
            await asyncio.sleep(1)

        async def pay() -> None:
            got.append(await shops.cls.key("wallet").run())
            raise ValueError

        async def order() -> None:
            if next(attempts) == 1:
                await limpet.step("order", act_like_0_4_0)
            for _ in range(3):
                with contextlib.suppress(Exception):
                    await limpet.step("order", pay, retry=True)

        shops.bodies["wallet"] = book
        await shops.run(order, "run")
    assert (got, next(receipts)) == ([2, 2], 3)


@pytest.mark.parametrize("has_kill", [False, True])
async def test_inner_step_whose_result_cannot_be_stored_does_not_run_in_each_execution(has_kill: bool) -> None:
    async with open_shops() as shops:

        async def pay() -> Any:
            shops.events.append("paid")
            return object()

        async def tool() -> None:
            await limpet.step("pay", pay)

        async def order() -> None:
            for _ in range(3):
                with contextlib.suppress(limpet.StateError):
                    await limpet.step("tool", tool, retry=True)
                if has_kill and "kill" not in shops.events:
                    shops.events.append("kill")
                    shops.cluster._kill()

        await shops.run(order, "run")
    assert shops.events.count("paid") == 1


@in_virtual_time
async def test_inner_step_that_has_outlived_a_failed_execution_makes_no_call() -> None:
    async with open_shops() as shops:
        wallet, executions = shops.pay("wallet"), itertools.count()

        async def pay() -> None:
            await asyncio.sleep(15)
            await wallet()

        async def check() -> None:
            await asyncio.sleep(1)
            if next(executions) == 0:
                raise ValueError

        async def order() -> None:
            await asyncio.gather(limpet.step("pay", pay), check())

        await shops.run(lambda: retry_once(order), "run_for_long")
    assert shops.events == ["wallet"]
