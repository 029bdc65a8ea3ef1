"""Promises about rate limits, events, schedules, webhooks and batches. Each run is HARD and must stay on one worker."""

import asyncio
import hashlib
import hmac
import json
import time
import urllib.request
from collections.abc import Awaitable, Callable
from datetime import datetime, timedelta, timezone
from typing import Any, TypeVar

from declarations import BATCH, CALLED, MEASURED, UNITS, LimitInput, Workflows
from evidence import Line
from hatchet_sdk.exceptions import IdempotencyCollisionError
from processes import until
from snippet import hatchet
from sticky_tests import places, together
from testbed import RunResult, Testbed, one_line
from versions import SECOND, cron_id, crons, event_id, events, hmac_auth, rows, workflow_id

from cluster import NODES

T = TypeVar("T")

RATE = "rate-limit-kept"
EVENT = "event-starts-run-for-each-filter"
CRON = "cron-tick-starts-one-run"
SCHEDULED = "scheduled-run-starts-once"
EQUAL = "equal-keys-start-one-run"
TOGETHER = "batch-keeps-runs-on-their-workers"
MESSAGE = "webhook-message-starts-one-run"

WINDOWS = 4
TICK = timedelta(seconds=2)


def unique_text() -> str:
    """Returns a unique text."""
    return f"conform-{time.monotonic_ns()}"


async def retry(what: str, call: Callable[[], T | None]) -> T:
    """Repeats a call for up to 40 s until it succeeds. The SDK's HTTP client only knows one node, which may be down."""
    return await asyncio.to_thread(until, what, 40, call)


class FeatureTests:
    def __init__(self, testbed: Testbed, workflows: Workflows) -> None:
        self._testbed = testbed
        self._results = testbed.results
        self._workflows = workflows

    async def round(self) -> None:
        """Tests the promises of this file, each with a few runs."""
        promises: dict[str, Callable[[], Awaitable[None]]] = {
            RATE: self._rate,
            EVENT: self._events,
            CRON: self._cron,
            SCHEDULED: self._scheduled,
            EQUAL: self._equal,
            TOGETHER: self._batches,
            MESSAGE: self._webhook,
        }

        async def one(promise: str, put: Callable[[], Awaitable[None]]) -> None:
            try:
                await put()
            except Exception as err:
                self._results.miss(promise, one_line(err))

        await asyncio.gather(*(one(promise, put) for promise, put in promises.items()))

    def _check_run(self, promise: str, ended: RunResult) -> list[Line]:
        """Checks that all tasks of a run were on one worker.

        Returns the lines that they recorded, or none if the run failed.
        """
        lines = self._testbed.start_lines(ended.run)
        if ended.answer is None:
            self._results.miss(promise, f"run {ended.run or '(not acknowledged)'}: {ended.error}")
            return []
        if not together(lines):
            self._results.check(promise, False, f"run {ended.run}: {places(lines)}")
        return lines

    async def _ended(self, run: str) -> RunResult:
        return await self._testbed.result(hatchet.runs.get_run_ref(run))

    def _started(self, turn: str) -> list[str]:
        """Returns the runs that the schedule with this label has started."""
        name = self._workflows.timed.name
        return [
            run["id"] for run in self._testbed.cluster.ask("run", "list", "--workflow", name, "--label", f"turn={turn}")
        ]

    async def _rate(self) -> None:
        """Starts as many runs as the rate limit allows in several windows.

        The last run must not start before the last window.
        """

        def put() -> bool:
            hatchet.rate_limits.put("conform-python", 1000, duration=SECOND)
            return True

        await retry("a rate limit", put)
        given, since = LimitInput(key=unique_text()), time.time()
        calls = (
            self._testbed.execute(lambda: self._workflows.rate_limited.aio_run(given, wait_for_result=False))
            for _ in range(WINDOWS * UNITS)
        )
        began = [lines[0].at for ended in await asyncio.gather(*calls) if (lines := self._check_run(RATE, ended))]
        if len(began) == WINDOWS * UNITS:
            span = max(began) - since
            text = f"{len(began)} runs, {UNITS} a second, began within {span:.2f} s"
            self._results.check(RATE, span >= WINDOWS - 1, text)

    async def _events(self) -> None:
        scope = unique_text()
        workflow = await retry("the workflow", lambda: workflow_id(self._workflows.filtered))
        for least in (10, 100):
            await retry(
                "a filter",
                lambda least=least: hatchet.filters.create(  # type: ignore[misc]
                    workflow, "input.size > payload.least", scope, payload={"least": least}
                ),
            )
        # If the answer to a call was lost, there is an additional filter.
        filters = rows(await retry("the filters", lambda: hatchet.filters.list(scopes=[scope])))

        async def push(size: int) -> None:
            event = await self._testbed.trigger(lambda: events(hatchet).aio_push(MEASURED, {"size": size}, scope=scope))
            shown = await retry("the event", lambda: events(hatchet).get(event_id(event)))
            runs = [run.workflow_run_id for run in shown.triggered_runs or []]
            through = sum(1 for one in filters if size > one.payload["least"])
            text = f"{through} of {len(filters)} filters let a size of {size} through, and it started {len(runs)} runs"
            self._results.check(EVENT, len(runs) == through, text)
            for run in runs:
                self._check_run(EVENT, await self._ended(run))

        await asyncio.gather(*(push(size) for size in (5, 50, 500)))

    async def _cron(self) -> None:
        turn, name = unique_text(), self._workflows.timed.name

        def create() -> Any:
            every = f"*/{TICK.seconds} * * * * *"
            return self._crons(turn) or crons(hatchet).create(name, turn, every, input={}, additional_metadata={"turn": turn})

        await retry("a cron", create)
        await asyncio.sleep(4 * TICK.seconds)
        runs = await retry("runs of the cron", lambda: self._started(turn) or None)
        await retry("the end of the cron", lambda: all(crons(hatchet).delete(id) for id in self._crons(turn)))
        ticks = []
        for run in runs:
            self._check_run(CRON, await self._ended(run))
            metadata = json.loads((await asyncio.to_thread(self._testbed.show, run))["metadata"])
            ticks.append(datetime.fromisoformat(metadata["hatchet__cron_scheduled_at"]))
        ticks.sort()
        for before, after in zip(ticks, ticks[1:], strict=False):
            self._results.check(CRON, after - before == TICK, f"a tick at {before}, and the next at {after}")

    def _crons(self, name: str) -> list[str]:
        return [cron_id(cron) for cron in rows(crons(hatchet).list(cron_name=name))]

    async def _scheduled(self) -> None:
        at = datetime.now(timezone.utc) + TICK

        def create() -> str:
            turn = unique_text()  # a call without an answer may have created a run, too
            hatchet.scheduled.create(self._workflows.timed.name, at, input={}, additional_metadata={"turn": turn})
            return turn

        turn = await retry("a scheduled run", create)
        await retry("its start", lambda: self._started(turn) or None)
        await asyncio.sleep(1)
        runs = await retry("its runs", lambda: self._started(turn) or None)
        self._results.check(SCHEDULED, len(runs) == 1, f"{len(runs)} runs were started")
        if lines := self._check_run(SCHEDULED, await self._ended(runs[0])):
            early = at.timestamp() - lines[0].at
            self._results.check(SCHEDULED, early <= 0, f"run {runs[0]} began {early:.3f} s before its time")

    async def _webhook(self) -> None:
        """Sends the same message to every node, like a sender that got no answer."""
        name, secret = unique_text(), unique_text()
        proof = hmac_auth(
            algorithm="SHA256",
            encoding="HEX",
            signature_header_name="X-Hub-Signature-256",
            signing_secret=secret,
        )

        def made() -> bool:
            hooks = rows(hatchet.webhooks.list(webhook_names=[name]))
            return bool(hooks or hatchet.webhooks.create("GITHUB", name, event_key_expression=f"'{CALLED}'", auth=proof))

        await retry("a webhook", made)
        cluster, body = self._testbed.cluster, b"{}"
        headers = {
            "Content-Type": "application/json",
            "X-GitHub-Delivery": unique_text(),
            "X-Hub-Signature-256": "sha256=" + hmac.new(secret.encode(), body, hashlib.sha256).hexdigest(),
        }

        def send(node: int) -> str:
            path = f"/api/v1/stable/tenants/{hatchet.tenant_id}/webhooks/{name}"
            message = urllib.request.Request(cluster.http(node) + path, body, headers)
            with urllib.request.urlopen(message, timeout=5, context=cluster.tls()) as answer:
                return str(json.load(answer)["event"]["metadata"]["id"])

        made_events = {await retry("an answer to a message", lambda node=node: send(node)) for node in NODES}  # type: ignore[misc]
        self._results.check(MESSAGE, len(made_events) == 1, f"one message became the events {sorted(made_events)}")
        for event in made_events:
            runs = (await retry("the event", lambda event=event: events(hatchet).get(event))).triggered_runs or []  # type: ignore[misc]
            self._results.check(MESSAGE, len(runs) == 1, f"event {event} started {len(runs)} runs")
            for run in runs:
                self._check_run(MESSAGE, await self._ended(run.workflow_run_id))

    async def _batches(self) -> None:
        """A batch task must not move any of its runs to another worker."""
        calls = (
            self._testbed.execute(lambda: self._workflows.batched.aio_run(wait_for_result=False))
            for _ in range(3 * BATCH)
        )
        runs = 0
        for ended in await asyncio.gather(*calls):
            if self._check_run(TOGETHER, ended) and ended.answer is not None:
                first, batch = ended.answer["first"], ended.answer["together"]
                text = f"run {ended.run} began on {first['worker']} and was in a batch of {batch['runs']} on {batch['worker']}"
                right = first["worker"] == batch["worker"] and batch["runs"] <= BATCH
                self._results.check(TOGETHER, right, text, batch["worker"])
                runs = max(runs, batch["runs"])
        if runs == 1:
            self._results.miss(TOGETHER, "no batch had more than one run")

    async def _equal(self) -> None:
        given = LimitInput(key=unique_text())

        async def call() -> str:
            try:
                ref = await self._workflows.once.aio_run(given, wait_for_result=False)
            except IdempotencyCollisionError as err:
                return err.existing_run_external_id
            return str(ref.workflow_run_id)

        runs = set(await asyncio.gather(*(self._testbed.trigger(call) for _ in range(5))))
        self._results.check(EQUAL, len(runs) == 1, f"callers got the runs {sorted(runs)}")
        for run in runs:
            self._check_run(EQUAL, await self._ended(run))
