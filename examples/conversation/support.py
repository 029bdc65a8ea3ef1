import os

import aiohttp
import limpet
from limpet.pydantic_ai import Durability, History
from pydantic import PositiveInt
from pydantic_ai import Agent

agent = Agent("openai-chat:gpt-4o", name="support", capabilities=[Durability()])


@agent.tool_plain(metadata={"limpet": {"at_most_once": True}})
async def refund(dollars: PositiveInt) -> str:
    payment = {"dollars": dollars, "reference": limpet.step_id()}
    async with aiohttp.request("POST", os.environ["BANK_URL"], json=payment, raise_for_status=True):
        return f"Refunded ${dollars}."


app = limpet.App()


@app.stateful()
class Support(limpet.Stored[dict[str, str]]):
    history = History()

    @limpet.method(timeout="10m", retries=2)
    async def say(self, text: str) -> str:
        return (await self.history.run(agent, text)).output


if __name__ == "__main__":
    app.worker("support").start()
