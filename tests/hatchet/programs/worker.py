"""Executes the programs of program.py with the Python SDK, and writes the journal that oracle.py reads."""

import asyncio
import json
import os
import time
from datetime import timedelta
from pathlib import Path
from typing import Any

from hatchet_sdk import (
    Context,
    DurableContext,
    EvictionPolicy,
    Hatchet,
    SleepCondition,
    TTLBasedIdempotencyConfig,
    UserEventCondition,
    or_,
)
from pydantic import BaseModel
from versions import NonRetryableError, wait_for_event, wait_for_group

SETTINGS = json.loads(os.environ["DURABLE_SETTINGS"])
JOURNAL = os.open(SETTINGS["records"], os.O_WRONLY | os.O_APPEND)
HOUR = timedelta(hours=1)
PLANNED_FAILURE, UNKNOWN_WORKFLOW = "planned failure", "never-deployed"

Node = dict[str, Any]


class ProgramInput(BaseModel):
    tag: str
    root: Node


class ChildInput(BaseModel):
    tag: str
    node: int
    label: str
    millis: int
    fails: bool


def record(tag: str, event: str, node: int, attempt: int, value: str = "", detail: str = "") -> None:
    line = {"tag": tag, "event": event, "node": node, "attempt": attempt, "value": value, "detail": detail, "time": time.time()}
    os.write(JOURNAL, (json.dumps(line) + "\n").encode())


hatchet = Hatchet()


def declare_child(name: str, idempotency: TTLBasedIdempotencyConfig | None = None) -> Any:
    @hatchet.task(name=name, input_validator=ChildInput, retries=20, execution_timeout=timedelta(seconds=15), idempotency=idempotency)
    async def run(input: ChildInput, ctx: Context) -> dict[str, str]:
        record(input.tag, "child", input.node, 0, input.label, ctx.workflow_run_id)
        await asyncio.sleep(input.millis / 1000)
        if input.fails:
            raise NonRetryableError(PLANNED_FAILURE)
        return {"label": input.label, "run": ctx.workflow_run_id}

    return run


child = declare_child(SETTINGS["name"] + "-child")
keyed = declare_child(SETTINGS["name"] + "-keyed", TTLBasedIdempotencyConfig(key_expression="input.tag + '/' + input.label", ttl=HOUR))
missing = declare_child(UNKNOWN_WORKFLOW)


class Attempt:
    def __init__(self, ctx: DurableContext, tag: str) -> None:
        self.ctx, self.tag = ctx, tag
        self.branches: list[asyncio.Task[str]] = []
        self.failure: asyncio.Future[str] = asyncio.Future()

    def record(self, event: str, node: Node, value: str = "", detail: str = "") -> None:
        record(self.tag, event, node["id"], self.ctx.invocation_count, value, detail)

    async def run(self, root: Node) -> str:
        """Returns the result of the program. An error in any branch fails the attempt, also in the loser of a race."""
        main = self.branch(root)
        try:
            await asyncio.wait([main, self.failure], return_when=asyncio.FIRST_COMPLETED)
            return self.failure.result() if self.failure.done() else main.result()
        except Exception as err:
            self.record("error", root, f"{type(err).__name__}: {err}")
            raise
        finally:
            for branch in self.branches:
                branch.cancel()

    def branch(self, node: Node) -> asyncio.Task[str]:
        def report_error(task: asyncio.Task[str]) -> None:
            if not task.cancelled() and (err := task.exception()) and not self.failure.done():
                self.failure.set_exception(err)

        task = asyncio.create_task(self.execute(node))
        task.add_done_callback(report_error)
        self.branches.append(task)
        return task

    async def execute(self, node: Node) -> str:
        self.record("begin", node)
        value, detail = await self.evaluate(node)
        self.record("end", node, value, detail)
        return value

    async def evaluate(self, node: Node) -> tuple[str, str]:
        """Returns the result of a node, and its detail for the journal."""
        key = f"{self.tag}-{node['id']}-event"
        match node["kind"]:
            case "sleep":
                await self.ctx.aio_sleep_for(timedelta(seconds=node["seconds"]))
                return "slept", ""
            case "event":
                return await self.receive(node, key), ""
            case "messages":
                return "+".join([await self.receive(node, key) for _ in node["delays"]]), ""
            case "either":
                group = or_(SleepCondition(timedelta(seconds=node["seconds"])), UserEventCondition(key))
                payloads = await wait_for_group(self.ctx, key, group)
                return "+".join("slept" if payload is None else payload["value"] for payload in payloads), ""
            case "memo":
                return "time", (await self.ctx.aio_now()).isoformat()
            case "child" | "keyed" | "bulk" | "missing":
                return await self.await_children(node)
            case "detached":
                child_key = str(node["id"]) if node["has_child_key"] else None
                started = await child.aio_run(self.child_input(node), child_key=child_key, wait_for_result=False)
                return "started", started.workflow_run_id
            case "work":
                await asyncio.sleep(node["millis"][(self.ctx.invocation_count - 1) % len(node["millis"])] / 1000)
                return "worked", ""
            case "throw":
                marker = Path(f"{SETTINGS['records']}.{self.tag}-{node['id']}.thrown")
                if not marker.exists():
                    marker.touch()
                    raise RuntimeError("planned retry")
                return "passed", ""
            case "sequence":
                return "(" + " ".join([await self.execute(part) for part in node["parts"]]) + ")", ""
            case "parallel":
                return "[" + " ".join(await asyncio.gather(*map(self.branch, node["parts"]))) + "]", ""
            case "race":
                return await self.race(node), ""
        raise ValueError(f"unknown kind {node['kind']}")

    async def receive(self, node: Node, key: str) -> str:
        window = {"scope": self.tag, "lookback_window": HOUR} if node["looks_back"] else {}
        return (await wait_for_event(self.ctx, key, **window)).get("value", "")

    def child_input(self, node: Node, suffix: str = "", can_fail: bool = True) -> ChildInput:
        millis, fails = sum(node["millis"]), node["fails"] and can_fail
        return ChildInput(tag=self.tag, node=node["id"], label=f"{node['id']}{suffix}", millis=millis, fails=fails)

    async def await_children(self, node: Node) -> tuple[str, str]:
        try:
            if node["kind"] == "bulk":
                inputs = [self.child_input(node, f".{number}", number == node["count"] - 1) for number in range(node["count"])]
                results = await child.aio_run_many([child.create_bulk_run_item(input) for input in inputs])
            else:
                results = [await {"child": child, "keyed": keyed, "missing": missing}[node["kind"]].aio_run(self.child_input(node))]
        except Exception as err:  # the SDK has no types for these errors
            if PLANNED_FAILURE in str(err):
                return "failed", ""
            if node["kind"] == "missing" and UNKNOWN_WORKFLOW in str(err):
                return "refused", ""
            raise
        return "+".join(result.get("label", "") for result in results), " ".join(result.get("run", "") for result in results)

    async def race(self, node: Node) -> str:
        parts = [self.branch(part) for part in node["parts"]]
        ended: asyncio.Queue[asyncio.Task[str]] = asyncio.Queue()  # unlike asyncio.wait, a queue keeps the order
        for part in parts:
            part.add_done_callback(ended.put_nowait)
        first = await ended.get()
        winner, value = parts.index(first), first.result()
        self.record("won", node, str(winner))
        return f"<{winner} {value} {await self.execute(node['then'][winner])}>"


def declare(spec: dict[str, Any]) -> Any:
    @hatchet.durable_task(
        name=spec["name"],
        input_validator=ProgramInput,
        retries=spec["retries"],
        execution_timeout=timedelta(seconds=spec["timeout"]),
        eviction_policy=EvictionPolicy(ttl=timedelta(seconds=spec["ttl"])),
    )
    async def run(input: ProgramInput, ctx: DurableContext) -> dict[str, str]:
        return {"value": await Attempt(ctx, input.tag).run(input.root)}

    return run


if __name__ == "__main__":
    worker = hatchet.worker(SETTINGS["name"], workflows=[child, keyed, *map(declare, SETTINGS["workflows"])])
    record("worker", "begin", 0, 0)
    worker.start()
