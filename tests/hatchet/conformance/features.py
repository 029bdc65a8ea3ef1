"""Promises about rate limits, events, schedules, webhooks and batches. Each run is HARD and must stay on one worker."""

import hashlib
import hmac
import json
import time
import urllib.request
from collections.abc import Callable
from datetime import datetime, timedelta
from functools import partial
from itertools import pairwise
from typing import Any

from evidence import Line
from judge import Ended, Judge, places, together, unique_text
from processes import each, until
from sdks import Sdk
from specs import BATCH, Task, Workflow, chain

from cluster import NODES

RATE = "rate-limit-kept"
EVENT = "event-starts-run-for-each-filter"
CRON = "cron-tick-starts-one-run"
SCHEDULED = "scheduled-run-starts-once"
EQUAL = "equal-keys-start-one-run"
TOGETHER = "batch-keeps-runs-on-their-workers"
MESSAGE = "webhook-message-starts-one-run"

RUNS_PER_SECOND = 4
WINDOWS = 4
TICK = timedelta(seconds=2)
SIGNATURE = "X-Hub-Signature-256"


def workflows(sdk: Sdk) -> list[Workflow]:
    first, second, batch = Task("first"), Task("second"), Task("together", kind="batch", count=BATCH, seconds=1)
    return [
        chain("rate-limited", "HARD", Task("first", rate=RUNS_PER_SECOND), second),
        chain("filtered", "HARD", first, second, events=("measured",)),
        chain("called", "HARD", first, second, events=("called",)),
        chain("timed", "HARD", first, second),
        chain("once", "HARD", Task("first", seconds=0.5), second, is_idempotent=True),
        chain("batched", "HARD", *((first, batch) if sdk.has_batch_parents else (batch, second))),
    ]


def retry(what: str, call: Callable[[], Any]) -> Any:
    """Repeats a call until it returns a value. The SDK's HTTP client only knows one node, which may be down."""
    return until(what, 40, call, 0.3)


class Features(Judge):
    def round(self) -> None:
        """Tests the promises of this file, each with a few runs."""
        tests = {
            RATE: self._rate,
            EVENT: self._events,
            CRON: self._cron,
            SCHEDULED: self._scheduled,
            EQUAL: self._equal,
            TOGETHER: self._batches,
            MESSAGE: self._webhook,
        }

        def test(promise: str) -> None:
            with self.testing(promise):
                tests[promise]()

        each(test, filter(self.results.can_test, tests))

    def _call(self, op: str, **args: Any) -> Any:
        return retry(op, lambda: [self.bed.call(op, **args)])[0]

    def _check_run(self, promise: str, ended: Ended) -> list[Line]:
        """Checks that all tasks of a run were on one worker. Returns their first lines, or none if the run failed."""
        if not self.has_answer(promise, ended):
            return []
        lines = self.bed.evidence.begins(ended.run)
        if not together(lines) or {output["worker"] for output in ended.answer.values()} != {lines[0].worker}:
            self.results.check(promise, False, f"run {ended.run}: {places(lines)}; it answered {ended.answer}")
        return lines

    def _started(self, turn: str, least: int = 1) -> list[str]:
        """Returns the runs that the schedule with this label has started, as soon as there are enough."""

        def ask() -> list[str] | None:
            runs = self.bed.cluster.ask("run", "list", "--workflow", "timed", "--label", f"turn={turn}")
            return [run["id"] for run in runs] if len(runs) >= least else None

        return retry(f"{least} runs of the schedule", ask)

    def _rate(self) -> None:
        """Starts as many runs as the limit allows in several windows. The last run must begin in the last window."""
        self._call("put_rate_limit", key="shared", limit=1000)
        count, since = WINDOWS * RUNS_PER_SECOND, time.time()
        all_ended = each(partial(self.execute, input={"key": unique_text()}), ["rate-limited"] * count)
        began = [lines[0].at for ended in all_ended if (lines := self._check_run(RATE, ended))]
        if len(began) == count:
            span = max(began) - since
            self.results.check(RATE, span >= WINDOWS - 1, f"{count} runs began within {span:.2f} s")

    def _events(self) -> None:
        scope, expression = unique_text(), "input.size > payload.least"
        for least in (10, 100):
            self._call(
                "create_filter", workflow="filtered", scope=scope, expression=expression, payload={"least": least}
            )

        def list_filters() -> list[dict[str, int]] | None:
            """A node lists its own state, which is old if the node has just restarted."""
            found = self.bed.call("list_filters", scope=scope)
            return found if {one["least"] for one in found} == {10, 100} else None

        filters = retry("both filters", list_filters)  # If the answer to a call was lost, there is an additional one.

        def push(size: int) -> None:
            event = self._call("push", key="measured", payload={"size": size}, scope=scope)
            through = sum(size > one["least"] for one in filters)
            self._check_event(EVENT, event, through)

        each(push, (5, 50, 500))

    def _check_event(self, promise: str, event: str, want: int) -> None:
        runs = self._call("list_event_runs", event=event, expected=want)
        self.results.check(promise, len(runs) == want, f"event {event} started {len(runs)} runs, want {want}")
        for run in runs:
            self._check_run(promise, self.result(run))

    def _cron(self) -> None:
        turn, call = unique_text(), self.bed.call

        def create() -> bool:
            if not call("list_crons", name=turn):
                every = f"*/{TICK.seconds} * * * * *"
                call("create_cron", workflow="timed", name=turn, expression=every, metadata={"turn": turn})
            return True

        def delete() -> bool:
            """Reports whether the cron was gone already."""
            return not [call("delete_cron", id=cron) for cron in call("list_crons", name=turn)]

        retry("a cron", create)
        try:
            time.sleep(4 * TICK.seconds)
            runs = self._started(turn, 2)
        finally:
            retry("the end of the cron", delete)
        for run in runs:
            self._check_run(CRON, self.result(run))
        texts = [self._call("get_metadata", run=run)["hatchet__cron_scheduled_at"] for run in runs]
        for before, after in pairwise(sorted(map(datetime.fromisoformat, texts))):
            self.results.check(CRON, after - before == TICK, f"a tick at {before}, and the next at {after}")

    def _scheduled(self) -> None:
        def create() -> tuple[str, int]:
            # Each call has its own label, because a call without an answer may have created a run, too.
            turn, at_ms = unique_text(), int(1000 * (time.time() + TICK.seconds))
            self.bed.call("schedule", workflow="timed", at_ms=at_ms, metadata={"turn": turn})
            return turn, at_ms

        turn, at_ms = retry("a scheduled run", create)
        time.sleep(TICK.seconds)
        self._started(turn)
        time.sleep(1)
        runs = self._started(turn)
        self.results.check(SCHEDULED, len(runs) == 1, f"{len(runs)} runs were started")
        if lines := self._check_run(SCHEDULED, self.result(runs[0])):
            early = at_ms / 1000 - lines[0].at
            self.results.check(SCHEDULED, early <= 0, f"run {runs[0]} began {early:.3f} s before its time")

    def _webhook(self) -> None:
        """Sends the same message to every node, like a sender that got no answer."""
        name, secret, body, cluster = unique_text(), unique_text(), b"{}", self.bed.cluster

        def create() -> bool:
            if not self.bed.call("has_webhook", name=name):
                self.bed.call("create_webhook", name=name, expression="'called'", header=SIGNATURE, secret=secret)
            return True

        retry("a webhook", create)
        headers = {
            "Content-Type": "application/json",
            "X-GitHub-Delivery": unique_text(),
            SIGNATURE: "sha256=" + hmac.new(secret.encode(), body, hashlib.sha256).hexdigest(),
        }

        def send(node: int) -> str:
            url = f"{cluster.http(node)}/api/v1/stable/tenants/{cluster.tenant}/webhooks/{name}"
            request = urllib.request.Request(url, body, headers)
            with urllib.request.urlopen(request, timeout=5, context=cluster.tls) as answer:
                assert answer.status == 200, answer.status
                return json.load(answer)["event"]["metadata"]["id"]

        events = {retry("an answer to a message", partial(send, node)) for node in NODES}
        self.results.check(MESSAGE, len(events) == 1, f"one message became the events {sorted(events)}")
        for event in events:
            self._check_event(MESSAGE, event, 1)

    def _batches(self) -> None:
        """A batch task must run on the worker of the other task of each of its runs."""
        largest = 0
        for ended in each(self.execute, ["batched"] * 3 * BATCH):
            if lines := self._check_run(TOGETHER, ended):
                batch = ended.answer["together"]
                ok = batch["worker"] == lines[0].worker and batch["runs"] <= BATCH
                self.results.check(TOGETHER, ok, f"run {ended.run} answered {ended.answer}")
                largest = max(largest, batch["runs"])
        if largest == 1:
            self.results.miss(TOGETHER, "no batch had more than one run")

    def _equal(self) -> None:
        runs = set(each(partial(self.trigger, input={"key": unique_text()}), ["once"] * 5))
        self.results.check(EQUAL, len(runs) == 1, f"callers got the runs {sorted(runs)}")
        for run in runs:
            self._check_run(EQUAL, self.result(run))
