"""Runs Pydantic AI's own suite for durable engines against `Durability`, without exemptions."""

import asyncio
import re
from collections.abc import AsyncIterator
from typing import Any

import limpet
import pytest
from limpet.pydantic_ai import Durability
from limpet.testing import FakeCluster
from pydantic_ai import Agent
from pydantic_ai.durable_exec.conformance import DurableEngineSuite, EngineRun


class Engine:
    """Runs an agent in a method that then waits, so that a killed worker leads to another attempt of the same call."""

    name = "Limpet"

    def __init__(self) -> None:
        app, engine = limpet.App(), self
        self.outputs: asyncio.Queue[str | Exception] = asyncio.Queue()
        self.may_return = asyncio.Event()
        self.call: Any = None

        @app.stateful()
        class Runner(limpet.Stateful):
            async def run(self, prompt: str) -> None:
                try:
                    engine.outputs.put_nowait((await engine.agent.run(prompt)).output)
                except Exception as error:
                    engine.outputs.put_nowait(error)
                await engine.may_return.wait()

        self.runner, self.cluster = Runner, FakeCluster(app)

    def durability(self) -> Durability:
        return Durability()

    async def run(self, agent: Agent[None, str], prompt: str) -> EngineRun:
        if self.call:  # the key's earlier call would block this one
            self.may_return.set()
            await self.call.result()
            self.may_return.clear()
        self.agent = agent
        self.call = await limpet.start(self.runner.key("k").run, prompt)
        self.steps = self.cluster._runs[self.call.run_id][1].steps
        return await self.wait_for_attempt()

    async def recover(self, run: EngineRun, *, after: int | None = None) -> EngineRun:
        self.steps.records = dict(list(self.steps.records.items())[:after])
        await self.cluster.kill_worker()
        return await self.wait_for_attempt()

    async def wait_for_attempt(self) -> EngineRun:
        output = await asyncio.wait_for(self.outputs.get(), 60)
        units = [name for name, _ in self.steps.records]
        return EngineRun(self.call.run_id, output, units, failed=[name for name, _, _ in self.steps.errors])


class TestLimpet(DurableEngineSuite):
    @pytest.fixture
    async def engine(self, caplog: pytest.LogCaptureFixture) -> AsyncIterator[Engine]:
        engine = Engine()
        async with engine.cluster:
            yield engine
            engine.may_return.set()
            await engine.call.result()
        lines = [record.message for record in caplog.get_records("call") + caplog.records]
        assert [line for line in lines if not re.match(r"the step '.*' has failed", line)] == []  # original errors
