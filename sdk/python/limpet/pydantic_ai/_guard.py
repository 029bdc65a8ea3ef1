"""`TurnGuard`, which watches a run of a `History`: it keeps the turn storable, and its payments in the key's note."""

import dataclasses
import json
from collections.abc import Sequence
from typing import Any

from pydantic_ai import ApprovalRequired, CallDeferred, CallToolsNode, RunContext, ToolDefinition
from pydantic_ai.capabilities import AbstractCapability, CapabilityOrdering
from pydantic_ai.exceptions import ModelRetry, ToolFailed, ToolFailedError, ToolRetryError
from pydantic_ai.messages import (
    ModelMessage,
    ModelMessagesTypeAdapter,
    ModelRequest,
    ModelResponse,
    ToolCallPart,
    ToolReturn,
    ToolReturnPart,
    UserPromptPart,
)
from pydantic_ai.models import ModelRequestContext

from limpet._errors import StateError
from limpet._instances._steps import before_at_most_once
from limpet.pydantic_ai._json import Json
from limpet.pydantic_ai._note import NotedTool, NotedTurn, NoteWriter
from limpet.pydantic_ai._operations import read_options
from limpet.pydantic_ai._run import RunControl
from limpet.pydantic_ai._turn import NOT_RUN, RESULT_TOO_LARGE, UNKNOWN, answer_too_large, measure

_RESULT_UNSTORABLE = "The tool has run, but its result can't be stored. Do not repeat this call."


@dataclasses.dataclass(eq=False)
class TurnGuard(AbstractCapability[Any]):
    control: RunControl
    room: int  # the bytes that the turn can still take
    note: NoteWriter
    entry: NotedTurn | None  # None if the run's tools aren't noted
    continues_stored_turn: bool  # false also if this call has asked the turn's question
    _result_bytes: int = 0  # of the results that are in no request yet
    _counted: ModelResponse | None = None

    def get_ordering(self) -> CapabilityOrdering:
        return CapabilityOrdering(position="outermost")

    def has_room_for(self, answer: ModelResponse) -> bool:
        """Reports whether an answer is counted, or still fits. Tool calls that wait are stored up to three times."""
        try:
            return answer is self._counted or measure([answer]) + 2 * _measure_calls(answer) <= self.room
        except StateError:
            return False

    async def before_model_request(
        self, ctx: RunContext[Any], request_context: ModelRequestContext
    ) -> ModelRequestContext:
        await self.note.flush()
        # Each request repeats the instructions. A history processor may have changed its results and its prompt.
        instructions = getattr(ctx.messages[-1], "instructions", None) if ctx.messages else None
        self.room -= self._result_bytes + len(json.dumps(instructions, ensure_ascii=False).encode(errors="replace"))
        self._result_bytes = 0
        return request_context

    async def before_node_run(self, ctx: RunContext[Any], *, node: Any) -> Any:
        """Ends the run before the tools of an answer that doesn't fit."""
        if isinstance(node, CallToolsNode) and (answer := node.model_response).run_id == ctx.run_id:
            size = measure([answer])
            if size + 2 * _measure_calls(answer) > self.room:
                raise answer_too_large()
            self.room, self._counted = self.room - size, answer
        return node

    async def wrap_tool_execute(
        self, ctx: RunContext[Any], *, call: ToolCallPart, tool_def: ToolDefinition, args: Any, handler: Any
    ) -> Any:
        options = read_options(tool_def)
        is_once = bool((options or {}).get("at_most_once"))
        begun_before = self.control.begun.count(call.tool_name)
        if self.entry and (is_once or ctx.tool_call_approved):
            if not (tool := self._find_tool(ctx, call)).has_begun:  # otherwise, an earlier attempt has noted it
                tool.has_begun, tool.is_once, tool.content = True, True, UNKNOWN
            await self.note.write()

        is_running, has_noted_step = True, False

        async def note_step() -> None:
            nonlocal has_noted_step
            if self.entry and is_running:  # a task that the tool has started can outlive it
                has_noted_step, tool = True, self._find_tool(ctx, call)
                tool.has_begun, tool.is_once, tool.outcome, tool.content = True, True, "failed", UNKNOWN
                await self.note.write()

        def note(outcome: Any, content: Any, *, has_begun: bool = True) -> None:
            has_once_step = self.control.begun.count(call.tool_name) > begun_before
            # For a tool without a step, `begun` also counts the steps of parallel tools.
            has_paid = has_noted_step or (has_once_step and options is not False)
            if self.entry and (is_once or ctx.tool_call_approved or has_paid):
                tool = self._find_tool(ctx, call)
                tool.has_begun, tool.is_once = has_begun or has_once_step or ctx.tool_call_approved, has_once_step
                tool.outcome, tool.content = outcome, content
                self.note.write_soon()

        token = before_at_most_once.set((*before_at_most_once.get(), note_step))
        try:
            result = await handler(args)
            content = self._accept_result(call, result)
        except (ApprovalRequired, CallDeferred) as deferral:
            is_asking = isinstance(deferral, ApprovalRequired)
            note("failed", NOT_RUN if is_asking else UNKNOWN, has_begun=not is_asking)
            raise
        except (ToolFailed, ModelRetry, ToolFailedError, ToolRetryError) as failure:
            note("failed", str(failure).encode(errors="replace").decode())
            raise
        except Exception:
            note("failed", UNKNOWN)
            raise
        finally:
            is_running = False
            before_at_most_once.reset(token)
        note("success", content)
        return result

    def _accept_result(self, call: ToolCallPart, result: Any) -> Any:
        """Returns the JSON form of a result. If the turn can't have it, the tool fails, and the run ends after it."""
        returned = result if isinstance(result, ToolReturn) else ToolReturn(result)
        part = ToolReturnPart(call.tool_name, returned.return_value, call.tool_call_id, metadata=returned.metadata)
        request = ModelRequest([part, *([UserPromptPart(returned.content)] if returned.content else [])])
        try:
            size = measure([request])
        except StateError as error:
            self.control.fail(StateError(f"the result of the tool {call.tool_name!r} can't be stored: {error}"))
            raise ToolFailed(_RESULT_UNSTORABLE) from None
        if self._result_bytes + size > self.room:
            self.control.fail(answer_too_large())
            raise ToolFailed(RESULT_TOO_LARGE)
        self._result_bytes += size
        return dump_parts([request])[0]["content"] if self.entry else None

    def _find_tool(self, ctx: RunContext[Any], call: ToolCallPart) -> NotedTool:
        """Returns the tool call's place in the note, and adds it if necessary."""
        assert self.entry
        self.entry = self.note.adopt(self.entry)
        is_stored = self._counted is None and self.continues_stored_turn
        place = "" if is_stored else f"{(ctx.run_id or '')[-8:]} {ctx.run_step}"
        for tool in self.entry.tools:
            if (tool.place, tool.id) == (place, call.tool_call_id):
                return tool
        dumped = dump_parts([ModelResponse([call])])[0]
        known: Json = {name: dumped.get(name) for name in ("args", "ui_visibility")}
        tool = NotedTool(
            name=call.tool_name, id=call.tool_call_id, place=place, outcome="failed", content=NOT_RUN, **known
        )
        self.entry.tools.append(tool)
        return tool


def dump_parts(messages: Sequence[ModelMessage]) -> list[Json]:
    return [part for one in json.loads(ModelMessagesTypeAdapter.dump_json(list(messages))) for part in one["parts"]]


def _measure_calls(answer: ModelResponse) -> int:
    return measure([ModelResponse(answer.tool_calls)]) if answer.tool_calls else 0
