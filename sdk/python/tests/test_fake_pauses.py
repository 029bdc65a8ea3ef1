"""The pauses between attempts in a `FakeCluster`, and its limit for results."""

import asyncio
import contextlib
from datetime import datetime, timedelta
from typing import Any

import limpet
import pytest
from limpet.testing import FakeCluster

app = limpet.App()
events: list[str] = []


@app.stateful()
class Job(limpet.Stored[dict[str, Any]]):
    async def plan(self, timer: tuple[str, str]) -> None:
        events.append("plan")
        getattr(self.timer("timer", after=timer[1]), timer[0])()

    async def tick(self) -> None:
        events.append("tick")
        self.timer("timer", after="3s").tick()

    @limpet.method(retries=3, backoff="5s")
    async def fail(self) -> None:
        events.append("fail")
        await asyncio.sleep(0)
        raise ValueError

    @limpet.method(retries=1, backoff="5s")
    async def fail_for_long(self) -> None:
        raise limpet.RetryAfterError(after="1h")

    @limpet.method(retries=1, backoff="5s")
    async def fail_on_first_call(self) -> None:
        events.append("child")
        if events.count("child") <= 2:
            raise limpet.RetryAfterError(after="1s")

    @limpet.method(retries=1, backoff="5s")
    async def fail_before_its_call(self) -> None:
        call = await limpet.start(Job.key("child").fail_on_first_call)
        events.append("parent")
        assert events.count("parent") > 1
        await call.result()

    async def answer(self, size: int) -> str:
        self.state["size"] = size
        return "x" * size


@app.stateful()
class Monitor(limpet.Stored[dict[str, Any]]):
    async def plan(self, timer: tuple[str, bool]) -> None:
        self.timer("check", at=datetime.fromisoformat(timer[0])).check(timer)

    async def check(self, timer: tuple[str, bool]) -> None:
        events.append("check")
        assert events.count("check") < 50, "the clock moves without end"
        with contextlib.suppress(limpet.CallError):
            await Job.key(self.key).fail()  # pauses for 11 s
        if timer[1]:
            await self.plan(((datetime.fromisoformat(timer[0]) + timedelta(seconds=5)).isoformat(), True))
        else:
            self.timer("check", after="5s").check(timer)


@app.stateful(keep="1m")
class Draft(limpet.Stored[dict[str, Any]]):
    async def write(self) -> None:
        self.state["text"] = "a"


@pytest.fixture(autouse=True)
def clear_events() -> None:
    events.clear()


async def test_pauses_pass_on_the_clock_and_timers_run_in_them() -> None:
    async with FakeCluster(app) as cluster:
        began = cluster.now
        await Job.key("clock").plan(("tick", "3s"))
        await asyncio.gather(Job.key("a").fail(), return_exceptions=True)
        assert cluster.now - began == timedelta(seconds=2 + 4 + 5)
    assert " ".join(events) == "plan fail fail tick fail tick tick fail"


async def test_parallel_pauses_overlap_and_keys_expire_in_them() -> None:
    async with FakeCluster(app) as cluster:
        began = cluster.now
        await Draft.key("a").write()
        await asyncio.gather(*(Job.key(key).fail_for_long() for key in "abc"), return_exceptions=True)
        assert (cluster.now - began, await limpet.read_state(Draft, "a")) == (timedelta(hours=1), None)


@pytest.mark.parametrize("is_timer", [False, True])
async def test_only_a_timer_gives_up_its_turn(is_timer: bool) -> None:
    async with FakeCluster(app) as cluster:
        job = Job.key("a")
        first = await (limpet.start(job.plan, ("fail", "0s")) if is_timer else limpet.start(job.fail))
        while "fail" not in events:
            await asyncio.sleep(0)
        await job.plan(("tick", "1h"))  # replaces the timer, which cancels its call
        await cluster.advance("1m")
        await first.instance()
    assert " ".join(events) == ("plan fail plan" if is_timer else "fail fail fail fail plan")


async def test_advance_waits_for_the_attempts_of_a_timer() -> None:
    async with FakeCluster(app) as cluster:
        began = cluster.now
        await Job.key("a").plan(("fail", "1s"))
        await cluster.advance("1s")
        assert (events.count("fail"), cluster.now - began) == (4, timedelta(seconds=12))


async def test_failing_timers_do_not_move_the_clock_for_ever() -> None:
    async with FakeCluster(app) as cluster:
        began = cluster.now
        for key, after in ("a", "1s"), ("b", "2s"):
            await Job.key(key).plan(("fail_for_long", after))
        await cluster.advance("1s")
        assert cluster.now - began == timedelta(hours=1, seconds=1)
        assert cluster.timers(Job, "b")["timer"].failures == 0
        await cluster.advance("1s")
        assert cluster.timers(Job, "b")["timer"].failures == 1


@pytest.mark.parametrize(("first_checks", "has_fixed_rate"), [([1, 9], False), ([1], True)])
async def test_timers_that_call_a_failing_key_do_not_move_the_clock_for_ever(
    first_checks: list[int], has_fixed_rate: bool
) -> None:
    async with FakeCluster(app) as cluster:
        began = cluster.now
        for seconds in first_checks:
            await Monitor.key(seconds).plan(((began + timedelta(seconds=seconds)).isoformat(), has_fixed_rate))
        await cluster.advance("1s")
        assert cluster.now - began == timedelta(seconds=12)
    assert events.count("fail") == 4 * events.count("check")


async def test_call_that_fails_in_the_pause_of_its_parent_starts_anew() -> None:
    async with FakeCluster(app):
        await Job.key("a").fail_before_its_call()
    assert events.count("child") == 3


async def test_result_above_max_message_fails_without_a_commit() -> None:
    async with FakeCluster(app):
        await Job.key("a").answer(4_000_000)
        with pytest.raises(limpet.CallError, match="too large"):
            await Job.key("a").answer(4 << 20)
        assert await limpet.read_state(Job, "a") == {"size": 4_000_000}


@pytest.mark.parametrize("end", ["fails", "fails after a payment", "is shared"])
async def test_fate_of_a_call_is_decided_when_the_next_try_of_its_timer_starts(end: str) -> None:
    shops, may_end, started = limpet.App(), asyncio.Event(), []

    @shops.stateful()
    class Shop(limpet.Stored[dict[str, Any]]):
        async def plan(self) -> None:
            self.timer("order", after="1s").order()

        async def order(self) -> None:
            async def begin() -> None:
                started.append(await limpet.start(Shop.key("bank").pay))
                raise ValueError

            await limpet.step("begin", begin)

        @limpet.method(shared=end == "is shared")
        async def pay(self) -> None:
            await may_end.wait()
            if end == "fails after a payment":
                await limpet.step("pay", asyncio.sleep, 0, at_most_once=True)
            raise ValueError

    async with FakeCluster(shops) as cluster:
        await Shop.key("ann").plan()
        await cluster.advance("1s")
        if end != "is shared":
            may_end.set()
            with pytest.raises(limpet.CallError):
                await started[0].result()
        await cluster.advance("2s")
        may_end.set()
        first, second = (cluster._runs[call.run_id][1] for call in started)
    assert first.id != second.id and (second.call_id == first.id) == (end != "is shared")
