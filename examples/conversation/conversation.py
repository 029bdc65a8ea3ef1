import os
from datetime import UTC, datetime, timedelta
from typing import Any

import aiohttp
import limpet
from limpet.pydantic_ai import Chat, Durability
from pydantic import PositiveInt
from pydantic_ai import Agent, ModelResponse, RunContext, TextPart

BANK_URL = os.environ.get("BANK_URL", "http://127.0.0.1:8200")

app = limpet.App()
agent: Agent[Any] = Agent("openai-chat:gpt-4o", name="support", capabilities=[Durability()])


@agent.tool_plain(requires_approval=True, metadata={"limpet": {"at_most_once": True}})
async def refund(dollars: PositiveInt) -> str:
    """Pays money back to the customer."""
    payment = {"dollars": dollars, "reference": limpet.step_id()}
    async with aiohttp.request("POST", BANK_URL, json=payment, raise_for_status=True):
        return f"Refunded ${dollars}."


@agent.tool(metadata={"limpet": False})  # A step can't set a timer, because later attempts skip its function.
async def set_reminder(ctx: RunContext[Any], seconds: PositiveInt, text: str) -> str:
    """Shows the text to the customer after some seconds."""
    delay = timedelta(seconds=seconds)
    name = f"{ctx.run_id} {ctx.run_step} {ctx.tool_call_id}"  # Some models use the same ID in each answer.
    due = await limpet.step(f"due {name}", lambda: datetime.now(UTC) + delay, returns=datetime)
    ctx.deps.timer(name, at=due).remind(text)
    return "The reminder is set."


@app.stateful()
class Conversation(Chat[dict[str, Any]]):
    agent = agent

    @property
    def run_options(self) -> dict[str, Any]:
        return {"deps": self}

    @limpet.method(timer_only=True)
    async def remind(self, text: str) -> None:
        await self.history.add([ModelResponse([TextPart(f"Reminder: {text}")])])
        self.publish("reminder")  # After any event, the open tabs load the new turns.


if __name__ == "__main__":
    app.worker("conversations").start()
