import logging
import os
from typing import Annotated, Any

import aiohttp
import limpet
import pydantic_ai as ai
from pydantic import BaseModel, Field, PositiveInt, StrictBool

BANK_URL = os.environ["BANK_URL"]


async def pay(dollars: int) -> None:
    payment = {"dollars": dollars, "reference": limpet.step_id()}
    async with aiohttp.request("POST", BANK_URL, json=payment, raise_for_status=True):
        pass


async def refund(ctx: ai.RunContext[limpet.CurrentCall], dollars: PositiveInt) -> str:
    try:
        await ctx.deps.step(f"pay:{ctx.tool_call_id}", pay, dollars, at_most_once=True)
    except Exception:
        logging.exception("ask the bank about this refund")
        return "The outcome is unknown. Don't repeat the refund."
    return f"Refunded ${dollars}."


app = limpet.App()
tools = [ai.Tool(refund, requires_approval=True)]
agent = ai.Agent(
    "openai-chat:gpt-4o", tools=tools, deps_type=limpet.CurrentCall, output_type=[str, ai.DeferredToolRequests]
)


class Turn(BaseModel):
    messages: list[Any] = []
    questions: dict[str, Any] = {}  # the arguments of each tool that waits
    answers: dict[str, bool] = {}


class Memory(BaseModel):
    turn: Turn = Turn()


class Decision(BaseModel):
    id: str
    approved: StrictBool


@app.stateful()
class Support(limpet.Stored[Memory]):
    turns = limpet.StoredList(list[Any])

    async def say(self, text: Annotated[str, Field(max_length=10_000)]) -> dict[str, Any]:
        if self.state.turn.messages:
            raise limpet.AppError("waiting", "The previous turn isn't finished.")
        return await self._run(user_prompt=text)

    async def decide(self, decision: Decision) -> None:
        if self.state.turn.questions.pop(decision.id, None) is not None:
            self.state.turn.answers[decision.id] = decision.approved
            self.timer("resume").resume()

    @limpet.method(timer_only=True)  # another caller would have new steps, and pay again
    async def resume(self) -> None:
        if self.state.turn.answers and not self.state.turn.questions:
            results = ai.DeferredToolResults(approvals=self.state.turn.answers)
            self.publish(await self._run(deferred_tool_results=results))

    async def abandon(self) -> None:
        self.state.turn = Turn()

    async def _run(self, **options: Any) -> dict[str, Any]:
        earlier = self.state.turn.messages
        recent = [message for turn in await self.turns.last(20) for message in turn]
        history = ai.ModelMessagesTypeAdapter.validate_python(recent + earlier)
        run = await agent.run(message_history=history, deps=limpet.current_call(), **options)
        messages = earlier + ai.ModelMessagesTypeAdapter.dump_python(run.new_messages(), mode="json")
        if isinstance(run.output, str):
            self.turns.append(messages)
            self.state.turn = Turn()
            return {"text": run.output}
        questions = {call.tool_call_id: call.args_as_dict() for call in run.output.approvals}
        self.state.turn = Turn(messages=messages, questions=questions)
        return {"questions": questions}


if __name__ == "__main__":
    app.worker("support").start()
