import logging
import os
from typing import Any

import aiohttp
import limpet
from limpet.pydantic_ai import Durability, History
from pydantic import PositiveInt, StrictBool
from pydantic_ai import Agent, DeferredToolRequests, DeferredToolResults

agent = Agent(
    "openai-chat:gpt-4o", name="support", capabilities=[Durability()], output_type=[str, DeferredToolRequests]
)


@agent.tool_plain(requires_approval=True, metadata={"limpet": {"at_most_once": True}})
async def refund(dollars: PositiveInt) -> str:
    payment = {"dollars": dollars, "reference": limpet.step_id()}
    async with aiohttp.request("POST", os.environ["BANK_URL"], json=payment, raise_for_status=True):
        return f"Refunded ${dollars}."


app = limpet.App()


@app.stateful()
class Support(limpet.Stored[dict[str, str]]):
    history = History()

    @limpet.method(timeout="10m")
    async def say(self, text: str) -> dict[str, Any]:
        return describe((await self.history.run(agent, text)).output)

    @limpet.method(timeout="10m")
    async def decide(self, approvals: dict[str, StrictBool]) -> dict[str, Any]:
        results = DeferredToolResults(approvals={**approvals})
        try:
            return describe((await self.history.run(agent, deferred_tool_results=results)).output)
        except Exception as error:  # A failed call keeps only the outcomes of its payments.
            if isinstance(error, limpet.AppError) and error.code == "not_waiting":
                raise
            logging.exception("the turn has failed")
            return {"error": "The answer is incomplete."}


def describe(output: str | DeferredToolRequests) -> dict[str, Any]:
    if isinstance(output, str):
        return {"text": output}
    return {"questions": {call.tool_call_id: call.args_as_dict() for call in output.approvals}}


if __name__ == "__main__":
    app.worker("support").start()
