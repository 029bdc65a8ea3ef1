"""The workflows of the test of the feature clients. As a program, this file runs a worker for them."""

import asyncio
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

from hatchet_sdk import (
    ConcurrencyStrategy,
    Context,
    DefaultFilter,
    DurableContext,
    EvictionPolicy,
    Hatchet,
    ParentCondition,
    SleepCondition,
    Standalone,
    TTLBasedIdempotencyConfig,
    UserEventCondition,
    WorkerLabel,
    Workflow,
    or_,
)
from pydantic import BaseModel

# All checks run twice: with the plain methods, and with their aio_ variants. Each pass has its own workflows, and
# their names begin with the name of the pass.
PASSES = ("sync", "aio")

STRATEGIES = (
    "CANCEL_IN_PROGRESS",
    "GROUP_ROUND_ROBIN",
    "CANCEL_NEWEST",
    "CANCEL_QUEUED_EXCEPT_NEWEST",
    "CANCEL_QUEUED_EXCEPT_OLDEST",
)
NEW_YEAR = "0 0 1 1 *"
FAR_FUTURE = datetime(2100, 1, 1, tzinfo=UTC)
HOUR = timedelta(hours=1)


class Order(BaseModel):
    """The input of all workflows. `do` selects the behavior of the task, and `n` is returned."""

    do: str = "complete"
    n: int = 0


@dataclass
class Workflows:
    # The runs of `sample` and `graph` keep their states for all checks. Checks that start or change runs use `spare`.
    sample: Standalone[Order, Any]
    spare: Standalone[Order, Any]
    graph: Workflow[Order]
    durable: Standalone[Order, Any]
    on_event: Standalone[Order, Any]
    filtered: Standalone[Order, Any]
    # No worker runs the tasks of these workflows.
    unserved: Standalone[Order, Any]
    limited: Standalone[Order, Any]

    def served(self) -> list[Any]:
        return [self.sample, self.spare, self.graph, self.durable, self.on_event, self.filtered]


def declare(hatchet: Hatchet, prefix: str) -> Workflows:
    async def obey(order: Order, ctx: Context) -> dict[str, int]:
        if order.do == "fail" or (order.do == "fail once" and ctx.retry_count == 0):
            raise ValueError("no paper")
        if order.do == "hang":
            await asyncio.sleep(HOUR.total_seconds())
        if order.do == "talk":
            for word in ("one", "two", "three"):
                await ctx.aio_log(word)
                await ctx.aio_put_stream(word)
        if order.do == "spawn":
            await workflows.spare.aio_run(Order(n=order.n + 1))
            await workflows.spare.aio_schedule(FAR_FUTURE, Order(n=order.n + 2))
        return {"n": order.n}

    def task(name: str, **options: Any) -> Standalone[Order, Any]:
        return hatchet.task(name=f"{prefix}-{name}", input_validator=Order, execution_timeout=HOUR, **options)(obey)

    graph = hatchet.workflow(name=f"{prefix}-graph", input_validator=Order, description="three tasks", version="v7")
    first = graph.task("first", execution_timeout=HOUR)(obey)
    graph.task("second", parents=[first])(obey)
    graph.task("skipped", parents=[first], skip_if=[ParentCondition(parent=first, expression="true")])(obey)

    @hatchet.durable_task(
        name=f"{prefix}-durable",
        input_validator=Order,
        execution_timeout=HOUR,
        eviction_policy=EvictionPolicy(ttl=timedelta(milliseconds=500)),
    )
    async def durable(order: Order, ctx: DurableContext) -> dict[str, str]:
        now = await ctx.aio_now()
        if order.do == "hang":
            await ctx.aio_wait_for(or_(SleepCondition(duration=HOUR), UserEventCondition(event_key="never")))
        return {"now": now.isoformat()}

    workflows = Workflows(
        sample=task("sample"),
        spare=task("spare"),
        graph=graph,
        durable=durable,
        on_event=task("on-event", on_events=[f"{prefix}:order"]),
        filtered=task(
            "filtered",
            on_events=[f"{prefix}:scoped"],
            default_filters=[DefaultFilter(expression="true", scope="declared")],
        ),
        unserved=task(
            "unserved", idempotency=TTLBasedIdempotencyConfig(key_expression=f"'{prefix}' + string(input.n)", ttl=HOUR)
        ),
        limited=task(
            "limited",
            on_events=["paid", "sent"],
            on_crons=[NEW_YEAR],
            cron_input=Order(n=9),
            sticky="HARD",
            default_priority="HIGH",
            concurrency=[
                ConcurrencyStrategy(expression="input.do", max_runs=i + 1, strategy=strategy)
                for i, strategy in enumerate(STRATEGIES)
            ],
        ),
    )
    return workflows


if __name__ == "__main__":
    client = Hatchet()
    client.worker(
        "features",
        slots=50,
        durable_slots=10,
        labels=[WorkerLabel(key="zone", value="eu"), WorkerLabel(key="memory", value=64)],
        workflows=[workflow for prefix in PASSES for workflow in declare(client, prefix).served()],
    ).start()
