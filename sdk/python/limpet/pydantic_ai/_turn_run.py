"""`TurnRun`, one run of an agent that begins a turn of a `History` or continues the last turn."""

import asyncio
import dataclasses
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Sequence
from typing import Any

from pydantic_ai import (
    AgentRunResult,
    DeferredToolRequests,
    DeferredToolResults,
    RunContext,
    ToolDenied,
    capture_run_conversation,
)
from pydantic_ai.agent import AbstractAgent
from pydantic_ai.exceptions import ModelRetry, RunCancelled, RunTimedOut, ToolFailed, UserError
from pydantic_ai.messages import (
    AgentStreamEvent,
    ModelMessage,
    ModelRequest,
    ModelResponse,
    ToolCallPart,
    ToolReturn,
    ToolReturnPart,
    UserContent,
    UserPromptPart,
)

from limpet._errors import AppError, StateError
from limpet._state._lists import MAX_CALL_BYTES
from limpet._stored import state_in_method
from limpet.pydantic_ai._durability import Durability, StopOn
from limpet.pydantic_ai._guard import TurnGuard, dump_parts
from limpet.pydantic_ai._json import Json, measure_json
from limpet.pydantic_ai._messages import find_new_messages, system_parts, with_system_parts
from limpet.pydantic_ai._note import NotedTool, NotedTurn, NoteWriter
from limpet.pydantic_ai._run import RunControl
from limpet.pydantic_ai._shortening import shorten
from limpet.pydantic_ai._turn import (
    NOT_RUN,
    UNKNOWN,
    Turn,
    answer_too_large,
    approval_id,
    close_open_calls,
    decline,
    find_open_calls,
    interrupt,
    measure,
)
from limpet.pydantic_ai._turn_list import TurnList

Prompt = str | Sequence[UserContent] | None

MAX_MESSAGE_BYTES = 2 << 20  # the answer needs room in the turn too
_RESERVED_BYTES = 128 << 10  # for the messages that end a turn which is full
_TURNS_WITH_KNOWN_IDS = 100
_MAX_ERROR_CHARACTERS = 2000


class TurnRun:
    def __init__(
        self,
        history: TurnList,
        agent: AbstractAgent[Any, Any],
        prompt: Prompt,
        options: dict[str, Any],
        note: NoteWriter,
        continued: Turn | None,
    ) -> None:
        self._history, self._agent, self._prompt, self._options, self._note = history, agent, prompt, options, note
        self._asked_by = continued.call if continued else None
        self._task = history._bound_instance()._limpet_task
        self._losses: list[str] = []
        self.results: DeferredToolResults = options.get("deferred_tool_results") or DeferredToolResults()
        self.position = len(history) - self._is_continued
        self.turn = continued or history._new_turn(self.position)
        self.turn.call = self._task.run_id
        self.has_begun = False  # stays false if the library refuses the run's arguments
        self.notes_new_turn = False  # a method of the user can fail on purpose, and then expects no turn
        self._room = self._find_room()

    @classmethod
    async def prepare(
        cls, history: TurnList, agent: AbstractAgent[Any, Any], prompt: Prompt, options: dict[str, Any]
    ) -> "TurnRun":
        state_in_method(history._bound_instance(), f"run an agent with the history {history._name!r}")
        if not isinstance(agent, AbstractAgent):
            raise TypeError(f"the agent is {agent!r:.100}: must be an Agent of Pydantic AI")
        if Durability.from_agent(agent) is None:
            raise TypeError(
                "the agent takes no steps, so a later attempt would repeat its tools: "
                "create it with capabilities=[limpet.pydantic_ai.Durability()]"
            )
        for name in ("message_history", "conversation"):
            if name in options:
                raise TypeError(f"{name} can't be an option, because the history provides the messages: remove it")
        note = await history._open()
        if (results := options.get("deferred_tool_results")) is None:
            return cls(history, agent, prompt, options, note, None)
        last = await history.last(1)
        ids = {
            approval_id(turn.call, own) if own in turn.repeated_ids else own: own
            for turn in last
            for own in (call.tool_call_id for call in find_open_calls(turn.messages))
        }
        given = [*results.approvals, *results.calls]
        if not ids or sorted(given) != sorted(ids):
            raise refuse_results("results", given, list(ids))
        tables = {
            name: {ids.get(key, key): value for key, value in getattr(results, name).items()}
            for name in ("approvals", "metadata")
        }
        options = {**options, "deferred_tool_results": dataclasses.replace(results, **tables)}
        return cls(history, agent, prompt, options, note, last[0])

    @property
    def _is_continued(self) -> bool:
        return self._asked_by is not None

    @property
    def is_attempt_over(self) -> bool:
        return self._task.is_cancelled

    def _find_room(self) -> int:
        """Returns the bytes that are left for the answer, or raises an error if the prompt or the results don't fit."""
        lists = self._history._lists_to("add to")
        added = lists.draft(self._history._name).added
        used = lists._added_bytes - (len(added[-1]) if added and self._is_continued else 0)
        room = MAX_CALL_BYTES - _RESERVED_BYTES - used - measure_json(self.turn.messages_json)
        parts: list[Any] = [] if self._prompt is None else [UserPromptPart(self._prompt)]
        parts += filter(None, map(self._find_given_result, find_open_calls(self.turn.messages)))
        try:
            size = measure([ModelRequest(parts)]) if parts else 0
        except StateError as error:
            raise StateError(f"the {'results' if self._is_continued else 'prompt'} can't be stored: {error}") from None
        check_size(size, max(0, min(room + _RESERVED_BYTES // 4, MAX_MESSAGE_BYTES)))
        return room - size

    def _describe_for_note(self) -> NotedTurn | None:
        if not (self._is_continued or self.notes_new_turn):
            return None
        length, last_answer_id = self._note.ends[self._history._name]
        entry = NotedTurn(
            call_id=self._task.call_id,
            run_id=self._task.run_id,
            history=self._history._name,
            position=min(self.position, length),
            last_answer_id=last_answer_id,
            asked_by=self._asked_by,
            question_id=self.turn.question_id,
            answer_id=self.turn.answer_id,
        )
        if not self._is_continued and self._prompt is not None:
            content = dump_parts(shorten([ModelRequest([UserPromptPart(self._prompt)])]))[0]["content"]
            entry.prompt = content if isinstance(content, str) else "\n".join(content)
            entry.metadata = (self.turn.question or {}).get("metadata")
        for call in find_open_calls(self.turn.messages):
            given = self._find_given_result(call)
            result = dump_parts([ModelRequest([given or _result(call, NOT_RUN, "failed")])])[0]
            known: Json = {name: result.get(name) for name in ("outcome", "content", "ui_visibility")}
            is_approved = given is None if call.tool_call_id in self.results.approvals else None
            entry.tools.append(NotedTool(name=call.tool_name, id=call.tool_call_id, is_approved=is_approved, **known))
        return entry

    async def execute(
        self, control: RunControl, on_event: Callable[[AgentStreamEvent], Awaitable[None]], *, can_wait: bool = False
    ) -> AgentRunResult[Any]:
        """Runs the agent, and adds its messages to `turn`, also if it raises an error.

        With `can_wait`, the run can end with `DeferredToolRequests`, even if the agent's output types lack it.
        """
        is_stored = self._asked_by not in (None, self._task.run_id)
        guard = TurnGuard(control, self._room, self._note, self._describe_for_note(), is_stored)
        options = dict(self._options)
        options["capabilities"] = [control, guard, *(options.get("capabilities") or ())]
        if (token := options.pop("cancellation_token", None)) is not None:
            options["capabilities"].append(StopOn(token))
        own_handler = options.get("event_stream_handler") or self._agent.event_stream_handler

        async def handle_events(context: RunContext[Any], events: AsyncIterable[AgentStreamEvent]) -> None:
            async def observe() -> AsyncIterator[AgentStreamEvent]:
                async for event in events:
                    self.has_begun = True
                    await on_event(event)
                    yield event

            observed = observe()
            if own_handler:
                await own_handler(context, observed)
            async for _ in observed:
                pass

        captured = None
        try:
            options.update(message_history=await self._load_earlier_messages(), event_stream_handler=handle_events)
            with capture_run_conversation() as captured:
                result = await self._run_agent(options, control, can_wait)
        except (Exception, asyncio.CancelledError) as error:
            if not self.is_attempt_over:
                conversation = captured.conversation if captured and control.run_id else None
                own = [one for one in conversation.messages if one.run_id == control.run_id] if conversation else []
                self._keep_unfinished(own, control.begun, guard)
                self.turn.error = describe_failure(error)
            raise
        else:
            self._losses += self.turn.add_messages(find_new_messages(result)) + self.turn.set_output(result.output)
            return result
        finally:
            self.turn.at_most_once_tools = sorted({*self.turn.at_most_once_tools, *control.begun})

    async def _run_agent(self, options: dict[str, Any], control: RunControl, can_wait: bool) -> AgentRunResult[Any]:
        if can_wait:
            extended = dict(options)
            extended["output_type"] = [options.get("output_type") or self._agent.output_type, DeferredToolRequests]
            try:
                return await self._agent.run(self._prompt, **extended)
            except UserError:
                # An agent with output validators refuses another output type, and no public member reveals them.
                # Nothing has run yet, and the library repeats any other refusal of the arguments.
                if control.is_accepted:
                    raise
        return await self._agent.run(self._prompt, **options)

    async def _load_earlier_messages(self) -> list[ModelMessage]:
        messages = await self._history._load_messages()
        if not self._is_continued:
            messages += close_open_calls(messages, decline)
        # The library adds the system prompt only to an empty history. A first turn can lack it, such as a greeting.
        if messages and not system_parts(messages[:1]):
            known = {name: self._options[name] for name in ("deps", "model") if name in self._options}
            parts = await self._agent.system_prompt_parts(message_history=messages, prompt=self._prompt, **known)
            messages = with_system_parts(messages, parts)
        return messages

    def _keep_unfinished(self, captured: list[ModelMessage], begun: list[str], guard: TurnGuard) -> None:
        messages = [message for message in captured if message.parts]
        self.has_begun |= bool(messages)
        if not messages and self._prompt is not None and not self._is_continued:
            messages = [ModelRequest([UserPromptPart(self._prompt)])]
        if messages and isinstance(last := messages[-1], ModelResponse) and not guard.has_room_for(last):
            messages[-1:] = shorten([dataclasses.replace(last, state="interrupted")])
        responses = [message for message in messages if isinstance(message, ModelResponse)]
        if responses and responses[-1].state != "complete":  # the tools of a broken answer never begin
            begun = []

        def result_of(call: ToolCallPart) -> ToolReturnPart:
            if not responses and (given := self._find_given_result(call)):
                return given
            return _result(call, UNKNOWN, "interrupted") if call.tool_name in begun else interrupt(call)

        self._losses += self.turn.add_messages(messages + close_open_calls(self.turn.messages + messages, result_of))
        self.turn.set_output(None)
        self.turn.is_unanswered = True

    def _find_given_result(self, call: ToolCallPart) -> ToolReturnPart | None:
        """Returns the call's denial or result from `deferred_tool_results`."""
        if (approval := self.results.approvals.get(call.tool_call_id)) is False or isinstance(approval, ToolDenied):
            return _result(call, (approval or ToolDenied()).message, "denied")
        if call.tool_call_id not in self.results.calls:
            return None
        match self.results.calls[call.tool_call_id]:
            case ToolReturn(return_value=value):
                return _result(call, value, "success")
            case ToolFailed(message=message) | ModelRetry(message=message):
                return _result(call, message, "failed")
            case value:
                return _result(call, value, "success")

    async def store(self) -> Exception | None:
        """Stores the turn. If that loses something, the turn has failed, and the error is returned."""
        history, turn = self._history, self.turn
        await self._note.flush()
        await self._find_repeated_ids()
        loss = describe_loss(self._losses)
        turn.error = turn.error or (describe_failure(loss) if loss else None)
        if self._is_continued and self.position < len(history):  # a tool may have changed the list meanwhile
            problem = await history._store(self.position, self.position + 1, turn)
        elif turn.messages_json:
            self.position = len(history)
            problem = await history._store(self.position, self.position, turn)
        else:
            return loss
        if problem and not loss:
            loss = describe_loss([], problem)
            turn.error = turn.error or answer_too_large().message
        return loss

    async def _find_repeated_ids(self) -> None:
        """Some models use the same IDs in each answer, so a repeated decision would approve the next question."""
        if not (new := {call.tool_call_id for call in self.turn.waiting_for_model.approvals}):
            return
        answers = [message for message in self.turn.messages if isinstance(message, ModelResponse)]
        used = {call.tool_call_id for answer in answers[:-1] for call in answer.tool_calls}
        async for position, turn, _ in self._history._read_backwards(self.position):
            used.update(part.get("tool_call_id") for message in turn.messages_json for part in message["parts"])
            if new <= used or self.position - position >= _TURNS_WITH_KNOWN_IDS:
                break
        self.turn.repeated_ids = sorted(new & used)


def _result(call: ToolCallPart, content: Any, outcome: Any) -> ToolReturnPart:
    return ToolReturnPart(call.tool_name, content, call.tool_call_id, outcome=outcome, ui_visibility=call.ui_visibility)


def check_size(size: int, limit: int) -> None:
    if size > limit:
        raise AppError(
            "too_large",
            f"the message needs {size} bytes in its turn, but the limit is {limit}; "
            "send a shorter text or smaller files",
        )


def describe_loss(losses: list[str], size_problem: StateError | None = None) -> Exception | None:
    """Returns the error for a turn that lacks values without a JSON form, or that is shortened."""
    if losses:
        return StateError(f"the turn can't be stored: {losses[0]}")
    if size_problem:
        (error := answer_too_large()).__cause__ = size_problem
        return error
    return None


def describe_failure(error: BaseException) -> str | None:
    """Returns the text for the user, or None for a stop. The message of another error could have secrets."""
    if isinstance(error, RunCancelled) and not isinstance(error, RunTimedOut):
        return None
    message = error.message[:_MAX_ERROR_CHARACTERS] if isinstance(error, AppError) else ""
    return message.encode(errors="replace").decode() or "The answer has failed."


def refuse_results(kind: str, given: list[str], waiting: list[str]) -> AppError:
    return AppError(
        "not_waiting",
        f"got {kind} for the tool calls {given!r:.300}, but the last turn waits for {waiting or 'none'}: "
        "answer all waiting calls at once, and reload the history if they have been answered elsewhere",
    )
