"""Declares the workflows that test the promises. The driver and the workers use the same declarations."""

import asyncio
from collections import defaultdict
from collections.abc import Mapping
from datetime import timedelta
from typing import Any

import snippet
from evidence import Recorder
from hatchet_sdk import Context, Hatchet, RateLimit, TTLBasedIdempotencyConfig
from hatchet_sdk.runnables.workflow import Workflow
from pydantic import BaseModel
from versions import HARD, SECOND, SOFT, concurrency

# Number of failing attempts of a flaky task before it succeeds.
FAILURES = 2

# Number of runs with the same key that a rate limit allows in a second.
UNITS = 4

# Maximum number of runs in a batch.
BATCH = 4

# Key of events that start runs if they pass a filter.
MEASURED = "conform-python:measured"

# Key of events from the webhook.
CALLED = "conform-python:called"

# Much longer than a task takes. It only ends tasks whose completion the SDK has lost.
TASK_TIMEOUT = timedelta(seconds=15)
# Longer than the lease of a worker whose node was killed.
FAULT_TEST_TIMEOUT = timedelta(seconds=40)
PARENT_TIMEOUT = timedelta(seconds=45)
SLOT_PARENT_TIMEOUT = timedelta(seconds=12)


class FamilyInput(BaseModel):
    way: str  # how the parent starts its children: run or runmany
    count: int


class RefusedInput(BaseModel):
    kind: str  # child that the server must refuse: plain (no sticky strategy) or absent (not registered by the worker)


class LimitInput(BaseModel):
    key: str


class SizeInput(BaseModel):
    size: int


class SlotInput(BaseModel):
    hard: bool


class Workflows:
    def __init__(self, hatchet: Hatchet, recorder: Recorder | None = None) -> None:
        """Declares the workflows for a client. Workers need a recorder, and the driver doesn't."""
        self._hatchet = hatchet
        self._recorder = recorder
        self.child = self._leaf("child", SOFT)
        self.plain = self._leaf("plain", None)
        self.absent = self._leaf("absent", SOFT)
        self.slot_soft = self._leaf("slot-soft-child", SOFT)
        self.slot_hard = self._leaf("slot-hard-child", HARD)
        self.soft, self.hard = self._dag("soft", SOFT), self._dag("hard", HARD)
        self.flaky_soft, self.flaky_hard = self._flaky("flaky-soft", SOFT), self._flaky("flaky-hard", HARD)
        self.limited = self._limited("limited", HARD, "GROUP_ROUND_ROBIN", 0.15)
        self.latest = self._limited("latest", SOFT, "CANCEL_IN_PROGRESS", 3.0)
        self.rate_limited = self._rate_limited()
        self.filtered = self._line("filtered", HARD, 0.02, SizeInput, on_events=[MEASURED])
        self.called = self._line("called", HARD, 0.02, None, on_events=[CALLED])
        self.timed = self._line("timed", HARD, 0.02, None)
        once = TTLBasedIdempotencyConfig(key_expression="'conform-python:' + input.key", ttl=timedelta(minutes=10))
        self.once = self._line("once", HARD, 0.5, LimitInput, idempotency=once)
        self.batched = self._batched()
        self.parent = self._parent()
        self.refused = self._refused()
        self.slot_parent = self._slot_parent()
        self.hold = self._chain("hold", HARD, 60, {"first": 4.0, "second": 0.02})
        self.move = self._chain("move", SOFT, 60, {"first": 0.5, "second": 1.0, "third": 0.02})
        self.strand = self._chain("strand", HARD, 4, {"first": 1.5, "second": 0.02})

    def groups(self) -> dict[str, list[Workflow[Any]]]:
        """Returns the workflows that each group of workers registers.

        Workers of the group `one-slot` have one slot. Only they register the absent
        child. Workers of the group `faulty` are paused, frozen and killed.
        """
        return {
            "main": [
                *(self.soft, self.hard, self.flaky_soft, self.flaky_hard),
                *(self.limited, self.latest, self.rate_limited, self.filtered, self.timed, self.once),
                *(self.called, self.batched),
                *(self.child, self.plain, self.parent, self.refused),
                *(snippet.sticky_workflow, snippet.sticky_child_workflow),
            ],
            "one-slot": [self.slot_parent, self.slot_soft, self.slot_hard, self.absent],
            "faulty": [self.hold, self.move, self.strand],
        }

    def _workflow(self, name: str, sticky: Any, validator: type[BaseModel] | None = None) -> Any:
        return self._hatchet.workflow(name=f"conform-python-{name}", sticky=sticky, input_validator=validator)

    def _write(self, event: str, task: str, ctx: Context) -> dict[str, str]:
        if self._recorder is not None:
            what = (ctx.worker_id, ctx.task_run_id, ctx.workflow_run_id, task, ctx.retry_count)
            self._recorder.write(event, *what)
        return {"worker": ctx.worker_id}

    def _body(self, task: str, seconds: float) -> Any:
        async def body(input: None, ctx: Context) -> dict[str, str]:
            self._write("begin", task, ctx)
            await asyncio.sleep(seconds)
            return self._write("end", task, ctx)

        return body

    def _leaf(self, name: str, sticky: Any) -> Any:
        workflow = self._workflow(name, sticky)
        workflow.task(name="where", execution_timeout=TASK_TIMEOUT)(self._body(name, 0.01))
        return workflow

    def _dag(self, name: str, sticky: Any) -> Any:
        """Declares a workflow with two parallel tasks and a third task that needs both."""
        workflow = self._workflow(name, sticky)
        roots = [
            workflow.task(name=task, execution_timeout=TASK_TIMEOUT)(self._body(task, 0.15))
            for task in ("left", "right")
        ]
        workflow.task(name="join", parents=roots, execution_timeout=TASK_TIMEOUT)(self._body("join", 0.02))
        return workflow

    def _chain(self, name: str, sticky: Any, timeout: int, bodies: Mapping[str, float]) -> Any:
        """Declares a workflow with consecutive tasks."""
        workflow = self._workflow(name, sticky)
        before: list[Any] = []
        for task, seconds in bodies.items():
            declare = workflow.task(
                name=task,
                parents=before,
                schedule_timeout=timedelta(seconds=timeout),
                execution_timeout=FAULT_TEST_TIMEOUT,
            )
            before = [declare(self._body(task, seconds))]
        return workflow

    def _line(
        self,
        name: str,
        sticky: Any,
        seconds: float,
        given: type[BaseModel] | None,
        rates: list[RateLimit] | None = None,
        **settings: Any,
    ) -> Any:
        """Declares a workflow with two consecutive tasks. The rate limits apply to the first task."""
        workflow = self._hatchet.workflow(
            name=f"conform-python-{name}", sticky=sticky, input_validator=given, **settings
        )
        declare = workflow.task(name="first", execution_timeout=TASK_TIMEOUT, rate_limits=rates)
        first = declare(self._body("first", seconds))
        workflow.task(name="second", parents=[first], execution_timeout=TASK_TIMEOUT)(self._body("second", 0.02))
        return workflow

    def _limited(self, name: str, sticky: Any, strategy: str, seconds: float) -> Any:
        """Declares a workflow with a concurrency limit of one run for each key."""
        limit = concurrency(strategy, expression="input.key", max_runs=1)
        return self._line(name, sticky, seconds, LimitInput, concurrency=limit)

    def _rate_limited(self) -> Any:
        """Declares a workflow with a rate limit for all runs, and one for runs with the same key."""
        own = RateLimit(dynamic_key="input.key", units=1, limit=UNITS, duration=SECOND)
        return self._line(
            "rate-limited", HARD, 0.02, LimitInput, [RateLimit(static_key="conform-python", units=1), own]
        )

    def _batched(self) -> Any:
        """Declares a workflow with a task that pins the run, and a batch task."""
        workflow = self._workflow("batched", HARD)
        first = workflow.task(name="first", execution_timeout=TASK_TIMEOUT)(self._body("first", 0.02))

        @workflow.batch_task(  # type: ignore[untyped-decorator]
            name="together",
            parents=[first],
            batch_max_size=BATCH,
            batch_max_interval=timedelta(milliseconds=300),
            execution_timeout=TASK_TIMEOUT,
        )
        async def together(runs: dict[str, None], ctx: Context) -> dict[str, dict[str, Any]]:
            return {run: {"worker": ctx.worker_id, "runs": len(runs)} for run in runs}

        return workflow

    def _flaky(self, name: str, sticky: Any) -> Any:
        """Declares a workflow with a task that pins the run and a task whose first attempts fail."""
        workflow = self._workflow(name, sticky)
        left = workflow.task(name="left", execution_timeout=TASK_TIMEOUT)(self._body("left", 0.02))
        failed: dict[str, int] = defaultdict(int)

        @workflow.task(name="flaky", parents=[left], retries=FAILURES + 1, execution_timeout=TASK_TIMEOUT)  # type: ignore[untyped-decorator]
        async def flaky(input: None, ctx: Context) -> dict[str, str]:
            place = self._write("begin", "flaky", ctx)
            if failed[ctx.task_run_id] < FAILURES:
                failed[ctx.task_run_id] += 1
                raise RuntimeError(f"attempt {ctx.retry_count} fails on purpose")
            return place

        return workflow

    def _parent(self) -> Any:
        workflow = self._workflow("parent", SOFT, FamilyInput)

        @workflow.task(name="spawn", execution_timeout=PARENT_TIMEOUT)  # type: ignore[untyped-decorator]
        async def spawn(input: FamilyInput, ctx: Context) -> dict[str, Any]:
            place = self._write("begin", "parent", ctx)
            if input.way == "runmany":
                items = [self.child.create_bulk_run_item(sticky=True) for _ in range(input.count)]
                results = await self.child.aio_run_many(items)
            else:
                results = await asyncio.gather(*(self.child.aio_run(sticky=True) for _ in range(input.count)))
            return {**place, "children": [result["where"]["worker"] for result in results]}

        return workflow

    def _refused(self) -> Any:
        workflow = self._workflow("refused", SOFT, RefusedInput)

        async def text(call: Any) -> str:
            try:
                await call
            except Exception as err:
                details = getattr(err, "details", None)  # the message of a gRPC error, without its details
                return str(details() if callable(details) else err) or repr(err)
            return ""

        @workflow.task(name="spawn", execution_timeout=PARENT_TIMEOUT)  # type: ignore[untyped-decorator]
        async def spawn(input: RefusedInput, ctx: Context) -> dict[str, Any]:
            place = self._write("begin", "refused", ctx)
            child = self.plain if input.kind == "plain" else self.absent
            item = child.create_bulk_run_item(sticky=True)
            return {
                **place,
                "run": await text(child.aio_run(sticky=True, wait_for_result=False)),
                "runmany": await text(child.aio_run_many([item], wait_for_result=False)),
            }

        return workflow

    def _slot_parent(self) -> Any:
        workflow = self._workflow("slot-parent", SOFT, SlotInput)

        @workflow.task(name="spawn", execution_timeout=SLOT_PARENT_TIMEOUT)  # type: ignore[untyped-decorator]
        async def spawn(input: SlotInput, ctx: Context) -> dict[str, Any]:
            place = self._write("begin", "slot-parent", ctx)
            child = self.slot_hard if input.hard else self.slot_soft
            try:
                result = await child.aio_run(sticky=True)
            except Exception as err:
                return {**place, "child": "", "refused": str(err) or repr(err)}
            return {**place, "child": result["where"]["worker"], "refused": ""}

        return workflow
