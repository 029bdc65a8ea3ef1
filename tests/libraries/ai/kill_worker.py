"""The Python worker of kill_trial.py. kill_worker.mts has the same tools and methods."""

import asyncio
import functools
import os
import uuid
from collections.abc import AsyncIterable
from typing import Any

import aiohttp
import limpet
import pydantic_ai as ai
from limpet.pydantic_ai import Chat, Durability
from provider_models import create_model
from pydantic import BaseModel

OMIT = os.environ["TRIAL_OMIT"]
ONCE = {} if OMIT == "at-most-once" else {"limpet": {"at_most_once": True}}

agent = ai.Agent(
    "openai-chat:fake",
    name="support",
    deps_type=Chat,
    output_type=[str, ai.DeferredToolRequests],
    capabilities=[] if OMIT == "adapter" else [Durability()],
)


@functools.cache
def model_of(provider: str) -> Any:
    return create_model(provider, os.environ["OPENAI_BASE_URL"])


async def send(path: str, order: str) -> str:
    payment = {"order": order, "reference": str(uuid.uuid4()) if OMIT == "adapter" else limpet.step_id()}
    async with aiohttp.request("POST", f"{os.environ['BANK_URL']}/{path}", json=payment) as response:
        return await response.text()


@agent.tool_plain(metadata=ONCE)
async def pay(order: str) -> str:
    """Uses a bank that pays for each request."""
    return await send("pay", order)


@agent.tool_plain
async def transfer(order: str) -> str:
    """Uses a bank that honours an idempotency key."""
    return await send("transfer", order)


@agent.tool_plain
async def book(order: str) -> str:
    """Pays in an inner step, and then leaves time for a kill."""
    try:
        receipt = await limpet.current_call().step("charge", send, "pay", order, at_most_once=True)
    except limpet.StepInterrupted as error:
        return f"unknown {error.step_id}"
    await asyncio.sleep(0.2)
    return receipt


@agent.tool(metadata={"limpet": False})
async def count(ctx: ai.RunContext[Any], order: str) -> str:
    """Changes the state."""
    ctx.deps.state.counter += 1
    return f"count {ctx.deps.state.counter}"


@agent.tool_plain(metadata=ONCE, requires_approval=True)
async def refund(order: str) -> str:
    """Pays after an approval."""
    return await send("pay", order)


class Memory(BaseModel):
    counter: int = 0


class Input(BaseModel):
    way: str
    prompt: str | None = None
    approvals: dict[str, bool] = {}


app = limpet.App()


@app.stateful()
class Support(Chat[Memory]):
    agent = agent

    @property
    def run_options(self) -> dict[str, Any]:
        return {"deps": self, "model": model_of(self.key.partition(".")[0])}

    @limpet.method(timeout="10m")
    async def say(self, input: Input) -> dict[str, Any]:
        """Returns the final text, or the IDs of the approvals that the turn waits for."""
        options = self.run_options
        if input.approvals:
            options["deferred_tool_results"] = ai.DeferredToolResults(approvals=dict(input.approvals))
        if input.way == "History.run":
            output = (await self.history.run(agent, input.prompt, **options)).output
        else:
            options |= {"user_prompt": input.prompt, "message_history": await self.history.messages()}
            result, output = await self._run(input.way, options)
            await self.history.add(result)
        if isinstance(output, ai.DeferredToolRequests):
            return {"approvals": [call.tool_call_id for call in output.approvals]}
        return {"text": output}

    async def _run(self, way: str, options: dict[str, Any]) -> tuple[Any, Any]:
        """Returns the library's result and its output."""
        result: Any
        match way:
            case "run":
                result = await agent.run(**options)
            case "event_stream_handler":
                result = await agent.run(**options, event_stream_handler=lambda _, events: self._forward(events))
            case "run_stream":
                async with agent.run_stream(**options) as result:
                    async for text in result.stream_text(delta=True, debounce_by=None):
                        await self.stream(text)
                    return result, await result.get_output()
            case "run_stream_events":
                async with agent.run_stream_events(**options) as events:
                    await self._forward(events)
                result = events.result
            case "iter":
                async with agent.iter(**options) as run:
                    async for node in run:
                        if agent.is_model_request_node(node):
                            async with node.stream(run.ctx) as stream:
                                await self._forward(stream)
                result = run.result
        return result, result.output

    async def _forward(self, events: AsyncIterable[Any]) -> None:
        async for event in events:
            match event:
                case ai.PartStartEvent(part=ai.TextPart(text)) | ai.PartDeltaEvent(delta=ai.TextPartDelta(text)):
                    await self.stream(text)


if __name__ == "__main__":
    app.worker("support").start()
