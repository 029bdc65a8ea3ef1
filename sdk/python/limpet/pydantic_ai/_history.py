"""`History`, which stores an agent's messages in a list with one item for each turn."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Self, TypeVar

from pydantic_ai import AgentRunResult, DeferredToolRequests
from pydantic_ai.agent import AbstractAgent
from pydantic_ai.messages import (
    AgentStreamEvent,
    ModelMessage,
    ModelRequest,
    ModelResponse,
    PartDeltaEvent,
    PartStartEvent,
    TextPart,
    TextPartDelta,
    ToolReturnPart,
)
from pydantic_ai.result import StreamedRunResult

from limpet._instances._current_call import CurrentCall, current_call
from limpet._stored import Stored, state_in_method
from limpet._task import current_scope
from limpet.pydantic_ai._messages import find_new_messages
from limpet.pydantic_ai._run import RunControl, find_begun_tools
from limpet.pydantic_ai._turn import Turn, close_open_calls, find_open_calls, interrupt
from limpet.pydantic_ai._turn_list import TurnList
from limpet.pydantic_ai._turn_run import Prompt, TurnRun, describe_failure, describe_loss

T = TypeVar("T")


class History(TurnList):
    """A stored list of a conversation's turns: `history = History()`. The model gets the `recent` latest turns."""

    _call: CurrentCall | None = None  # of the method that has evaluated `self.history`

    def __get__(self, instance: object, owner: type[Any] | None = None) -> Self:
        bound, scope = super().__get__(instance, owner), current_scope()
        if isinstance(instance, Stored) and scope and scope.is_open_in(instance) and not scope.is_hook:
            bound._call = current_call()
        return bound

    async def run(self, agent: AbstractAgent[Any, T], prompt: Prompt = None, **options: Any) -> AgentRunResult[T]:
        """Runs the agent with the recent turns, streams the answer's text, and stores the turn.

        `options` go to `agent.run`. With `deferred_tool_results`, the run continues the last turn, or raises the
        `AppError` "not_waiting" unless they answer exactly the waiting tool calls. Any other run declines these calls.
        If the run fails, the turn is stored as far as it got, so a method that catches the error keeps a payment.
        An approval counts once, even if its call fails or is cancelled. A prompt or an answer that doesn't fit into
        the turn raises the `AppError` "too_large".
        """
        return await self._in_call(lambda: self._run(agent, prompt, options))

    async def _run(self, agent: AbstractAgent[Any, T], prompt: Prompt, options: dict[str, Any]) -> AgentRunResult[T]:
        instance = self._bound_instance()

        async def stream_text(event: AgentStreamEvent) -> None:
            match event:
                case (
                    PartStartEvent(part=TextPart(content=text))
                    | PartDeltaEvent(delta=TextPartDelta(content_delta=text))
                ):
                    await instance.stream(text)

        run = await TurnRun.prepare(self, agent, prompt, options)
        run.turn.answer = None  # a continued turn can have the page's copy of its answer, which this run outdates
        try:
            result = await run.execute(RunControl(), stream_text)
        except (Exception, asyncio.CancelledError):  # the method may go on after its own timeout
            if run.has_begun and not run.is_attempt_over:
                await run.store()
            raise
        if loss := await run.store():
            raise loss
        if isinstance(result.output, DeferredToolRequests):
            result.output = run.turn.lengthen_ids(result.output)
        return result

    async def messages(self) -> list[ModelMessage]:
        """Returns the messages of the recent turns for `message_history=`, with the first turn's system prompt."""
        return await self._in_call(self._load_messages)

    async def add(self, source: AgentRunResult[Any] | StreamedRunResult[Any, Any] | Sequence[ModelMessage], /) -> None:
        """Stores the new messages of a finished run, or a list of messages, such as a reminder without a prompt.

        Messages that begin with results for the last turn's open tool calls continue that turn. In a list, each
        further prompt begins another turn. A turn that can't be stored exactly is stored as far as possible, and then
        raises the same errors as in `run`.
        """
        await self._in_call(lambda: self._add(source))

    async def _add(self, source: object) -> None:
        state_in_method(self._bound_instance(), f"add to the list {self._name!r}")
        await self._open()
        output = None
        if isinstance(source, AgentRunResult):
            groups, output = [find_new_messages(source)], source.output
        elif isinstance(source, StreamedRunResult):
            if not source.is_complete:
                raise ValueError("the streamed run hasn't ended: await its get_output() before you add it")
            output = await source.get_output()
            groups = [source.new_messages() if source.cancelled else find_new_messages(source.result)]
        elif isinstance(source, list | tuple) and all(
            isinstance(item, ModelRequest | ModelResponse) for item in source
        ):
            groups = _split_into_turns(source)
        else:
            raise TypeError(
                f"add got {source!r:.100}: pass the result of a run, "
                "or a list of messages such as [ModelResponse([TextPart(text)])]"
            )

        position, turns = len(self), list[Turn]()
        first_loss: Exception | None = None
        for messages in filter(None, groups):
            last = [] if turns else await self.last(1)
            if last and _answers_open_calls(messages[0], last[0]):
                position, turn = position - 1, last[0]
                turn.call, turn.answer = self._bound_instance().run_id, None
            else:
                turn = self._new_turn(position + len(turns))
            turn.at_most_once_tools = sorted({*turn.at_most_once_tools, *_find_at_most_once_tools(messages)})
            if messages[-1].state == "interrupted":  # nobody may approve the tool calls of a stopped answer
                messages = messages + close_open_calls(turn.messages + messages, interrupt)
            if loss := describe_loss(turn.add_messages(messages) + turn.set_output(output)):
                turn.error, first_loss = describe_failure(loss), first_loss or loss
            turns.append(turn)
        if len(turns) != 1:
            await self._replace(position, len(self), turns)
        elif problem := await self._store(position, len(self), turns[0]):
            first_loss = first_loss or describe_loss([], problem)
        if first_loss:
            raise first_loss

    async def _in_call(self, work: Callable[[], Awaitable[T]]) -> T:
        """Runs work as a method of the instance, even in a queue whose jobs have the context of another call.

        A job belongs to the method that has evaluated `self.history`. If the job has done that itself, its origin is
        unknown, so it joins the running method.
        """
        instance, scope = self._bound_instance(), current_scope()
        context = instance._limpet_state.method_context
        if context is None or (scope and scope.is_open_in(instance)):
            return await work()
        return await (self._call or context.copy().run(current_call)).run(work)


def _split_into_turns(messages: Sequence[ModelMessage]) -> list[list[ModelMessage]]:
    turns: list[list[ModelMessage]] = [[]]
    for message in messages:
        kinds = {part.part_kind for part in message.parts}
        has_response = any(isinstance(earlier, ModelResponse) for earlier in turns[-1])
        if "user-prompt" in kinds and "tool-return" not in kinds and has_response:
            turns.append([])
        turns[-1].append(message)
    return turns


def _find_at_most_once_tools(messages: Sequence[ModelMessage]) -> set[str]:
    """Returns the tools that have begun an at-most-once step. Any tool of an unknown run may have done so."""
    tools: set[str] = set()
    for message in messages:
        if (begun := find_begun_tools(message.run_id)) is None:
            results = (part for part in message.parts if isinstance(part, ToolReturnPart))
            begun = [result.tool_name for result in results if result.outcome not in ("denied", "skipped")]
        tools.update(begun)
    return tools


def _answers_open_calls(message: ModelMessage, turn: Turn) -> bool:
    open_ids = {call.tool_call_id for call in find_open_calls(turn.messages)}
    return any(isinstance(part, ToolReturnPart) and part.tool_call_id in open_ids for part in message.parts)
