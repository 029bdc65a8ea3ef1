"""Declares the documented example, and the workflows in TEST_SETTINGS, which ../driver/specs.py describes."""

import asyncio
import json
import os
from collections import Counter
from datetime import timedelta
from pathlib import Path
from typing import Any

from evidence import Recorder
from hatchet_sdk import Context, RateLimit, TTLBasedIdempotencyConfig
from snippet import hatchet, sticky_child_workflow, sticky_workflow
from versions import HARD, SECOND, SOFT, concurrency

Json = dict[str, Any]

SETTINGS = json.loads(os.environ["TEST_SETTINGS"])
recorder = Recorder(Path(SETTINGS["evidence"]), SETTINGS.get("name", "caller"))
attempts: Counter[str] = Counter()  # by task run


def error_text(err: Exception) -> str:
    details = getattr(err, "details", None)  # gRPC errors have a method that returns only the server's message
    return str(details() if callable(details) else err) or repr(err)


async def spawn(step: Json) -> Json:
    child, wait = workflows[step["workflow"]], step["wait"]
    try:
        if step["ways"][0] == "runmany":
            items = [child.create_bulk_run_item({}, sticky=True) for _ in step["ways"]]
            results = await child.aio_run_many(items, wait_for_result=wait)
        else:
            results = await asyncio.gather(
                *(child.aio_run({}, sticky=True, wait_for_result=wait) for _ in step["ways"])
            )
        if not wait:
            results = [await ref.aio_result() for ref in results]
    except Exception as err:
        return {"workers": [], "error": error_text(err)}
    return {"workers": [result[step["workflow"]]["worker"] for result in results], "error": ""}


def function_of(workflow: str, task: Json) -> Any:
    async def batch(runs: dict[str, Json], ctx: Context) -> dict[str, Json]:
        return {run: {"worker": ctx.worker_id, "runs": len(runs)} for run in runs}

    async def single(input: Json, ctx: Context) -> Json:
        what = (ctx.worker_id, ctx.task_run_id, ctx.workflow_run_id, task["name"], ctx.retry_count, workflow)
        output: Json = {"worker": ctx.worker_id}
        recorder.write("begin", *what)
        match task["kind"]:
            case "sleep":
                await asyncio.sleep(task["seconds"])
            case "gate":
                while not os.path.exists(input["gate"]):
                    await asyncio.sleep(0.1)
            case "flaky":
                attempts[ctx.task_run_id] += 1
                if attempts[ctx.task_run_id] <= task["count"] or ctx.retry_count < task["count"]:
                    raise RuntimeError(f"attempt {ctx.retry_count} fails on purpose")
            case "spawn":
                output["steps"] = [await spawn(step) for step in input["steps"]]
        recorder.write("end", *what)
        return output

    return batch if task["kind"] == "batch" else single


def declare(spec: Json) -> Any:
    settings: Json = {"sticky": {"SOFT": SOFT, "HARD": HARD, "": None}[spec["sticky"]], "on_events": spec["events"]}
    if spec["limit"]:
        shared = {"name": spec["limit_name"], "is_tenant_scoped": True} if spec["limit_name"] else {}
        settings["concurrency"] = concurrency(spec["limit"], expression="input.key", max_runs=1, **shared)
    if spec["is_idempotent"]:
        settings["idempotency"] = TTLBasedIdempotencyConfig(
            key_expression="'once:' + input.key", ttl=timedelta(minutes=10)
        )
    workflow, declared = hatchet.workflow(name=spec["name"], input_validator=Json, **settings), {}
    for task in spec["tasks"]:
        timeouts = {"execution_timeout": task["timeout"], "schedule_timeout": task["schedule_timeout"]}
        options: Json = {name: timedelta(seconds=seconds) for name, seconds in timeouts.items() if seconds}
        options |= {"name": task["name"], "parents": [declared[parent] for parent in task["parents"]]}
        if task["rate"]:
            own = RateLimit(dynamic_key="input.key", units=1, limit=task["rate"], duration=SECOND)
            options["rate_limits"] = [RateLimit(static_key="shared", units=1), own]
        if task["kind"] == "batch":
            interval = timedelta(seconds=task["seconds"])
            decorate = workflow.batch_task(batch_max_size=task["count"], batch_max_interval=interval, **options)
        else:
            decorate = workflow.task(retries=task["retries"], **options)
        declared[task["name"]] = decorate(function_of(spec["name"], task))
    return workflow


workflows = {flow.name: flow for flow in (sticky_workflow, sticky_child_workflow, *map(declare, SETTINGS["workflows"]))}
