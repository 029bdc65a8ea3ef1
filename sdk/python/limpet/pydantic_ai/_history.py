"""`History`, which stores an agent's messages in a list with one item for each turn."""

import dataclasses
import itertools
import uuid
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Sequence
from typing import Any, Self, TypeVar

from pydantic_ai import (
    AgentRunResult,
    DeferredToolRequests,
    DeferredToolResults,
    RunContext,
    ToolDenied,
    capture_run_messages,
)
from pydantic_ai.agent import AbstractAgent
from pydantic_ai.exceptions import ToolFailed, UserError
from pydantic_ai.messages import (
    AgentStreamEvent,
    ModelMessage,
    ModelRequest,
    ModelResponse,
    PartDeltaEvent,
    PartStartEvent,
    SystemPromptPart,
    TextPart,
    TextPartDelta,
    ToolCallPart,
    ToolReturn,
    ToolReturnPart,
    UserContent,
    UserPromptPart,
)
from pydantic_ai.result import StreamedRunResult

from limpet._base import _options
from limpet._errors import AppError, StateError
from limpet._instances._current_call import CurrentCall, current_call
from limpet._stored import Stored, state_in_method
from limpet._stored_list import StoredList
from limpet._task import current_scope
from limpet.pydantic_ai._durability import Durability, StopOn
from limpet.pydantic_ai._run import RunControl, find_begun_tools
from limpet.pydantic_ai._turn import UNKNOWN, Turn, close_open_calls, decline, find_open_calls, interrupt

T = TypeVar("T")
Prompt = str | Sequence[UserContent] | None


class History(StoredList[Turn]):
    """A stored list of a conversation's turns: `history = History()`. The model gets the `recent` latest turns."""

    _call: CurrentCall | None = None  # of the method that has evaluated `self.history`

    def __init__(self, *, recent: int = 20) -> None:
        super().__init__(Turn)
        self._recent = _options.whole_number("recent", recent, 1, 1_000_000)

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
        except Exception:
            if run.has_begun and not run.is_attempt_over:
                await run.store()
            raise
        await run.store()
        return result

    async def messages(self) -> list[ModelMessage]:
        """Returns the messages of the recent turns for `message_history=`, with the first turn's system prompt."""
        return await self._in_call(self._load_messages)

    async def _load_messages(self) -> list[ModelMessage]:
        has_older_turns = len(self) > self._recent
        messages: list[ModelMessage] = []
        for turn in await self.last(self._recent):
            messages += close_open_calls(messages, decline) + turn.messages_for_model()
        if has_older_turns and not _system_parts(messages[:1]):
            (first,) = await self.read(0, 1)
            messages = _with_system_parts(messages, _system_parts(first.messages[:1]))
        return messages

    async def add(self, source: AgentRunResult[Any] | StreamedRunResult[Any, Any] | Sequence[ModelMessage], /) -> None:
        """Stores the new messages of a finished run, or a list of messages, such as a reminder without a prompt.

        Messages that begin with results for the last turn's open tool calls continue that turn. In a list, each
        further prompt begins another turn.
        """
        await self._in_call(lambda: self._add(source))

    async def _add(self, source: object) -> None:
        state_in_method(self._bound_instance(), f"add to the list {self._name!r}")
        output = None
        if isinstance(source, AgentRunResult):
            groups, output = [source.new_messages()], source.output
        elif isinstance(source, StreamedRunResult):
            if not source.is_complete:
                raise ValueError("the streamed run hasn't ended: await its get_output() before you add it")
            groups, output = [source.new_messages()], await source.get_output()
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
            turn.add_messages(messages)
            turn.set_output(output)
            turns.append(turn)
        if len(turns) == 1:
            await self._store(position, len(self), turns[0])
        else:
            await self._replace(position, len(self), turns)

    def _new_turn(self, position: int) -> Turn:
        call = current_call().id
        question_id, answer_id = (str(uuid.uuid5(uuid.NAMESPACE_OID, f"{call} {position} {n}")) for n in range(2))
        return Turn(call=self._bound_instance().run_id, question_id=question_id, answer_id=answer_id)

    async def _store(self, start: int, end: int, turn: Turn) -> None:
        """Like `_replace`, but shortens a turn that can't be stored, because a failed call would forget a payment."""
        for form in itertools.chain([turn], turn.smaller_forms()):
            try:
                return await self._replace(start, end, [form])
            except StateError as error:
                problem = error
        raise problem

    async def _replace(self, start: int, end: int, turns: list[Turn]) -> None:
        """Replaces the turns from `start` to before `end`. If the new turns are too large, the old turns stay."""
        old = await self.read(start, max(0, len(self) - start))
        self.truncate(start)
        try:
            self.extend(turns + old[end - start :])
        except Exception:
            self.extend(old)
            raise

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


class TurnRun:
    """One run of an agent, which begins a turn or continues the last turn."""

    def __init__(
        self,
        history: History,
        agent: AbstractAgent[Any, Any],
        prompt: Prompt,
        options: dict[str, Any],
        continued: Turn | None,
    ) -> None:
        self._history, self._agent, self._prompt, self._options = history, agent, prompt, options
        self._is_continued = continued is not None
        self._task = history._bound_instance()._limpet_task
        self.position = len(history) - self._is_continued
        self.turn = continued or history._new_turn(self.position)
        self.turn.call = self._task.run_id
        self.has_begun = False  # stays false if the library refuses the run's arguments

    @classmethod
    async def prepare(
        cls, history: History, agent: AbstractAgent[Any, Any], prompt: Prompt, options: dict[str, Any]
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
        if (results := options.get("deferred_tool_results")) is None:
            return cls(history, agent, prompt, options, None)
        last = await history.last(1)
        waiting = [call.tool_call_id for turn in last for call in find_open_calls(turn.messages)]
        given = [*results.approvals, *results.calls]
        if not waiting or sorted(given) != sorted(waiting):
            raise refuse_results("results", given, waiting)
        return cls(history, agent, prompt, options, last[0])

    @property
    def is_attempt_over(self) -> bool:
        return self._task.is_cancelled

    async def execute(
        self, control: RunControl, on_event: Callable[[AgentStreamEvent], Awaitable[None]], *, can_wait: bool = False
    ) -> AgentRunResult[Any]:
        """Runs the agent, and adds its messages to `turn`, also if it raises an error.

        With `can_wait`, the run can end with `DeferredToolRequests`, even if the agent's output types lack it.
        """
        options = dict(self._options)
        options["capabilities"] = [control, *(options.get("capabilities") or ())]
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

        earlier: list[ModelMessage] = []
        captured: list[ModelMessage] = []
        try:
            earlier = await self._load_earlier_messages()
            options.update(message_history=earlier, event_stream_handler=handle_events)
            with capture_run_messages() as captured:
                result = await self._run_agent(options, control, can_wait)
        except Exception:
            self._keep_unfinished(earlier, captured, control.begun)
            raise
        else:
            self.turn.add_messages(result.new_messages())
            self.turn.set_output(result.output)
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
        if messages and not _system_parts(messages[:1]):
            known = {name: self._options[name] for name in ("deps", "model") if name in self._options}
            parts = await self._agent.system_prompt_parts(message_history=messages, prompt=self._prompt, **known)
            messages = _with_system_parts(messages, parts)
        return messages

    def _keep_unfinished(self, earlier: list[ModelMessage], captured: list[ModelMessage], begun: list[str]) -> None:
        # The library merges adjacent requests of the history, so counting them can't locate the new messages.
        known = {None, *(message.run_id for message in earlier)}
        start = next((index for index, message in enumerate(captured) if message.run_id not in known), len(captured))
        messages = [message for message in captured[start:] if message.parts]
        self.has_begun |= bool(messages)
        if not messages and self._prompt is not None and not self._is_continued:
            messages = [ModelRequest([UserPromptPart(self._prompt)])]
        responses = [message for message in messages if isinstance(message, ModelResponse)]
        if responses and responses[-1].state != "complete":  # the tools of a broken answer never begin
            begun = []

        def result_of(call: ToolCallPart) -> ToolReturnPart:
            if not responses and (given := self._find_given_result(call)):
                return given
            result = interrupt(call)
            return dataclasses.replace(result, content=UNKNOWN) if call.tool_name in begun else result

        self.turn.add_messages(messages + close_open_calls(self.turn.messages + messages, result_of))
        self.turn.set_output(None)
        self.turn.is_unanswered = True

    def _find_given_result(self, call: ToolCallPart) -> ToolReturnPart | None:
        """Returns the call's denial or result from `deferred_tool_results`, which the failed run hasn't used."""
        given: DeferredToolResults = self._options.get("deferred_tool_results") or DeferredToolResults()
        name, call_id = call.tool_name, call.tool_call_id
        if (approval := given.approvals.get(call_id)) is False or isinstance(approval, ToolDenied):
            return ToolReturnPart(name, (approval or ToolDenied()).message, call_id, outcome="denied")
        match given.calls.get(call_id):
            case ToolReturn(return_value=value):
                return ToolReturnPart(name, value, call_id)
            case ToolFailed(message=message):
                return ToolReturnPart(name, message, call_id, outcome="failed")
        return None

    async def store(self) -> None:
        """Stores the turn. A tool may have changed the list meanwhile."""
        history = self._history
        if self._is_continued and self.position < len(history):
            await history._store(self.position, self.position + 1, self.turn)
        elif self.turn.messages_json:
            self.position = len(history)
            await history._store(self.position, self.position, self.turn)


def refuse_results(kind: str, given: list[str], waiting: list[str]) -> AppError:
    return AppError(
        "not_waiting",
        f"got {kind} for the tool calls {given!r:.300}, but the last turn waits for {waiting or 'none'}: "
        "answer all waiting calls at once, and reload the history if they have been answered elsewhere",
    )


def _system_parts(messages: Sequence[ModelMessage]) -> list[SystemPromptPart]:
    parts = (part for message in messages for part in message.parts)
    return [part for part in parts if isinstance(part, SystemPromptPart) and part.scope != "request"]


def _with_system_parts(messages: list[ModelMessage], parts: list[SystemPromptPart]) -> list[ModelMessage]:
    if not parts:
        return messages
    if messages and isinstance(first := messages[0], ModelRequest):
        return [dataclasses.replace(first, parts=[*parts, *first.parts]), *messages[1:]]
    return [ModelRequest(parts), *messages]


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
