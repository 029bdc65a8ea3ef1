import asyncio
import logging
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from typing import Annotated, Any

import aiohttp
import anyio
import limpet
import pydantic_ai as ai
from pydantic import BaseModel, Field, NonNegativeInt, PositiveInt, StrictBool, TypeAdapter
from pydantic_ai.models.wrapper import WrapperModel

BANK_URL = os.environ.get("BANK_URL", "http://127.0.0.1:8200")
RECENT = 20  # the number of entries that the model gets, and that the page loads at a time
MAX_TEXT = 10_000  # characters in a message, so that a turn fits into its events, and RECENT turns into a result
Reminder = Annotated[str, Field(max_length=MAX_TEXT)]


class StepModel(WrapperModel):
    """Makes each request of `agent.run` a step. `read` consumes the model's stream, and returns the response."""

    codec = TypeAdapter(ai.ModelResponse)

    def __init__(self, model: ai.models.Model, read: Callable[..., Any]) -> None:
        super().__init__(model)
        self.read = read

    async def request(self, *request: Any) -> ai.ModelResponse:
        async def ask() -> Any:
            return self.codec.dump_python(await self.read(self.wrapped.request_stream(*request)), mode="json")

        return self.codec.validate_python(await limpet.step("model", ask))


async def set_reminder(ctx: ai.RunContext[Any], seconds: PositiveInt, text: Reminder) -> str:
    delay = timedelta(seconds=seconds)
    due = await limpet.step(f"reminder:{ctx.tool_call_id}", lambda: datetime.now(UTC) + delay, returns=datetime)
    ctx.deps.timer(str(ctx.tool_call_id), at=due).remind(text)  # outside the step, so each attempt sets it
    return "The reminder is set."


async def refund(ctx: ai.RunContext[Any], dollars: PositiveInt) -> str:
    outcome = "was declined"
    if await ctx.deps.turn.approve(f"approval:{ctx.tool_call_id}", f"Refund ${dollars}?"):
        try:
            outcome = await ctx.deps.turn.call.step(f"pay:{ctx.tool_call_id}", pay, dollars, at_most_once=True)
        except limpet.StepInterrupted as error:
            logging.exception("ask the bank about %s", error.step_id)
            outcome = f"may have been paid. Don't repeat it, but ask the bank about {error.step_id}"
    return f"The refund of ${dollars} {outcome}."


async def pay(dollars: int) -> str:
    payment = {"dollars": dollars, "reference": limpet.step_id()}
    try:
        async with aiohttp.request("POST", BANK_URL, json=payment, raise_for_status=True):
            return f"was paid with the reference {limpet.step_id()}"
    except (aiohttp.ClientError, TimeoutError):
        logging.exception("ask the bank about %s", limpet.step_id())
        return f"wasn't confirmed. Don't repeat it, but ask the bank about {limpet.step_id()}"


class Choice(BaseModel):
    id: str
    approved: StrictBool


class Turn:
    """The waits of one attempt of `say`. Stop ends only these waits, so it never abandons a payment."""

    def __init__(self, chat: "Conversation") -> None:
        self.call, self.run_id, self.stream = limpet.current_call(), chat.run_id, chat.stream
        self.stopped = asyncio.Future[None]()
        self.questions: dict[str, tuple[asyncio.Future[bool], asyncio.Task[Choice]]] = {}  # the click, and its step

    @contextmanager
    def until_stopped(self) -> Iterator[None]:
        with anyio.CancelScope() as scope:
            self.stopped.add_done_callback(lambda _: scope.cancel())
            yield

    async def read(self, request: Any) -> ai.ModelResponse:
        text = ""
        with self.until_stopped():
            async with request as response:
                async for event in response:
                    match event:
                        case ai.PartStartEvent(part=ai.TextPart(new)) | ai.PartDeltaEvent(delta=ai.TextPartDelta(new)):
                            text += new
                            await self.stream(new)
            return response.get()
        return ai.ModelResponse([ai.TextPart(f"{text} [stopped]")])

    async def approve(self, name: str, text: str) -> bool:
        async def ask() -> Choice:
            id, click = limpet.step_id(), asyncio.Future[bool]()
            self.questions[id] = click, decision
            await self.stream({"id": id, "text": text})
            with self.until_stopped():
                return Choice(id=id, approved=await click)
            return Choice(id=id, approved=False)

        decision = asyncio.create_task(self.call.step(name, ask))
        choice = await decision
        await self.stream({"id": choice.id, "text": text, "approved": choice.approved})
        return choice.approved


class Entry(BaseModel):
    """A reminder or a whole turn, so the model never gets a tool's result without its call."""

    messages: list[Any] = []  # of the agent library, as JSON
    reminder: str | None = None

    def lines(self) -> list[dict[str, str]]:
        if self.reminder is not None:
            return [{"role": "reminder", "text": self.reminder}]
        parts = [part for message in self.messages for part in message["parts"]]
        results = [part for part in parts if part["part_kind"] == "tool-return"]
        lines = [("user", p["content"]) for p in parts if p["part_kind"] == "user-prompt"]
        lines += [("bank", p["content"]) for p in results if p["tool_name"] == "refund"]
        lines += [("assistant", "".join(p["content"] for p in parts if p["part_kind"] == "text"))]
        return [{"role": role, "text": text} for role, text in lines]


app = limpet.App()
model = ai.models.infer_model("openai-chat:gpt-4o")
agent = ai.Agent(tools=[set_reminder, refund])


@app.stateful()
class Conversation(limpet.Stored[dict[str, Any]]):
    history = limpet.StoredList(Entry)
    turn: Turn | None = None

    @limpet.method(timeout="1h")
    async def say(self, text: str) -> None:
        if len(text) > MAX_TEXT:
            raise limpet.AppError("too_long", f"A message can have {MAX_TEXT} characters.")
        self.turn = Turn(self)
        await self.stream({"question": text})
        recent = [message for entry in await self.history.last(RECENT) for message in entry.messages]
        history = ai.ModelMessagesTypeAdapter.validate_python(recent)
        run = await agent.run(text, message_history=history, model=StepModel(model, self.turn.read), deps=self)
        self._add(Entry(messages=ai.ModelMessagesTypeAdapter.dump_python(run.new_messages(), mode="json")))

    @limpet.method(shared=True)
    async def decide(self, choice: Choice) -> Choice:
        """Returns the decision when its step has stored it. The first click counts."""
        if not self.turn or choice.id not in self.turn.questions:
            raise limpet.AppError("not_open", "This question isn't open. If it appears again, answer it again.")
        click, decision = self.turn.questions[choice.id]
        if not click.done():
            click.set_result(choice.approved)
        return await asyncio.shield(decision)

    @limpet.method(shared=True)
    async def stop(self, run_id: str) -> None:
        if self.turn and run_id == self.turn.run_id and not self.turn.stopped.done():
            self.turn.stopped.set_result(None)

    @limpet.method(shared=True)
    async def show(self, before: NonNegativeInt | None = None) -> dict[str, object]:
        """Returns the latest lines. For older lines, pass the result's `start` as `before`."""
        end = len(self.history) if before is None else before
        start = max(0, end - RECENT)
        lines = [line for entry in await self.history.read(start, end - start) for line in entry.lines()]
        return {"lines": lines, "start": start, "cursor": self.cursor}

    async def remind(self, text: Reminder) -> None:
        self._add(Entry(reminder=text))

    def _add(self, entry: Entry) -> None:
        self.history.append(entry)
        for line in entry.lines():
            self.publish(line)


if __name__ == "__main__":
    app.worker("conversations").start()
