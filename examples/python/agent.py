"""An agent that plans a refund, and pays it when a person has approved the plan.

"agent.py worker NAME" starts a worker, and "agent.py" asks the agent.
"""

import asyncio
import sys
from datetime import timedelta

from hatchet_sdk import Context, DurableContext, Hatchet
from pydantic import BaseModel

LONG = timedelta(minutes=10)
PROMPT = ": approve? [y/n] "


class Question(BaseModel):
    question: str


class Model:
    """A fake language model. Like a real one, it loads slowly and remembers what it has read."""

    def __init__(self, question: str) -> None:
        self.question = question

    def write(self, text: str) -> str:
        return f'You asked: "{self.question}" {text}'


hatchet = Hatchet()
models: dict[str, Model] = {}  # in the memory of this worker, by chat


async def load(chat: str, question: str) -> Model:
    """Return the model of a chat. If the chat was on another worker, load it again."""
    if chat not in models:
        await asyncio.sleep(2)
        models[chat] = Model(question)
    return models[chat]


@hatchet.task(name="find-order", input_validator=Question, retries=5, backoff_factor=2, backoff_max=timedelta(seconds=30))
async def find_order(input: Question, ctx: Context) -> dict[str, str]:
    if ctx.attempt_number == 1:
        raise ConnectionError("the shop does not answer")
    print("find-order: found a lamp", flush=True)
    return {"order": "a lamp for 40 euros"}


agent = hatchet.workflow(name="agent", input_validator=Question, sticky="SOFT")


@agent.task(execution_timeout=LONG)
async def plan(input: Question, ctx: Context) -> dict[str, str]:
    model = await load(ctx.workflow_run_id, input.question)
    found = await find_order.aio_run(input)
    for word in model.write(f"I would refund {found['order']}.").split():
        await ctx.aio_put_stream(word + " ")
        await asyncio.sleep(0.3)
    return {"plan": f"refund {found['order']}"}


@agent.durable_task(parents=[plan], execution_timeout=timedelta(hours=1))
async def refund(input: Question, ctx: DurableContext) -> dict[str, str]:
    chat = ctx.workflow_run_id
    await ctx.aio_put_stream("\n" + ctx.task_output(plan)["plan"] + PROMPT)
    decision = await ctx.aio_wait_for_event("plan:decided", scope=chat, lookback_window=LONG)
    model = await load(chat, input.question)
    del models[chat]
    return {"mail": model.write("We have refunded your order." if decision.payload["ok"] else "We can't refund your order.")}


async def main() -> None:
    run = await agent.aio_run(Question(question="Can I return my lamp?"), wait_for_result=False)
    async for text in hatchet.runs.aio_subscribe_to_stream(run.workflow_run_id):
        print(text, end="", flush=True)
        if text.endswith(PROMPT):
            break
    hatchet.events.push("plan:decided", {"ok": input() == "y"}, scope=run.workflow_run_id)
    print("mail:", (await run.aio_result())["refund"]["mail"])


if __name__ == "__main__":
    if sys.argv[1:2] == ["worker"]:
        hatchet.worker(sys.argv[2], workflows=[find_order, agent]).start()
    else:
        asyncio.run(main())
