"""The calls that a method makes to other keys, in later attempts and in the tries of a timer."""

import asyncio
import contextlib
import itertools
import re
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

import limpet
import pytest
from limpet._errors import RunIsGone
from limpet.testing import FakeCluster, _fake_cluster
from virtual_time import in_virtual_time, now

Body = Callable[[], Awaitable[Any]]


@dataclass
class Shops:
    """The methods of each key run the body that a test has put under the key's name."""

    cluster: FakeCluster
    cls: Any
    bodies: dict[str, Body]
    events: list[str] = field(default_factory=list)

    def pay(self, key: str, failures: int = 0) -> Body:
        """Returns a function that calls a key, whose method fails at first."""

        async def body() -> None:
            has_failed = self.events.count(f"-{key}") < failures
            self.events.append("-" * has_failed + key)
            assert not has_failed

        async def call() -> None:
            await self.cls.key(key).run()

        self.bodies[key] = body
        return call

    async def run(self, body: Body, method: str = "run_with_retry") -> Any:
        self.bodies["order"] = body
        await getattr(self.cls.key("order"), method)()
        await self.cluster.advance("10s")


@contextlib.asynccontextmanager
async def open_shops(**options: Any) -> AsyncIterator[Shops]:
    app, bodies = limpet.App(), {}

    @app.stateful(**options)
    class Shop(limpet.Stored[dict[str, int]]):
        async def run(self) -> Any:
            return await bodies[self.key]()

        @limpet.method(retries=1)
        async def run_with_retry(self) -> None:
            await self.run()

        @limpet.method(retries=1, timeout="100s")
        async def run_for_long(self) -> None:
            await self.run()

        @limpet.method(retries=1, shared=True)
        async def run_shared(self) -> None:
            await self.run()

        @limpet.method(at_most_once=True)
        async def run_once(self, timestamp: int) -> None:
            await self.run()

        async def plan(self) -> None:
            self.timer("run").run()

    async with FakeCluster(app) as cluster:
        yield Shops(cluster, Shop, bodies)


@pytest.mark.parametrize("way", ["call", "start", "blocking"])
@pytest.mark.parametrize("method", ["run_with_retry", "run_shared", "plan"])
async def test_fallback_after_a_failed_call_is_taken_again(method: str, way: str) -> None:
    async with open_shops() as shops:
        card, wallet, receipt = shops.pay("card", 1), shops.pay("wallet"), shops.pay("receipt", 1)

        async def order() -> None:
            try:
                if way == "blocking":
                    await limpet.to_thread(limpet.blocking.call, shops.cls.key("card").run)
                else:
                    await (card() if way == "call" else (await limpet.start(shops.cls.key("card").run)).result())
            except limpet.CallError:
                await wallet()
            await receipt()

        await shops.run(order, method)
    assert shops.events == ["-card", "wallet", "-receipt", "receipt"]


@pytest.mark.parametrize("is_continued", [False, True])
@pytest.mark.parametrize("has_fallback", [False, True])
@in_virtual_time
async def test_call_that_the_method_has_cancelled_stays_cancelled_after_a_fallback(
    has_fallback: bool, is_continued: bool
) -> None:
    async with open_shops() as shops:
        wallet, receipt = shops.pay("wallet"), shops.pay("receipt", 1)

        async def card() -> None:
            await asyncio.sleep(5 if now() < 1 else 0)
            shops.events.append("card")

        async def pay() -> None:
            call = await limpet.start(shops.cls.key("card").run)
            try:
                await asyncio.wait_for(call.result(), 1)
            except (TimeoutError, limpet.CallError):
                await call.cancel()
                assert has_fallback
                await wallet()
                await receipt()

        shops.bodies.update(card=card, pay=pay)
        await (shops.run(lambda: shops.cls.key("pay").run()) if is_continued else shops.run(pay, "plan"))
    assert shops.events == (["wallet", "-receipt", "receipt"] if has_fallback else ["card"])


async def test_failure_that_a_step_has_turned_into_its_result_stays() -> None:
    async with open_shops() as shops:
        shops.pay("card", 1)
        wallet, attempts = shops.pay("wallet"), itertools.count()

        async def is_paid(call: limpet.Call[Any]) -> bool:
            with contextlib.suppress(limpet.CallError):
                return await call.result() is None
            return False

        async def order() -> None:
            has_paid = await limpet.step("wait", is_paid, await limpet.start(shops.cls.key("card").run))
            assert next(attempts)
            if not has_paid:
                await wallet()

        await shops.run(order)
    assert shops.events == ["-card", "wallet"]


@pytest.mark.parametrize("work", ["step", "call"])
@in_virtual_time
async def test_function_that_swallows_the_timeout_of_its_attempt_does_not_hide_a_payment(work: str) -> None:
    async with open_shops() as shops:
        wallet = shops.pay("wallet")

        async def card() -> None:
            if not shops.events:
                shops.events.append("card")
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.sleep(30)

        async def is_paid() -> bool:
            await asyncio.sleep(0 if shops.events else 90)
            with contextlib.suppress(BaseException):
                await (limpet.step("card", card) if work == "step" else shops.cls.key("card").run())
                return True
            return False

        async def order() -> None:
            if not await limpet.step("try the card", is_paid):
                await wallet()

        shops.bodies["card"] = card
        await shops.run(order, "run_for_long")
    assert shops.events == ["card"]


@in_virtual_time
async def test_branch_of_a_failed_method_does_not_go_on_to_its_fallback() -> None:
    async with open_shops() as shops:
        receipt, wallet = shops.pay("receipt", 1), shops.pay("wallet")

        async def card() -> None:
            await asyncio.sleep(1)
            assert now() > 1

        async def pay() -> None:
            try:
                await shops.cls.key("card").run()
            except limpet.CallError:
                await wallet()

        shops.bodies["card"] = card
        await shops.run(lambda: asyncio.gather(pay(), receipt()))
    assert shops.events.count("wallet") == 1


@pytest.mark.parametrize("end", ["failure", "timeout", "swallowed timeout", "kill", "return"])
@in_virtual_time
async def test_branch_makes_no_call_after_its_method_has_failed(end: str) -> None:
    async with open_shops() as shops:
        wallet, _, attempts, branches = shops.pay("wallet"), shops.pay("status"), itertools.count(), []

        async def pay(seconds: int) -> None:
            await asyncio.sleep(seconds)
            await shops.cls.key("status").run_shared()
            await wallet()

        async def order() -> None:
            if next(attempts):
                return await wallet()
            branches.append(asyncio.create_task(pay(200)))
            assert end != "failure"
            if end == "kill":
                shops.cluster._kill()
            with contextlib.suppress(asyncio.CancelledError if end == "swallowed timeout" else ValueError):
                await asyncio.sleep(0 if end == "return" else 150)

        await shops.run(order, "run_for_long")
        with contextlib.nullcontext() if end == "return" else pytest.raises(RuntimeError, match="return_exceptions"):
            await branches[0]
    assert sorted(shops.events) == ["status", "wallet"]


async def test_loop_that_retries_a_call_does_not_make_the_first_one_anew() -> None:
    async with open_shops() as shops:
        card, receipt = shops.pay("card", 1), shops.pay("receipt", 1)

        async def pay() -> None:
            try:
                await card()
            except limpet.CallError:
                await card()
            await receipt()

        await shops.run(pay)
    assert shops.events == ["-card", "card", "-receipt", "receipt"]


@pytest.mark.parametrize("is_retried", [False, True])
async def test_call_in_an_independent_step_is_continued_by_the_retry_of_the_step_or_method(is_retried: bool) -> None:
    async with open_shops() as shops:
        mail, receipt = shops.pay("mail", 1), shops.pay("receipt", 1)

        async def send() -> None:
            await mail()
            if is_retried:
                await receipt()

        async def order() -> None:
            try:
                await limpet.step("mail", send, independent=True)
            except limpet.CallError:
                if is_retried:
                    await limpet.step("mail", send, retry=True)
            if not is_retried:
                await receipt()

        await shops.run(order)
    assert shops.events == (
        ["-mail", "mail", "-receipt", "receipt"] if is_retried else ["-mail", "-receipt", "mail", "receipt"]
    )


@pytest.mark.parametrize("at_most_once", [False, True])
@pytest.mark.parametrize("method", ["run_with_retry", "plan"])
async def test_retry_continues_a_failed_call_two_keys_deep(method: str, at_most_once: bool) -> None:
    ids, steps = [], []

    async def pay() -> None:
        steps.append(limpet.step_id())

    async def refund() -> None:
        ids.append(limpet.current_call_id())
        await limpet.step("pay", pay, at_most_once=at_most_once)
        assert len(ids) > 1

    async with open_shops() as shops:
        shops.bodies.update(refund=refund, account=lambda: shops.cls.key("refund").run())
        await shops.run(lambda: shops.cls.key("account").run(), method)
        runs = [run for request, run, _ in shops.cluster._runs.values() if request.input["key"] == "refund"]
    assert (len(steps), len(runs), ids) == (1, 2, [runs[0].id] * 2)


async def test_failed_call_whose_steps_are_not_recorded_gives_the_same_failure() -> None:
    async with open_shops(record=False) as shops:

        async def refund() -> None:
            await limpet.step("pay", shops.events.append, "pay")
            raise ValueError

        shops.bodies["refund"] = refund
        with pytest.raises(limpet.CallError, match=r"(?s)ValueError.*shop/refund run \(run .*step forget --call"):
            await shops.run(lambda: shops.cls.key("refund").run())
    assert shops.events == ["pay"]


async def test_timer_that_polls_is_told_how_to_ask_anew() -> None:
    async with open_shops() as shops:
        status = shops.pay("status")

        async def poll() -> None:
            await status()
            raise limpet.AppError("not_ready", "not ready")

        await shops.run(poll, "plan")
        timer = shops.cluster.timers(shops.cls, "order")["run"]
    assert (timer.failures, shops.events) == (3, ["status"])
    assert "call a shared method" in timer.error.reason and "--key shop/order --timer NAME" in timer.error.reason


async def test_timer_with_too_many_calls_halts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_fake_cluster, "_MAX_TIMER_CALLS", 2)
    async with open_shops() as shops:
        status, numbers = shops.pay("status"), itertools.count()

        async def poll() -> None:
            await limpet.step("its calls are dropped", status)
            await shops.pay(f"key {next(numbers)}")()
            raise ValueError

        await shops.run(poll, "plan")
        await shops.cluster.advance("1h")
        timer = shops.cluster.timers(shops.cls, "order")["run"]
    assert timer.failures == 3 and "more than 2 calls" in str(timer.error)


async def test_notes_do_not_pile_up() -> None:
    async with open_shops() as shops:
        status = shops.pay("status")

        async def descend(depth: int) -> None:
            await status()
            assert depth < 4
            shops.bodies[f"key {depth}"] = lambda: descend(depth + 1)
            await shops.cls.key(f"key {depth}").run_with_retry()

        with pytest.raises(limpet.CallError) as caught:
            await shops.run(lambda: descend(0))
    assert caught.value.reason.count("Note from Limpet") == 1


@pytest.mark.parametrize("new_work", ["call", "step", "ordinary call"])
@in_virtual_time
async def test_call_with_a_fresh_timestamp_does_not_pay_again(new_work: str) -> None:
    async with open_shops() as shops:
        card, timestamps = shops.pay("card"), itertools.count()

        async def order() -> None:
            if (timestamp := next(timestamps)) == 0 or new_work == "call":
                await shops.cls.key("card").run_once(timestamp)
                raise ValueError
            await (card() if new_work == "ordinary call" else limpet.step("pay", card, at_most_once=True))

        if new_work == "ordinary call":
            await shops.run(order)
        else:
            with pytest.raises(limpet.CallError, match=r"can't begin.*limpet step forget --call \S+ --run") as caught:
                await shops.run(order)
            assert (caught.value.code, shops.events) == ("limpet.step_refused", ["card"])
    assert now() == (0 if new_work == "ordinary call" else 10)


@pytest.mark.parametrize("end", ["kill", "failure"])
@pytest.mark.parametrize("inner_step", ["returns", "fails", "independent", "independent and passed"])
@in_virtual_time
async def test_call_below_a_stored_outcome_counts_as_asked_for(inner_step: str, end: str) -> None:
    async with open_shops() as shops:
        shops.pay("card")
        attempts = itertools.count()

        async def pay() -> None:
            await shops.cls.key("card").run_once(0)
            assert inner_step == "returns"

        async def tool() -> None:
            with contextlib.suppress(AssertionError):
                await limpet.step("pay", pay, independent="independent" in inner_step)
            if "passed" in inner_step:
                await limpet.step("pause", asyncio.sleep, 0)

        async def order() -> None:
            await limpet.step("tool", tool)
            assert end == "kill" or next(attempts)
            await shops.cls.key("card").run_once(1)

        if end == "kill":
            shops.cluster.kill_worker_after_step("tool")
        await shops.run(order)
    assert (shops.events, now()) == (["card", "card"], 0)


@in_virtual_time
async def test_call_of_a_hook_of_0_4_0_is_no_unasked_work() -> None:
    async with open_shops() as shops:
        card, attempts = shops.pay("card"), itertools.count()

        async def order() -> None:
            if next(attempts) == 0:
                await shops.cls.key("card").run_once(0)
                children = shops.cluster._runs[limpet.current_call_id()][1].children
                _, call = children.popitem()
                children[call.workflow, key] = call._replace(key=key)
                raise ValueError
            await limpet.step("pay", card, at_most_once=True)

        key = str(uuid.uuid4())
        await shops.run(order)
    assert shops.events == ["card", "card"]


@pytest.mark.parametrize("new_work", ["step", "call"])
@pytest.mark.parametrize("fallback", ["step", "call"])
@in_virtual_time
async def test_timeout_around_renamed_work_does_not_lead_to_its_fallback(new_work: str, fallback: str) -> None:
    async with open_shops() as shops:
        card, wallet, attempts = shops.pay("card"), shops.pay("wallet"), itertools.count()

        async def order() -> None:
            attempt = next(attempts)
            try:
                async with asyncio.timeout(3):
                    if new_work == "call":
                        await shops.cls.key("card").run_once(attempt)
                    else:
                        await limpet.step(f"card {attempt}", card, at_most_once=True)
            except TimeoutError:
                await (wallet() if fallback == "call" else limpet.step("wallet", wallet))
            assert attempt

        with pytest.raises(limpet.CallError, match=r"card.* runs at most once, and can't begin"):
            await shops.run(order)
    assert shops.events == ["card"]


@pytest.mark.parametrize("place", ["method", "inner step", "outer step"])
@in_virtual_time
async def test_failure_during_the_wait_for_earlier_work_is_retried(place: str) -> None:
    async with open_shops() as shops:
        card, wallet, tries = shops.pay("card"), shops.pay("wallet"), itertools.count()

        async def first(number: int) -> None:
            await asyncio.sleep(1)
            assert number != 1
            await limpet.step("card", card, at_most_once=True)

        async def second() -> None:
            await limpet.step("wallet", wallet, at_most_once=True)

        async def both() -> None:
            if number := next(tries):
                await asyncio.gather(first(number), limpet.step("tool", second) if place == "inner step" else second())
            else:
                await first(number)
                shops.cluster._kill()
                await asyncio.sleep(1)

        async def retry_outer() -> None:
            with contextlib.suppress(AssertionError):
                await limpet.step("both", both)
            await limpet.step("both", both, retry=True)

        await shops.run(retry_outer if place == "outer step" else both)
    assert shops.events == ["card", "wallet"]


@pytest.mark.parametrize("work", ["step", "call", "handle"])
async def test_loop_that_swallows_a_refusal_does_not_block_the_worker(work: str) -> None:
    async with open_shops() as shops:
        card, has_yielded = shops.pay("card", 1), asyncio.Event()

        async def repeat(function: Body) -> None:
            asyncio.get_running_loop().call_soon(has_yielded.set)
            for _ in range(100):
                with contextlib.suppress(limpet.StateError):
                    await function()
            shops.events.append(f"yielded: {has_yielded.is_set()}")

        async def order() -> None:
            call = limpet.current_call()
            if work == "handle":
                await limpet.step("tool", repeat, lambda: call.step("pay", card))
            for _ in range(2):
                with contextlib.suppress(Exception):
                    await limpet.step("pay", card)
            await repeat(card if work == "call" else lambda: limpet.step("pay", card))

        with pytest.raises(limpet.CallError):
            await shops.run(order)
    assert shops.events[-1] == "yielded: True"


@pytest.mark.parametrize("is_in_step", [False, True])
async def test_found_call_whose_run_is_gone_is_not_recorded(is_in_step: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    wait = _fake_cluster._Transport._wait_for_output

    async def forget_card(transport: Any, run_id: str) -> Any:
        if transport._cluster._runs[run_id][2].done() and codes:
            raise RunIsGone("no such run")
        return await wait(transport, run_id)

    async with open_shops() as shops:
        card, codes = shops.pay("card"), []

        async def order() -> None:
            try:
                await card()
            except limpet.CallError as error:
                codes.append(f"{error.status} {error.code}")
            else:
                codes.append("paid")
                await asyncio.sleep(0)
                raise ValueError

        async def retry_step() -> None:
            with contextlib.suppress(ValueError):
                await limpet.step("order", order)
            await limpet.step("order", order, retry=True)

        monkeypatch.setattr(_fake_cluster._Transport, "_wait_for_output", forget_card)
        await shops.run(retry_step if is_in_step else order)
    assert codes == ["paid", "FAILED limpet.not_recorded"]


@pytest.mark.parametrize("earlier_work", ["step", "call"])
@in_virtual_time
async def test_timeout_around_new_work_does_not_block_the_outer_step_of_earlier_work(earlier_work: str) -> None:
    async with open_shops() as shops:
        card, mail, attempts = shops.pay("card"), shops.pay("mail"), itertools.count()

        async def tool(attempt: int) -> None:
            if earlier_work == "step":
                await limpet.step("card", card, at_most_once=True)
            else:
                await shops.cls.key("card").run_once(0)
            assert attempt

        async def notify() -> None:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(limpet.step("mail", mail, at_most_once=True), 3)

        async def order() -> None:
            if attempt := next(attempts):
                await notify()
            await limpet.step("tool", tool, attempt)

        await shops.run(order)
    assert shops.events == ["card"]


@in_virtual_time
async def test_late_result_does_not_hide_a_failed_call_that_is_not_stored() -> None:
    async with open_shops() as shops:
        shops.pay("card", 1)
        wallet = shops.pay("wallet")

        async def is_paid(call: limpet.Call[Any]) -> bool:
            with contextlib.suppress(limpet.CallError):
                return await call.result() is None
            with contextlib.suppress(asyncio.CancelledError):  # as a thread does
                await asyncio.sleep(150)
            return False

        async def order() -> None:
            if not await limpet.step("wait", is_paid, await limpet.start(shops.cls.key("card").run)):
                await wallet()

        await shops.run(order, "run_for_long")
    assert shops.events == ["-card", "card"]


async def test_note_names_several_steps_and_a_call_with_one_warning() -> None:
    async with open_shops() as shops:
        wallet = shops.pay("wallet")

        async def order() -> None:
            for name in "card", "mail":
                with contextlib.suppress(ValueError):
                    await limpet.step(name, int, name)
            await wallet()
            raise ValueError

        with pytest.raises(limpet.CallError) as caught:
            await shops.run(order)
    assert re.sub("[0-9a-f-]{36}", "ID", caught.value.reason.splitlines()[-1]) == (
        "Note from Limpet: this attempt has got the stored errors of the steps 'card' and 'mail', and the earlier "
        "outcome of the call shop/wallet run (run ID), which didn't run again. If the failure has another cause, a "
        "retry is enough. Use independent=True (for a failed call, on a step around it), `limpet step forget card "
        "--run ID` or `limpet step forget --call ID --run ID` only if the work has had no effect and no later step, "
        "such as a fallback or an undo, depends on its outcome."
    )
