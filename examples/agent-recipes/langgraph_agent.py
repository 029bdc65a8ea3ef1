import logging
from dataclasses import dataclass
from typing import Annotated, Any

import limpet
from langchain.agents import create_agent
from langchain.agents.middleware import AgentMiddleware, ModelCallLimitMiddleware, ModelResponse
from langchain.messages import AIMessage, AnyMessage, HumanMessage, ToolMessage
from pydantic import Field, TypeAdapter

MESSAGES = TypeAdapter(list[AnyMessage])
AT_MOST_ONCE = {"refund"}


@dataclass
class Context:
    call: limpet.CurrentCall


class Steps(AgentMiddleware[Any, Context]):
    async def awrap_model_call(self, request: Any, handler: Any) -> ModelResponse:
        async def ask() -> Any:
            try:
                messages = (await handler(request)).result
            except Exception:  # a failed call would drop the turn from the list, although it may have paid
                logging.exception("the model has failed")
                messages = [AIMessage("Sorry, I couldn't finish my answer.")]
            return MESSAGES.dump_python(messages, mode="json")

        return ModelResponse([*MESSAGES.validate_python(await request.runtime.context.call.step("model", ask))])

    async def awrap_tool_call(self, request: Any, handler: Any) -> ToolMessage:
        call: limpet.CurrentCall = request.runtime.context.call
        name, call_id = request.tool_call["name"], request.tool_call["id"]

        def report_failure() -> ToolMessage:
            logging.exception("the outcome of the step %s:%s is unknown", name, call_id)
            return ToolMessage("The outcome is unknown. Don't repeat the call.", tool_call_id=call_id, status="error")

        async def run() -> Any:
            try:
                message = await handler(request)
            except Exception:  # stored as a value, so that each attempt gets the same message
                message = report_failure()
            return message.model_dump(mode="json")

        try:
            return ToolMessage(**await call.step(f"{name}:{call_id}", run, at_most_once=name in AT_MOST_ONCE))
        except limpet.StepInterrupted:  # for example, the worker has died during the payment
            return report_failure()


async def pay(dollars: int) -> None:
    print(f"paying ${dollars}, with the reference {limpet.step_id()}")  # call your payment service here


async def refund(dollars: Annotated[int, Field(strict=True, gt=0, le=1000)]) -> str:
    """Refunds an amount to the customer."""
    await pay(dollars)
    return f"Refunded ${dollars}."


app = limpet.App()
middleware: list[Any] = [Steps(), ModelCallLimitMiddleware(run_limit=10)]
agent = create_agent("openai:gpt-4o", [refund], middleware=middleware, context_schema=Context)


@app.stateful()
class Support(limpet.Stored[dict[str, str]]):
    turns = limpet.StoredList(list[Any])

    @limpet.method(timeout="10m")
    async def say(self, text: Annotated[str, Field(min_length=1, max_length=10_000)]) -> str:
        context = Context(limpet.current_call())
        recent = MESSAGES.validate_python([message for turn in await self.turns.last(20) for message in turn])
        result = await agent.ainvoke({"messages": [*recent, HumanMessage(text)]}, context=context)
        self.turns.append(MESSAGES.dump_python(result["messages"][len(recent) :], mode="json"))
        return str(result["messages"][-1].text)


if __name__ == "__main__":
    app.worker("support").start()
