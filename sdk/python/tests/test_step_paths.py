"""A later attempt takes the path of the earlier one: it gets the same errors, in the same order, and the same calls."""

import asyncio
import contextlib
import hashlib
import itertools
from collections.abc import Awaitable, Callable
from typing import Any

import limpet
import pytest
import uvloop
from limpet._task import StepRecord, StepStatus, current_scope
from limpet.testing import FakeCluster, _fake_cluster
from scripted import keys_of
from virtual_time import VirtualLoop, in_virtual_time


class Declined(Exception):
    pass


class Bank:
    """Each means of payment fails as often as the test says, and then pays."""

    def __init__(self, error: Exception | None = None, **failures: int) -> None:
        self.error, self.failures = error or Declined("no funds"), failures
        self.events: list[str] = []
        self.card_ids: set[str] = set()

    async def pay(self, means: str) -> str:
        if means == "card":
            self.card_ids.add(limpet.step_id())
        if self.failures.get(means, 0):
            self.failures[means] -= 1
            self.events.append(f"-{means}")
            raise self.error
        self.events.append(means)
        return means

    async def step(self, means: str, *, independent: bool = False) -> str:
        return await limpet.step(means, self.pay, means, retry=True, independent=independent)

    async def pay_with_fallback(self, _: object = None) -> str:
        try:
            return await self.step("card")
        except Exception:
            return await self.step("wallet")


def stored_errors(cluster: FakeCluster) -> list[str]:
    return [record.name for _, run, _ in cluster._runs.values() for record in run.steps.errors.values()]


async def end() -> None:
    await limpet.step("end", asyncio.sleep, 0)


# Errors


async def test_fallback_is_taken_again_after_a_lost_worker() -> None:
    bank = Bank(card=1)
    async with keys_of(dict) as keys:
        keys.cluster.kill_worker_after_step("wallet")
        assert await keys.run(bank.pay_with_fallback) == "wallet"
    assert bank.events == ["-card", "wallet"]


@pytest.mark.parametrize("failure", ["error", "timeout"])
@in_virtual_time
async def test_independent_error_is_forgotten_after_a_failed_attempt(failure: str) -> None:
    app, bank = limpet.App(), Bank(card=1)

    @app.stateful()
    class Shop(limpet.Stateful):
        @limpet.method(retries=1)
        async def order(self) -> str:
            try:
                return await bank.step("card", independent=True)
            except Declined:
                await bank.step("alert")
                await asyncio.sleep(3600 if failure == "timeout" else 0)
                raise

    async with FakeCluster(app):
        assert await Shop.key("k").order() == "card"
    assert (bank.events, len(bank.card_ids)) == (["-card", "alert", "card"], 1)


@pytest.mark.parametrize("refreshes", [False, True])
async def test_loop_keeps_its_step_id_and_stores_errors_only_before_other_steps(refreshes: bool) -> None:
    bank = Bank(card=2)

    async def method(_: Any) -> None:
        while True:
            with contextlib.suppress(Declined):
                await bank.step("card")
                return await end()
            if refreshes:
                await bank.step("token")

    async with keys_of(dict) as keys:
        keys.cluster.kill_worker_after_step(*(("token", 2) if refreshes else ("end", 1)))
        await keys.run(method)
        assert stored_errors(keys.cluster) == ["card", "card"] * refreshes
    assert bank.events == ["-card", *["token"] * refreshes] * 2 + ["card"] and len(bank.card_ids) == 1


@pytest.mark.parametrize("how", ["call", "start", "blocking"])
async def test_error_is_stored_before_a_call_and_calls_keep_their_order(how: str) -> None:
    app, bank, booked = limpet.App(), Bank(card=1), []

    @app.stateful()
    class Shop(limpet.Stateful):
        async def book(self, number: int) -> None:
            booked.append((number, stored_errors(cluster)))

        async def order(self) -> None:
            book = Shop.key("ledger").book

            async def send(number: int) -> None:
                for _ in range(number):  # so some calls come during the write, and some after it
                    await asyncio.sleep(0)
                await (book(number) if how == "call" else (await limpet.start(book, number)).result())

            with contextlib.suppress(Declined):
                await bank.step("card")
            if how == "blocking":
                await limpet.to_thread(lambda: [limpet.blocking.call(book, number) for number in range(8)])
            else:
                await asyncio.gather(*map(send, range(8)))

    async with FakeCluster(app) as cluster:
        await Shop.key("k").order()
    assert booked == [(number, ["card"]) for number in range(8)]


@pytest.mark.parametrize(
    ("case", "words"), [("one name", "1000 errors"), ("many names", "1000 errors"), ("large", "1048576 bytes")]
)
async def test_errors_beyond_the_limits_fail_the_call(case: str, words: str, caplog: pytest.LogCaptureFixture) -> None:
    names = {"one name": ["card"] * 1001, "many names": list(map(str, range(1001))), "large": ["card"] * 40}[case]
    bank = Bank(Declined("x" * 16_000) if case == "large" else None, **dict.fromkeys(names, 2000))

    async def method(_: Any) -> None:
        for name in *names, "wallet", "cash":
            with contextlib.suppress(Exception):
                await bank.step(name)

    async with keys_of(dict) as keys:
        with pytest.raises(limpet.CallError, match=f"can't be stored.*{words}") as caught:
            await keys.run(method)
    assert (caught.value.code, len(bank.events), len(caplog.messages)) == ("limpet.state_limit", len(names), 20)


async def test_parallel_steps_that_fail_together_can_be_retried_at_once() -> None:
    bank = Bank(**dict.fromkeys("abc", 2))

    async def method(_: Any) -> list[str]:
        while True:
            with contextlib.suppress(Declined):
                return await asyncio.gather(*map(bank.step, "abc"))

    async with keys_of(dict) as keys:
        assert await keys.run(method) == list("abc")


# Order


async def first_completed(*work: Awaitable[str]) -> str:
    done, _ = await asyncio.wait(map(asyncio.ensure_future, work), return_when=asyncio.FIRST_COMPLETED)
    return "+".join(sorted(task.result() for task in done))


async def as_completed(*work: Awaitable[str]) -> str:
    return await next(asyncio.as_completed(list(map(asyncio.ensure_future, work))))


async def in_layers(slow: Awaitable[str], quick: Awaitable[str]) -> str:
    """The quick step is requested later, and its result needs longer to reach the method."""

    async def in_group() -> str:
        async with asyncio.TaskGroup() as group:
            task = group.create_task(asyncio.wait_for(quick, 60))
        return task.result()

    async def gathered() -> str:
        return (await asyncio.gather(in_group()))[0]

    return await first_completed(slow, gathered())


@pytest.mark.parametrize("is_first_step", [True, False])
@pytest.mark.parametrize("new_loop", [VirtualLoop, uvloop.new_event_loop])
@pytest.mark.parametrize("race", [first_completed, as_completed, in_layers])
def test_race_has_the_same_winner(race: Callable[..., Awaitable[str]], new_loop: Any, is_first_step: bool) -> None:
    winners, has_won = [], asyncio.Event()

    async def slow() -> str:
        await has_won.wait()
        return "slow"

    async def method(_: Any) -> None:
        if not is_first_step:
            await limpet.step("before", asyncio.sleep, 0)
        others = asyncio.all_tasks()
        winners.append(await race(limpet.step("slow", slow), limpet.step("quick", asyncio.sleep, 0, "quick")))
        has_won.set()
        await asyncio.gather(*asyncio.all_tasks() - others)
        await end()

    async def main() -> None:
        async with keys_of(dict) as keys:
            keys.cluster.kill_worker_after_step("end")
            await keys.run(method)

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(main())
    assert winners == ["quick", "quick"]


@in_virtual_time
async def test_interrupted_step_does_not_win_a_race_that_it_has_lost() -> None:
    winners = []

    async def method(_: Any) -> None:
        slow = asyncio.create_task(limpet.step("slow", asyncio.sleep, 2, "slow", at_most_once=True))
        winners.append(await first_completed(slow, limpet.step("quick", asyncio.sleep, 1, "quick")))
        slow.cancel()
        await end()

    async with keys_of(dict) as keys:
        keys.cluster.kill_worker_after_step("end")
        await keys.run(method)
    assert winners == ["quick", "quick"]


@in_virtual_time
async def test_many_branches_reach_a_repeated_name_in_the_same_order() -> None:
    async def branch(number: int) -> int:
        await limpet.step(f"fetch {number}", asyncio.sleep, (100 - number) / 10)
        return await limpet.step("summarize", asyncio.sleep, 0, number)

    async def method(_: Any) -> list[int]:
        summaries = await asyncio.gather(*map(branch, range(100)))
        await end()
        return summaries

    async with keys_of(dict) as keys:
        keys.cluster.kill_worker_after_step("end")
        assert await keys.run(method) == list(range(100))


async def test_stored_steps_without_numbers_come_first_in_the_order_of_their_list() -> None:
    ends = []

    async def take(name: str) -> None:
        ends.append(await limpet.step(name, asyncio.sleep, 0, name))

    async def method(self: Any) -> None:
        for name, order in ("c", 1), ("b", 0), ("a", 0):
            self._limpet_task.run.steps.put(StepRecord(name, 1, StepStatus.DONE, f'"{name}"', order=order))
        await asyncio.gather(*map(take, "dcab"))

    async with keys_of(dict) as keys:
        await keys.run(method)
    assert ends == list("bacd")


async def test_steps_in_a_row_need_no_turns_in_a_busy_loop() -> None:
    iterations, costs = itertools.count(), []

    async def keep_busy() -> None:
        for _ in iterations:
            await asyncio.sleep(0)

    async def nothing() -> None: ...

    async def method(_: Any) -> None:
        await limpet.step("load", nothing)
        began = next(iterations)
        for _ in range(100):
            await limpet.step("a", nothing)
        costs.append(next(iterations) - began - 1)
        await end()

    busy = asyncio.create_task(keep_busy())
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("limpet._instances._steps._CONFIRMED_SECONDS", 3600)
        async with keys_of(dict) as keys:
            keys.cluster.kill_worker_after_step("end")
            await keys.run(method)
    busy.cancel()
    assert costs == [100, 0]  # each write takes one iteration


# Calls of other keys


@pytest.mark.parametrize("place", ["method", "step", "shared method"])
@in_virtual_time
async def test_calls_are_found_in_any_order(place: str) -> None:
    app, booked, orders = limpet.App(), [], iter(["aab", "baaac"])

    async def book_all() -> None:
        await asyncio.gather(*(Shop.key("ledger").book(item) for item in next(orders)))
        await asyncio.sleep(10)

    @app.stateful()
    class Shop(limpet.Stateful):
        async def book(self, item: str) -> None:
            booked.append(item)

        @limpet.method(shared=place == "shared method")
        async def order(self) -> None:
            await (limpet.step("book", book_all) if place == "step" else book_all())

    async with FakeCluster(app) as cluster:
        call = await limpet.start(Shop.key("k").order)
        await asyncio.sleep(1)
        await cluster.kill_worker()
        await call.result()
        keys = [key for _, key in cluster._runs[call.run_id][1].children]
    assert booked == list("aabac")
    digests = [hashlib.sha256(f'{{"input": "{item}", "key": "ledger"}}'.encode()).hexdigest()[:32] for item in booked]
    expected = [f"{position}-{digest}" for position, digest in zip(range(5), digests, strict=True)]
    assert [key[37:] if place == "step" else key for key in keys] == expected  # the form of stored keys


@pytest.mark.parametrize("end", ["kill", "error"])
async def test_failed_call_keeps_its_failure_once_the_method_has_gone_on(end: str) -> None:
    app, events, attempts = limpet.App(), [], itertools.count()

    @app.stateful()
    class Shop(limpet.Stateful):
        async def pay(self) -> None:
            events.append("-card" if self.key == "card" else self.key)
            assert self.key != "card"

        @limpet.method(retries=1)
        async def order(self) -> None:
            try:
                await Shop.key("card").pay()
            except limpet.CallError:
                await Shop.key("wallet").pay()
            await limpet.step("end", asyncio.sleep, 0)
            assert next(attempts) or end == "kill"

    async with FakeCluster(app) as cluster:
        if end == "kill":
            cluster.kill_worker_after_step("end")
        await Shop.key("k").order()
    assert events == ["-card", "wallet"]


@pytest.mark.parametrize(
    ("wallet", "starts"), [("slow", 1), ("done", 1), ("fails", 3), ("spent", 3), ("shared", 3), ("outside", 1)]
)
@in_virtual_time
async def test_tries_of_a_timer_find_or_continue_its_calls(wallet: str, starts: int) -> None:
    app, runs, paid = limpet.App(), set(), []

    async def pay_once() -> None:
        paid.append(1)

    @app.stateful()
    class Shop(limpet.Stored[dict]):
        @limpet.method(shared=wallet == "shared", timeout="1h")
        async def charge(self) -> None:
            runs.add(self.run_id)
            if wallet == "spent":
                await limpet.step("pay", pay_once, at_most_once=True)
            await asyncio.sleep(1000 if wallet == "slow" else 0)
            assert wallet not in ("fails", "spent")

        async def plan(self) -> None:
            self.timer("pay").pay()

        async def pay(self) -> None:
            async def charge() -> None:
                await Shop.key("wallet").charge()
                raise Declined

            await (charge() if wallet == "outside" else limpet.step("charge", charge))

    async with FakeCluster(app) as cluster:
        await Shop.key("k").plan()
        await cluster.advance("7s")
        assert cluster.timers(Shop, "k")["pay"].failures == 3
        await asyncio.sleep(5000)  # for the calls that wait at the wallet
        assert (len(runs), len(paid)) == (starts, wallet == "spent")


@pytest.mark.parametrize("wallet", ["step", "method", "ordinary"])
async def test_failed_call_with_a_payment_below_it_does_not_start_anew(wallet: str) -> None:
    app, paid = limpet.App(), []

    @app.stateful()
    class Shop(limpet.Stateful):
        @limpet.method(retries=1)
        async def order(self) -> None:
            await Shop.key("refund").refund()

        async def refund(self) -> None:
            await Shop.key("account").forward()
            raise Declined

        async def forward(self) -> None:
            await Shop.key("wallet").pay()

        @limpet.method(at_most_once=wallet == "method")
        async def pay(self) -> None:
            await limpet.step("pay", paid.append, 1, at_most_once=wallet == "step")

    async with FakeCluster(app):
        with pytest.raises(limpet.CallError, match="Declined"):
            await Shop.key("k").order()
    assert len(paid) == 1


# Unused steps


@pytest.mark.parametrize(
    ("names", "unused"), [("aab", None), ("a", "'a' (count 2), 'b'"), ("", "'a', 'a' (count 2), 'b'")]
)
async def test_unused_steps_are_reported(
    names: str, unused: str | None, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    attempts, reports, bank = iter([["card", *"aab"], names]), [], Bank(card=1)

    async def report(_: Any, steps: list[Any]) -> None:
        reports.append(len(steps))
        raise limpet.ClusterError("the call must not fail")

    async def method(_: Any) -> None:
        for name in next(attempts):
            with contextlib.suppress(Declined):
                await bank.step(name)

    monkeypatch.setattr(_fake_cluster._Attempt, "report_unused_steps", report)
    async with keys_of(dict) as keys:
        keys.cluster.kill_worker_after_step("b")
        await keys.run(method)
    assert [f"unused: {unused};" in line for line in caplog.messages[1:]] == [True] * bool(unused)
    assert reports == [3 - len(names)] * bool(unused)


async def test_loop_of_errors_and_calls_needs_no_memory_for_each_round() -> None:
    app, bank = limpet.App(), Bank(card=50)

    @app.stateful()
    class Poller(limpet.Stateful):
        async def note(self, number: int) -> None:
            pass

        async def poll(self) -> tuple[int, int]:
            if not bank.events:
                await bank.step("unused")
            for number in range(50):
                with contextlib.suppress(Declined):
                    await bank.step("card")
                await Poller.key("log").note(number)
            scope: Any = current_scope()
            return len(scope.steps._order._handed), len(scope.used_positions)

    async with FakeCluster(app) as cluster:
        cluster.kill_worker_after_step("unused")
        assert await Poller.key("k").poll() == (0, 0)


async def test_stored_loser_of_a_race_is_not_reported_as_lost(caplog: pytest.LogCaptureFixture) -> None:
    bank, tasks = Bank(), []

    async def race(_: object) -> None:
        tasks.extend(asyncio.create_task(bank.step(means)) for means in ("card", "wallet"))
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)

    async with keys_of(dict) as keys:
        await keys.run(race)
        await asyncio.gather(*tasks, return_exceptions=True)
        assert [len(run.steps.records) for _, run, _ in keys.cluster._runs.values()] == [2]
    assert "isn't stored" not in caplog.text
