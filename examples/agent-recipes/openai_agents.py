import logging
from dataclasses import dataclass
from typing import Annotated, Any, NoReturn

import agents
import limpet
from pydantic import Field, TypeAdapter

RESPONSE = TypeAdapter(agents.ModelResponse)
Dollars = Annotated[int, Field(strict=True, gt=0, le=1000)]


@dataclass
class StepModel(agents.Model):
    call: limpet.CurrentCall
    model: agents.Model

    async def get_response(self, *args: Any, **options: Any) -> agents.ModelResponse:
        async def ask() -> Any:
            response = await self.model.get_response(*args, **options)
            return RESPONSE.dump_python(response, mode="json", by_alias=True, exclude_unset=True)

        return RESPONSE.validate_python(await self.call.step("model", ask))

    def stream_response(self, *args: Any, **options: Any) -> NoReturn:
        raise NotImplementedError("StepModel can't stream: use Runner.run")


@dataclass
class ListSession(agents.SessionABC):
    call: limpet.CurrentCall
    session_id: str
    items: limpet.StoredList[Any]

    async def get_items(self, limit: int | None = None) -> list[Any]:
        return await self.call.run(lambda: self.items.last(len(self.items) if limit is None else limit))

    async def add_items(self, items: list[Any]) -> None:
        await self.call.run(self.items.extend, items)

    async def pop_item(self) -> Any:
        return await self.call.run(lambda: self.items.pop() if len(self.items) else None)

    async def clear_session(self) -> None:
        await self.call.run(self.items.clear)


async def pay(dollars: int) -> None:
    print(f"paying ${dollars}, with the reference {limpet.step_id()}")  # call your payment service here


@agents.function_tool
async def refund(ctx: agents.tool_context.ToolContext[limpet.CurrentCall], dollars: Dollars) -> str:
    """Refunds an amount to the customer."""
    try:
        await ctx.context.step(f"refund:{ctx.tool_call_id}", pay, dollars, at_most_once=True)
    except Exception:  # the bank has failed, or the worker has died during the step
        logging.exception("ask the bank about the refund %s", ctx.tool_call_id)
        return "The outcome is unknown. Don't repeat the refund."
    return f"Refunded ${dollars}."


app = limpet.App()
model = agents.OpenAIProvider().get_model("gpt-4o")
agent = agents.Agent[limpet.CurrentCall](name="support", tools=[refund])


@app.stateful()
class Support(limpet.Stored[dict[str, str]]):
    items = limpet.StoredList(dict[str, Any])

    @limpet.method(timeout="10m")
    async def say(self, text: Annotated[str, Field(min_length=1, max_length=10_000)]) -> str:
        call = limpet.current_call()
        session = ListSession(call, self.key, self.items)
        config = agents.RunConfig(model=StepModel(call, model), session_settings=agents.SessionSettings(limit=100))
        try:
            result = await agents.Runner.run(agent, text, context=call, session=session, run_config=config)
        except Exception:  # a failed call would drop the turn from the list, although it may have paid
            logging.exception("the agent has failed")
            return "Sorry, I couldn't finish my answer."
        return str(result.final_output)


if __name__ == "__main__":
    app.worker("support").start()
