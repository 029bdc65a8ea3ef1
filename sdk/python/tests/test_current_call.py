"""The handle `limpet.current_call()` belongs to its call in any task."""

import asyncio
import contextvars
import uuid
from typing import Any

import limpet
import pytest
from job_queue import JobQueue
from limpet.testing import FakeCluster
from scripted import keys_of
from virtual_time import in_virtual_time

USERS = ["ann", "bob", "dan"]


async def test_three_keys_behind_one_queue_keep_their_identities() -> None:
    app, queue, payments, bookings, failed = limpet.App(), JobQueue(), [], [], set()
    all_queued = asyncio.Barrier(len(USERS))

    @app.stateful()
    class Ledger(limpet.Stateful):
        async def book(self, user: str) -> None:
            bookings.append(user)

    @app.stateful()
    class Shop(limpet.Stored[dict[str, str]]):
        @limpet.method(retries=1)
        async def order(self) -> str:
            call = limpet.current_call()

            async def pay() -> str:
                payments.append((self.key, limpet.current_user(), limpet.step_id()))
                return f"receipt of {self.key}"

            async def job() -> None:
                receipt = await call.step("pay", pay, at_most_once=True)
                await call.run(Ledger.key("all").book, call.user)
                await call.run(lambda: self.state.update(receipt=receipt))
                await call.run(self.stream, receipt)

            await all_queued.wait()
            await queue.add(job)
            if self.key not in failed:
                failed.add(self.key)
                raise ValueError("the first attempt fails")
            return call.id

    async with FakeCluster(app) as cluster:
        calls = []
        for user in USERS:
            with cluster.as_user(user):
                calls.append(await limpet.start(Shop.key(user).order))
        for user, call in zip(USERS, calls, strict=True):
            assert await call.result() == call.run_id
            assert await limpet.read_state(Shop, user) == {"receipt": f"receipt of {user}"}
            assert {chunk.text async for chunk in call} == {"", f"receipt of {user}"}
    ids = [str(uuid.uuid5(uuid.UUID(call.run_id), "1:pay")) for call in calls]
    assert (sorted(payments), sorted(bookings)) == (list(zip(USERS, USERS, ids, strict=True)), USERS)


async def test_handle_from_a_step_belongs_to_that_step() -> None:
    queue = JobQueue()

    async def pay() -> str:
        call = limpet.current_call()
        inner_id = await queue.add(lambda: call.step("inner", limpet.step_id))
        assert inner_id == str(uuid.uuid5(uuid.UUID(call.id), "1:1:pay\0inner"))
        assert await queue.add(lambda: call.run(limpet.step_id)) == limpet.step_id()
        return limpet.step_id()

    async with keys_of(dict) as keys:
        assert len({await keys.run(lambda _: limpet.step("pay", pay), user) for user in USERS}) == len(USERS)


async def test_handle_of_the_method_warns_once_in_a_task_that_a_step_has_started(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def method(_: Any) -> None:
        call = limpet.current_call()

        async def pay() -> None:
            for _ in range(2):
                with pytest.raises(RuntimeError, match="only in the function of a step"):
                    await asyncio.create_task(call.run(limpet.step_id))

        await call.step("pay", pay)

    async with keys_of(dict) as keys:
        await keys.run(method)
    assert ["'pay'" in line and "take the handle inside the step" in line for line in caplog.messages] == [True]


async def test_handle_outlives_its_method() -> None:
    with pytest.raises(RuntimeError, match="only during a call"):
        limpet.current_call()
    async with keys_of(dict) as keys:
        with keys.cluster.as_user("ann"):
            call, call_id = await keys.run(lambda _: (limpet.current_call(), limpet.current_call_id()))
        assert (call.id, call.user) == (call_id, "ann")
        with pytest.raises(limpet.CallError, match=r"the step 'late' has outlived its method.*queue.*current_call"):
            await keys.run(lambda _: call.step("late", pytest.fail))


async def test_run_passes_on_variables_errors_and_cancellations() -> None:
    variable = contextvars.ContextVar("variable", default="consumer")
    queue = JobQueue()

    async def hang(call: limpet.CurrentCall) -> None:
        async with asyncio.timeout(0):
            await call.run(asyncio.Event().wait)

    async def method(_: Any) -> None:
        variable.set("before the handle")
        call = limpet.current_call()
        variable.set("after the handle")
        assert await call.run(variable.get) == "after the handle"
        assert await queue.add(lambda: call.run(variable.get)) == "before the handle"
        assert await queue.add(lambda: asyncio.sleep(0, variable.get())) == "consumer"
        with pytest.raises(TimeoutError):
            await queue.add(lambda: hang(call))
        with pytest.raises(TypeError, match="without calling it"):
            await call.run(asyncio.sleep(0))

    await queue.add(lambda: asyncio.sleep(0))
    async with keys_of(dict) as keys:
        await keys.run(method)


@pytest.mark.parametrize("end", ["timeout", "error"])
@in_virtual_time
async def test_jobs_of_an_ended_attempt_neither_pay_nor_end_the_queue(end: str) -> None:
    app, queue, payments, attempts = limpet.App(), JobQueue(), [], []

    async def pay(means: str, seconds: int = 0) -> None:
        await asyncio.sleep(seconds)
        payments.append(means)

    @app.stateful()
    class Shop(limpet.Stateful):
        async def wallet(self) -> None:
            await pay("wallet")

        @limpet.method(timeout="2s", retries=1)
        async def order(self) -> None:
            call = limpet.current_call()
            attempts.append(call)

            async def charge() -> None:
                try:
                    await call.step("card", pay, "card", 3)
                except Exception:
                    await call.run(Shop.key("bank").wallet)

            jobs = asyncio.gather(queue.add(charge), queue.add(lambda: call.run(pay, "fee")))
            if end == "error" and len(attempts) == 1:
                await asyncio.sleep(1)
                jobs.add_done_callback(lambda _: jobs.exception())
                raise ValueError
            await jobs

    async with FakeCluster(app):
        await Shop.key("ann").order()
        await queue.add(lambda: pay("bob"))
    assert (payments, len(attempts)) == (["card", "fee", "bob"], 2)


@in_virtual_time
async def test_branch_of_a_failed_step_makes_no_call_after_its_method_has_returned() -> None:
    app, payments, branches = limpet.App(), [], []

    async def branch(seconds: int) -> None:
        await asyncio.sleep(seconds)
        await Shop.key("bank").wallet()

    async def pay() -> None:
        branches.append(asyncio.create_task(branch(0 if branches else 60)))
        if len(branches) == 1:
            raise ValueError
        await branches[-1]

    @app.stateful()
    class Shop(limpet.Stateful):
        async def wallet(self) -> None:
            payments.append("wallet")

        async def order(self) -> None:
            with pytest.raises(ValueError):
                await limpet.step("pay", pay)
            await limpet.step("pay", pay, retry=True)

    async with FakeCluster(app):
        await Shop.key("ann").order()
        with pytest.raises(RuntimeError, match="outlived the step 'pay'"):
            await branches[0]
    assert payments == ["wallet"]


@pytest.mark.parametrize("end", ["error", "timeout"])
@in_virtual_time
async def test_job_of_a_failed_step_does_not_repeat_the_call_of_its_retry(end: str) -> None:
    app, queue, payments, jobs = limpet.App(), JobQueue(), [], []

    async def pay() -> None:
        call = limpet.current_call()
        jobs.append(asyncio.create_task(queue.add(lambda: call.run(Shop.key("bank").wallet))))
        if end == "error" and len(jobs) == 1:
            raise ValueError
        await asyncio.shield(jobs[-1])

    @app.stateful()
    class Shop(limpet.Stateful):
        async def wallet(self) -> None:
            payments.append("wallet")

        async def order(self) -> None:
            with pytest.raises((ValueError, TimeoutError)):
                await asyncio.wait_for(limpet.step("pay", pay), 1)
            await limpet.step("pay", pay, retry=True)

    async with FakeCluster(app):
        await asyncio.gather(queue.add(lambda: asyncio.sleep(5)), Shop.key("ann").order())
    assert payments == ["wallet"] and "outlived the step 'pay'" in str(jobs[0].exception())
