"""Executes the durable tasks of tests/hatchet/conformance/durable/driver.py, which describes the settings, steps and records."""

import asyncio
import json
import os
import time
from datetime import timedelta
from typing import Any

from hatchet_sdk import Context, DurableContext, EvictionPolicy, Hatchet
from pydantic import BaseModel
from versions import HARD, wait_for_event

SETTINGS = json.loads(os.environ["DURABLE_SETTINGS"])


class Program(BaseModel):
    tag: str
    steps: list[dict[str, Any]] = []


def record(ctx: Context, tag: str, step: int, value: str) -> None:
    line = {"tag": tag, "step": step, "value": value, "time": time.time(), "pid": os.getpid(), "retries": ctx.retry_count}
    with open(SETTINGS["records"], "a") as out:
        out.write(json.dumps({**line, "resumed": (ctx.additional_metadata or {}).get("limpet.resumed", "")}) + "\n")


hatchet = Hatchet()


@hatchet.task(name=SETTINGS["name"] + "-child", input_validator=Program, retries=3, execution_timeout=timedelta(seconds=10))
async def child(input: Program, ctx: Context) -> dict[str, str]:
    record(ctx, input.tag, -1, ctx.workflow_run_id)
    return {"value": ctx.workflow_run_id}


async def take(ctx: DurableContext, tag: str, step: dict[str, Any]) -> str:
    match step["kind"]:
        case "sleep":
            await ctx.aio_sleep_for(timedelta(seconds=step["seconds"]))
            return ""
        case "work":
            await asyncio.sleep(0.7)
            return ""
        case "event":
            return (await wait_for_event(ctx, step["key"]))["value"]
        case "approval":
            return (await wait_for_event(ctx, "approved", scope=tag, lookback_window=timedelta(minutes=5)))["value"]
        case "memo":
            return (await ctx.aio_now()).isoformat()
        case "child":
            return (await child.aio_run(Program(tag=tag)))["value"]
        case _:
            results = await child.aio_run_many([child.create_bulk_run_item(Program(tag=tag)) for _ in range(3)])
            return " ".join(result["value"] for result in results)


def declare(spec: dict[str, Any]) -> Any:
    @hatchet.durable_task(
        name=spec["name"],
        input_validator=Program,
        sticky=HARD if spec["hard"] else None,
        retries=spec["retries"],
        execution_timeout=timedelta(seconds=spec["timeout"]),
        eviction_policy=EvictionPolicy(ttl=timedelta(seconds=spec["ttl"])),
    )
    async def run(input: Program, ctx: DurableContext) -> dict[str, str]:
        record(ctx, input.tag, 0, "")
        for number, step in enumerate(input.steps, 1):
            record(ctx, input.tag, number, await take(ctx, input.tag, step))
        return {}

    return run


if __name__ == "__main__":
    hatchet.worker(SETTINGS["name"], workflows=[child, *map(declare, SETTINGS["workflows"])]).start()
