"""Steps and handles with a real node, where they depend on a namespace, the published SDK or the worker's threads."""

import asyncio
import contextlib
import itertools
import logging
import time
from types import SimpleNamespace
from typing import Any

import limpet
import pytest
from hatchet_sdk import Context
from job_queue import JobQueue
from limpet._cluster import _executor
from limpet._wire.link import STARTED, Link
from limpet.testing import DevCluster


async def test_calls_are_found_in_any_order_in_a_namespace(
    limpet_cluster: DevCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HATCHET_CLIENT_NAMESPACE", "Team")
    app, booked, orders = limpet.App(), [], iter(["ab", "ba"])

    @app.stateful()
    class Books(limpet.Stateful):
        async def bookItem(self, item: str) -> None:
            booked.append(item)

        @limpet.method(retries=1)
        async def order(self) -> None:
            await asyncio.gather(*map(Books.key("ledger").bookItem, order := next(orders)))
            assert order == "ba"

    with limpet_cluster.connect(app):
        async with app.worker("books"):
            await Books.key("k").order()
    assert booked == ["a", "b"]


async def test_runs_of_the_sdk_and_warnings_belong_to_the_handle(limpet_cluster: DevCluster) -> None:
    app, queue, children, failed = limpet.App(), JobQueue(), [], set()

    async def decline(key: str) -> None:
        logging.warning("declining %s", key)
        raise ValueError("the original")

    @app.stateful()
    class Queued(limpet.Stateful):
        @limpet.method(retries=1)
        async def order(self) -> None:
            call = limpet.current_call()
            await queue.add(lambda: call.run(child.aio_run, {"key": self.key}))
            with contextlib.suppress(ValueError):
                await queue.add(lambda: call.step(f"pay {self.key}", decline, self.key, at_most_once=True))
            if self.key not in failed:
                failed.add(self.key)
                raise OSError("first attempt")

    with limpet_cluster.connect(app):

        @app.hatchet.task(name="queued-child", input_validator=dict[str, Any])
        async def child(run_input: dict[str, Any], _: Context) -> None:
            children.append(run_input["key"])

        async with app.worker("queue", workflows=[child]):
            calls = {key: await limpet.start(Queued.key(key).order) for key in "abc"}
            for call in calls.values():
                await call.result()
    assert sorted(children) == list("abc")
    for key, call in calls.items():
        log = limpet_cluster.run("run", "logs", call.run_id)
        assert log.count("declining") == log.count(f"declining {key}") == 1 and "ValueError: the original" not in log


async def test_later_attempt_runs_only_after_its_start_is_accepted(
    limpet_cluster: DevCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    app, events, report = limpet.App(), [], Link.report

    async def report_start(link: Link, action: Any, kind: int, *more: Any, **fields: Any) -> None:
        await report(link, action, kind, *more, **fields)
        if kind == STARTED and action.retry_count:
            events.append("start")

    @app.stateful()
    class Repeated(limpet.Stateful):
        @limpet.method(retries=1)
        async def work(self) -> None:
            events.append("work")
            assert len(events) > 1

    monkeypatch.setattr(Link, "report", report_start)
    with limpet_cluster.connect(app):
        async with app.worker("repeater"):
            await Repeated.key("k").work()
    assert events[:3] == ["work", "start", "work"]


async def test_attempt_runs_only_after_its_start_is_accepted_if_the_process_was_frozen(
    limpet_cluster: DevCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    app, events, report = limpet.App(), [], Link.report
    taken_back = itertools.chain([True], itertools.repeat(False))

    async def report_start(link: Link, action: Any, kind: int, *more: Any, **fields: Any) -> None:
        if kind == STARTED and next(taken_back):  # as if the assignment had waited during the freeze
            await asyncio.to_thread(limpet_cluster.run, "run", "cancel", action.workflow_run_id)
        await report(link, action, kind, *more, **fields)
        if kind == STARTED and action.action_id.endswith(":work"):
            events.append("start")

    @app.stateful()
    class Frozen(limpet.Stateful):
        async def work(self) -> None:
            events.append(self.key)

    monkeypatch.setattr(Link, "report", report_start)
    with limpet_cluster.connect(app):
        async with app.worker("frozen"):
            monkeypatch.setattr(_executor, "time", SimpleNamespace(monotonic=lambda: time.monotonic() + 33))
            with pytest.raises(limpet.CallError, match="cancelled"):
                await Frozen.key("old").work()
            await Frozen.key("new").work()
    assert events[-2:] == ["start", "new"] and "old" not in events


async def test_retried_step_finds_its_calls_and_continues_the_failed_one(limpet_cluster: DevCluster) -> None:
    app, events = limpet.App(), []

    @app.stateful()
    class Retried(limpet.Stateful):
        async def book(self) -> None:
            events.append(self.key)
            assert self.key != "card"

        async def refund(self) -> None:
            await limpet.step("pay", events.append, "paid", at_most_once=True)
            events.append("refund")
            assert events.count("refund") > 2

        @limpet.method(shared=True)
        async def poll(self) -> None:
            events.append("poll")

        async def order(self) -> None:
            async def function() -> None:
                await Retried.key("status").poll()
                try:
                    await Retried.key("card").book()
                except limpet.CallError:
                    await Retried.key("wallet").book()
                await Retried.key("bank").refund()

            for _ in range(2):
                with pytest.raises(limpet.CallError):
                    await limpet.step("order", function, retry=True)
            await limpet.step("order", function, retry=True)

    with limpet_cluster.connect(app):
        async with app.worker("retried"):
            await Retried.key("k").order()
    assert events == ["poll", "card", "wallet", "paid", "refund", "poll", "refund", "poll", "refund"]
