"""Continues the steps that releases have stored. In the commit of a release, `python FILE VERSION` records some."""

import asyncio
import json
import sys
from pathlib import Path
from typing import Any

import limpet
import pytest
from limpet._task import StepRecord, StepStatus
from limpet.pydantic_ai import Durability
from limpet.testing import FakeCluster
from pydantic_ai import Agent, Tool
from pydantic_ai.capabilities import ModelFallback
from test_pydantic_ai import ONCE, Bank, Forgiving, Model, declare, output_of, rate_limit

RECORDS = Path(__file__).with_name("recorded")
_FIELDS = "name", "number", "status", "value", "error", "order"


async def look(amount: int) -> str:
    raise ConnectionError("the shelf is down")


def create_agent(first: Model, second: Model, bank: Bank) -> Agent[Any, str]:
    capabilities = [ModelFallback(second), Forgiving(), Durability()]
    return Agent(first, name="support", tools=[Tool(look), bank.tool(ONCE)], capabilities=capabilities)


async def record(version: str) -> None:
    """Stores a request that has fallen back, a payment, and a tool's error that a hook has handled."""
    first, second = Model("look", "pay"), Model("look", "pay")
    first.errors = [rate_limit()]
    app, support = declare(output_of(create_agent(first, second, Bank()), streams=True))
    async with FakeCluster(app) as cluster:
        call = await limpet.start(support.key("ann").run)
        output, steps = await call.result(), cluster._runs[call.run_id][1].steps
    records = [[getattr(one, name) for name in _FIELDS] for one in [*steps.errors.values(), *steps.records.values()]]
    with (RECORDS / f"steps-{version}.json").open("x") as file:
        print(json.dumps({"output": output, "records": records}, indent=1), file=file)


@pytest.mark.anyio
@pytest.mark.parametrize("is_retry", [False, True], ids=["after a kill", "after a failure"])
@pytest.mark.parametrize("path", sorted(RECORDS.glob("steps-*.json")), ids=lambda path: path.stem)
async def test_recorded_steps_continue(path: Path, is_retry: bool) -> None:
    recorded, has_begun = json.loads(path.read_text()), asyncio.Event()
    first, second, bank = Model(), Model(), Bank()

    async def body(instance: Any) -> Any:
        if not has_begun.is_set():
            has_begun.set()
            await asyncio.Future()
        return await output_of(create_agent(first, second, bank), streams=True)(instance)

    app, support = declare(body)
    async with asyncio.timeout(30), FakeCluster(app) as cluster:
        call = await limpet.start(support.key("ann").run)
        await has_begun.wait()
        steps = cluster._runs[call.run_id][1].steps
        for values in recorded["records"]:
            record = StepRecord(**dict(zip(_FIELDS, values, strict=True)))
            record = record._replace(status=StepStatus(record.status))
            if record.status != StepStatus.RAISED:
                steps.records[record.name, record.number] = record
            elif not is_retry:
                steps.errors[record.name, record.number, record.order] = record
        await cluster.kill_worker()
        assert await call.result() == recorded["output"]
    assert (first.requests, second.requests, bank.payments) == (0, 0, [])


if __name__ == "__main__":
    asyncio.run(record(sys.argv[1]))
