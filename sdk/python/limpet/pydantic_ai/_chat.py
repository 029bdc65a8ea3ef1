"""`Chat`, the worker's side of the protocol that the page's transport for `useChat` speaks."""

import asyncio
import functools
import json
import traceback
from collections import deque
from collections.abc import AsyncIterator, Mapping
from typing import Any, ClassVar, TypeVar

from pydantic_ai import AgentRunResultEvent, DeferredToolRequests, DeferredToolResults, ToolDenied
from pydantic_ai.agent import AbstractAgent
from pydantic_ai.exceptions import ToolFailed
from pydantic_ai.messages import AgentStreamEvent, FunctionToolCallEvent, FunctionToolResultEvent, ToolReturn
from pydantic_ai.ui import NativeEvent

from limpet._base import _log
from limpet._declare import method
from limpet._errors import AppError
from limpet._stored import Stored
from limpet.pydantic_ai._chat_request import ChatRequest, Id, MessagesRequest, parse_request
from limpet.pydantic_ai._history import History
from limpet.pydantic_ai._json import Json, for_page
from limpet.pydantic_ai._page import Answer, AnswerWriter, answer_of, question_of, show_turn
from limpet.pydantic_ai._run import RunControl
from limpet.pydantic_ai._turn import UNKNOWN, Turn, approval_id, find_last_results
from limpet.pydantic_ai._turn_run import TurnRun, describe_failure, refuse_results

S = TypeVar("S")

_PAGE_TURNS = 50
_PAGE_BYTES = 1 << 20
_REMEMBERED_STOPS = 100


class Chat(Stored[S]):
    """A stored class that serves a page with `useChat`: `class Conversation(Chat[Memory])`, with `agent = agent`."""

    agent: ClassVar[AbstractAgent[Any, Any]]
    history = History()

    @property
    def run_options(self) -> Mapping[str, Any]:
        """The keyword arguments of each run of the agent, such as `{"deps": self}`."""
        return {}

    @method(timeout="1h")
    async def chat(self, request: Any) -> dict[str, str | None]:
        """Answers a message, or continues the last turn with approvals and tool outputs. It streams the answer.

        The call completes even if the model or a tool fails, so that the turn keeps its payments. The result and the
        turn then have the member "error".
        """
        return await self.history._in_call(lambda: self._chat(parse_request(request)))

    @method(shared=True)
    async def messages(self, request: MessagesRequest | None = None) -> dict[str, Any]:
        """Returns up to 50 turns before the position `before`, or else the latest turns, the oldest first."""
        turns: list[Json] = []
        size = 0
        async for position, turn, is_last in self.history._read_backwards(request.before if request else None):
            shown = show_turn(turn, is_last=is_last)
            size += len(json.dumps(shown))
            if turns and size > _PAGE_BYTES:
                break
            turns.append({"position": position, "call": turn.call, "messages": shown, **_error_of(turn)})
            if len(turns) == _PAGE_TURNS:
                break
        return {"turns": turns[::-1], "cursor": self.cursor}

    @method(shared=True)
    async def stop(self, run_id: Id) -> None:
        """Stops the answer of a call of `chat`, which may not have begun yet. A running tool finishes first."""
        self._stops.stop(run_id)

    @functools.cached_property
    def _stops(self) -> "_Stops":  # not in __init__, which a subclass may override
        return _Stops()

    async def _chat(self, request: ChatRequest) -> dict[str, str | None]:
        if not hasattr(self, "agent"):
            raise TypeError(f"{type(self).__name__} has no agent: write agent = Agent(...) in the class's body")
        await self.history._open()
        if request.message and (own := await self._find_own_turn(request.message.id)):
            return await self._repeat_turn(*own)
        run, answer = await (self._begin_turn(request) if request.message else self._continue_turn(request))
        await self._stream_turn(run.position, [question_of(run.turn), answer.message])

        writer = AnswerWriter(answer, self.run_id, self.stream)
        error = await self._stream_answer(run, answer, writer)
        run.turn.error = describe_failure(error) if error else None
        loss = await run.store()
        if error := error or loss:
            _log.error(
                f"the answer of {type(self).__name__} {self.key!r} has failed in the call {self.run_id}, and its turn "
                f"is stored as far as it got:\n{''.join(traceback.format_exception(error)).rstrip()}"
            )
        self.publish({"type": "turn", "position": run.position})
        return await self._finish(run.turn, writer.finish_chunk)

    async def _find_own_turn(self, message_id: str) -> tuple[int, Turn] | None:
        """Returns the turn that a later call has stored for this call, which an operator or its caller has retried.

        A caller's retry has another run ID, but the ID of the answer stays the same.
        """
        if self._limpet_task.has_steps:
            async for position, turn, _ in self.history._read_backwards(first_read=1):
                if (turn.question_id, turn.answer_id) == (message_id, self.history._new_turn(position).answer_id):
                    return position, turn
                if len(self.history) - position >= self.history._recent:
                    break
        return None

    async def _repeat_turn(self, position: int, turn: Turn) -> dict[str, str | None]:
        await self._stream_turn(position, show_turn(turn, is_last=position == len(self.history) - 1))
        await self.stream({"type": "start", "messageId": turn.answer_id})
        return await self._finish(turn, {"type": "finish"})

    async def _stream_turn(self, position: int, messages: list[Json]) -> None:
        shown = [message for message in messages if message["parts"]]
        await self.stream({"type": "turn", "position": position, "messages": for_page(shown)})

    async def _finish(self, turn: Turn, finish_chunk: Json) -> dict[str, str | None]:
        await self.stream({"type": "error", "errorText": turn.error} if turn.error else finish_chunk)
        return {"last": await self._find_last_id(), **_error_of(turn)}

    async def _begin_turn(self, request: ChatRequest) -> tuple[TurnRun, Answer]:
        assert request.message
        if request.replace:
            await self._cut(request.message.id, request.last)
        run = await TurnRun.prepare(self.history, self.agent, request.message.to_prompt(), dict(self.run_options))
        run.turn.question_id = request.message.id
        run.turn.question = request.message.model_dump(by_alias=True, exclude_none=True)
        run.notes_new_turn = True
        return run, Answer({"id": run.turn.answer_id, "role": "assistant", "parts": []})

    async def _cut(self, message_id: str, last: str | None) -> None:
        """Removes the turn that has begun with a message, and all later turns."""
        begun: set[str] = set()
        async for position, turn, _ in self.history._read_backwards():
            begun.update(_describe_begun_tools(turn))
            if turn.question_id != message_id:
                continue
            if last is not None and last != (newest := await self._find_last_id()):
                raise AppError(
                    "stale", f"the page's last message is {last!r}, but the newest is {newest!r}: reload the page"
                )
            if begun:
                raise AppError(
                    "cannot_undo",
                    f"the answer can't be replaced, because {max(begun)} has already begun, "
                    "and must not run again: send a new message instead",
                )
            self.history.truncate(position)
            return

    async def _continue_turn(self, request: ChatRequest) -> tuple[TurnRun, Answer]:
        last = await self.history.last(1)
        results = _match_results(request, last[0] if last else None)
        options = {**self.run_options, "deferred_tool_results": results}
        run = await TurnRun.prepare(self.history, self.agent, None, options)
        answer = Answer(answer_of(last[0]))
        decisions = {approval.id: approval.model_dump(exclude_none=True) for approval in request.approvals}
        for call_id in run.results.approvals:
            if part := answer.find_tool(call_id):
                part |= {"state": "approval-responded", "approval": decisions[approval_id(last[0].call, call_id)]}
        for output in request.outputs:
            if output.error_text is None:
                answer.apply(
                    {"type": "tool-output-available", "toolCallId": output.tool_call_id, "output": output.output}
                )
            else:
                answer.apply(
                    {"type": "tool-output-error", "toolCallId": output.tool_call_id, "errorText": output.error_text}
                )
        return run, answer

    async def _stream_answer(self, run: TurnRun, answer: Answer, writer: AnswerWriter) -> Exception | None:
        """Runs the agent and streams its chunks. It returns the error that has ended the answer, unless by a stop."""
        # The agent pushes its events, but the library's translator pulls them.
        queue = asyncio.Queue[NativeEvent | Exception | None]()

        async def events() -> AsyncIterator[NativeEvent]:
            while item := await queue.get():
                if isinstance(item, Exception):
                    raise item
                yield item

        unreported: set[str] = set()  # the IDs of the tool calls whose results the page lacks

        async def on_event(event: AgentStreamEvent) -> None:
            if isinstance(event, FunctionToolCallEvent):
                unreported.add(event.tool_call_id)
            elif isinstance(event, FunctionToolResultEvent):
                unreported.discard(event.tool_call_id)
            queue.put_nowait(event)

        error: Exception | None = None
        writing = asyncio.create_task(writer.write(events()))
        try:
            try:
                result = await run.execute(self._stops.begin(self.run_id), on_event, can_wait=True)
                queue.put_nowait(AgentRunResultEvent(result))
            except Exception as failure:
                if run.is_attempt_over:
                    raise
                # If a tool fails, a parallel payment finishes without an event. The page must not show it as failed.
                for part in find_last_results(run.turn.messages):
                    if part.tool_call_id in unreported and (part.outcome != "interrupted" or part.content == UNKNOWN):
                        queue.put_nowait(FunctionToolResultEvent(part))
                queue.put_nowait(error := failure)
            queue.put_nowait(None)
            run.turn.answer = answer.message
            try:
                await writing
            except Exception as failure:
                if failure is not error:  # such as a custom event without a JSON form
                    error, run.turn.answer = error or failure, None  # the page lacks the rest of the answer
        finally:
            writing.cancel()
        await writer.close(is_waiting=run.turn.waiting_json is not None)
        return error if error and describe_failure(error) else None

    async def _find_last_id(self) -> str | None:
        async for _, turn, _ in self.history._read_backwards(first_read=1):
            if shown := show_turn(turn, is_last=True):
                return str(shown[-1]["id"])
        return None


class _Stops:
    """Passes the requests to stop from the shared method to the running call of `chat`."""

    def __init__(self) -> None:
        self._run_ids = deque[str](maxlen=_REMEMBERED_STOPS)
        self._latest_id, self._latest_control = "", RunControl()

    def stop(self, run_id: str) -> None:
        if run_id not in self._run_ids:
            self._run_ids.append(run_id)
        if run_id == self._latest_id:
            self._latest_control.stop()

    def begin(self, run_id: str) -> RunControl:
        self._latest_id, self._latest_control = run_id, RunControl()
        if run_id in self._run_ids:
            self._latest_control.stop()
        return self._latest_control


def _error_of(turn: Turn) -> dict[str, str]:
    return {"error": turn.error} if turn.error else {}


def _describe_begun_tools(turn: Turn) -> list[str]:
    """Describes a turn's at-most-once tools for the page, without the names of private tools and sub-agents' tools."""
    shown = {part["type"] for part in answer_of(turn)["parts"]} if turn.at_most_once_tools else set()
    return [f"the tool {name}" if f"tool-{name}" in shown else "a tool" for name in turn.at_most_once_tools]


def _match_results(request: ChatRequest, turn: Turn | None) -> DeferredToolResults:
    """Returns the request's results, or raises `not_waiting` unless they answer each waiting call exactly once."""
    waiting = turn.waiting if turn else DeferredToolRequests()
    pairs = zip(turn.waiting_for_model.approvals if turn else [], waiting.approvals, strict=True)
    call_ids = {approval_id(turn.call, own.tool_call_id): call.tool_call_id for own, call in pairs if turn}
    for kind, given, expected in (
        ("approvals", [approval.id for approval in request.approvals], list(call_ids)),
        ("outputs", [output.tool_call_id for output in request.outputs], [call.tool_call_id for call in waiting.calls]),
    ):
        if sorted(given) != sorted(expected):
            raise refuse_results(kind, given, expected)
    return waiting.build_results(
        approvals={
            call_ids[approval.id]: approval.approved or (ToolDenied(approval.reason) if approval.reason else False)
            for approval in request.approvals
        },
        calls={
            output.tool_call_id: ToolReturn(output.output)
            if output.error_text is None
            else ToolFailed(output.error_text)
            for output in request.outputs
        },
    )
