"""An agent with a scripted model and a few tools, for the tests of History and Chat."""

import asyncio
import functools
import itertools
import json
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from dataclasses import dataclass, field
from typing import Any, ParamSpec

from limpet.pydantic_ai import Durability
from pydantic_ai import Agent, CallDeferred
from pydantic_ai.messages import ModelMessage, ModelResponse
from pydantic_ai.models.function import AgentInfo, DeltaToolCall, FunctionModel

P = ParamSpec("P")


def in_loop(test: Callable[P, Coroutine[Any, Any, None]]) -> Callable[P, None]:
    @functools.wraps(test)
    def run(*args: P.args, **kwargs: P.kwargs) -> None:
        asyncio.run(asyncio.wait_for(test(*args, **kwargs), 30))

    return run


@dataclass
class Use:
    """A tool call. Without an ID, it gets a new one in each answer, as from a real model."""

    tool: str
    arguments: dict[str, Any] = field(default_factory=dict)
    id: str = ""


class Gate:
    """Holds a model or a tool until the test opens it."""

    def __init__(self) -> None:
        self.reached, self.opened = asyncio.Event(), asyncio.Event()

    async def wait(self) -> None:
        self.reached.set()
        await self.opened.wait()


class Shop:
    """Has the agent, and records what its model and its tools have done."""

    def __init__(self, capabilities: Sequence[Any] = (), **options: Any) -> None:
        self.answers: list[list[Any]] = [["Hello ", "there"]]
        self.requests: list[list[ModelMessage]] = []
        self.paid: list[int] = []
        self.next_answer: Callable[[], list[Any]] | None = None  # replaces the script
        self.gate = Gate()
        self._ids = itertools.count()
        self.agent: Agent[Any, Any] = Agent(
            FunctionModel(stream_function=self._answer),
            name="shop",
            capabilities=[*capabilities, Durability()],
            **options,
        )

        @self.agent.tool_plain(metadata={"limpet": {"at_most_once": True}})
        async def pay(dollars: int) -> str:
            self.paid.append(dollars)
            return f"paid {dollars}"

        @self.agent.tool_plain(requires_approval=True, metadata={"limpet": {"at_most_once": True}})
        async def refund(dollars: int) -> str:
            self.paid.append(-dollars)
            return f"refunded {dollars}"

        @self.agent.tool_plain
        async def look() -> dict[str, int]:
            return {"stock": 3}

        @self.agent.tool_plain
        async def slow() -> str:
            await self.gate.wait()
            return "finished"

        @self.agent.tool_plain
        async def broken() -> str:
            raise ValueError("the password is swordfish")

        @self.agent.tool_plain
        async def locate() -> str:
            raise CallDeferred

    def script(self, *answers: list[Any]) -> None:
        """Sets the answers that follow each prompt. An item is a token, a `Use`, a `Gate` or an error."""
        self.answers = list(answers)

    async def _answer(self, messages: list[ModelMessage], info: AgentInfo) -> AsyncIterator[Any]:
        self.requests.append(list(messages))
        since_prompt = itertools.takewhile(
            lambda message: all(part.part_kind != "user-prompt" for part in message.parts), reversed(messages)
        )
        number = sum(isinstance(message, ModelResponse) for message in since_prompt)
        answer = self.next_answer() if self.next_answer else self.answers[min(number, len(self.answers) - 1)]
        for index, item in enumerate(answer):
            if isinstance(item, Exception):
                raise item
            if isinstance(item, Gate):
                await item.wait()
            elif isinstance(item, Use):
                call_id = item.id or f"call{next(self._ids)}"
                yield {index: DeltaToolCall(item.tool, json.dumps(item.arguments), tool_call_id=call_id)}
            else:
                yield item

    def seen(self) -> list[str]:
        return describe(self.requests[-1])


def describe(messages: list[ModelMessage]) -> list[str]:
    """Returns a line for each part."""
    lines = []
    for part in (part for message in messages for part in message.parts):
        if part.part_kind == "tool-call":
            lines.append(f"call: {part.tool_name}")
        elif part.part_kind == "tool-return":
            lines.append(f"{part.outcome}: {part.content}" if part.outcome == "success" else part.outcome)
        elif part.part_kind in ("system-prompt", "user-prompt", "text"):
            lines.append(f"{part.part_kind.removesuffix('-prompt')}: {getattr(part, 'content', '')}")
    return lines
