"""Pydantic AI's own adapter for Hatchet, on a real cluster. As a program, this file is the worker."""

import asyncio
import json
import os
import sys
import time
import uuid
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path

import limpet
import pytest
from limpet.testing import DevCluster


def serve(directory: Path) -> None:
    """Runs an agent that looks up two orders in parallel, pays, and answers. It logs each request and tool."""
    from hatchet_sdk import DurableContext, Hatchet
    from pydantic_ai import Agent, ModelMessage, ModelResponse, TextPart, ToolCallPart, ToolReturnPart
    from pydantic_ai.durable_exec.hatchet import HatchetDurability
    from pydantic_ai.models.function import AgentInfo, FunctionModel

    async def record(event: str, value: str = "") -> None:
        with (directory / "events").open("a") as events:
            events.write(json.dumps([event, value]) + "\n")
        if event == os.environ.get("HANG_IN"):
            await asyncio.Future()

    async def answer(messages: list[ModelMessage], info: AgentInfo) -> ModelResponse:
        number, word = len(messages) // 2 + 1, uuid.uuid4().hex  # each answer is different
        await record(f"request {number}", word)
        if number == 1:
            return ModelResponse([ToolCallPart("look_up", {"order": order, "word": word}) for order in "ab"])
        if number == 2:
            return ModelResponse([ToolCallPart("pay", {"word": word})])
        results = [part.content for message in messages for part in message.parts if isinstance(part, ToolReturnPart)]
        return ModelResponse([TextPart(json.dumps([*results, word]))])

    hatchet = Hatchet()
    durability = HatchetDurability[None](hatchet)
    agent = Agent(FunctionModel(answer), name="support", capabilities=[durability])

    @agent.tool_plain
    async def look_up(order: str, word: str) -> str:
        await record(f"look up {order}", word)
        return word

    @agent.tool_plain
    async def pay(word: str) -> str:
        await record("pay", word)
        return word

    @hatchet.durable_task(name="support", execution_timeout=timedelta(minutes=5))
    async def support(input: None, ctx: DurableContext) -> dict[str, str]:
        return {"answer": (await agent.run("I want a refund")).output}

    hatchet.worker("support", workflows=[support, *durability.workflows]).start()


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, "the condition is still false"
        time.sleep(0.05)


@pytest.mark.cluster
def test_killed_workers_repeat_only_the_unfinished_tool_and_request(tmp_path: Path) -> None:
    log = tmp_path / "events"
    log.touch()
    command = [sys.executable, __file__, str(tmp_path), os.environ["SDK_FOR_HATCHET_ADAPTER"]]
    with DevCluster() as cluster:
        with cluster.worker(limpet.App(), command=command, env={"HANG_IN": "pay"}) as worker:
            run_id = cluster.run("run", "trigger", "support").strip()
            wait_until(lambda: '"pay"' in log.read_text())
            worker.kill()
        with cluster.worker(limpet.App(), command=command, env={"HANG_IN": "request 3"}) as worker:
            wait_until(lambda: '"request 3"' in log.read_text())
            worker.kill()
        with cluster.worker(limpet.App(), command=command):
            output = cluster.client().runs.get_run_ref(run_id).result()

    events = [json.loads(line) for line in log.read_text().splitlines()]
    finished, interrupted = ["request 1", "look up a", "look up b", "request 2"], ["pay", "request 3"]
    assert sorted(event for event, _ in events) == sorted(finished + 2 * interrupted)
    words = dict(events)
    assert {word for event, word in events if event == "pay"} == {words["request 2"]}
    assert json.loads(output["support"]["answer"]) == [words[f"request {number}"] for number in (1, 1, 2, 3)]


if __name__ == "__main__":
    sys.path.insert(0, sys.argv[2])
    serve(Path(sys.argv[1]))
