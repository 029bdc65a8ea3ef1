"""`History`, which stores an agent's messages in a list with one item for each turn."""

import asyncio
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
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

from limpet._base import _log, _options
from limpet._errors import StateError
from limpet._instances._current_call import CurrentCall, current_call
from limpet._stored import Stored, state_in_method
from limpet._stored_list import StoredList
from limpet._task import StepScope, current_scope
from limpet.pydantic_ai._folding import fold
from limpet.pydantic_ai._messages import find_new_messages, system_parts, with_system_parts
from limpet.pydantic_ai._note import NotedTurn, NoteWriter, find_foreign, read_note, writer_of
from limpet.pydantic_ai._run import RunControl, find_begun_tools
from limpet.pydantic_ai._turn import Turn, close_open_calls, decline, find_open_calls, interrupt
from limpet.pydantic_ai._turn_run import Prompt, TurnRun

T = TypeVar("T")

_TURNS_PER_READ = 10  # a turn can have 3 MiB
_NEXT_TURN_BYTES = 256 << 10  # an interrupted turn leaves this room for the turn of the call that stores it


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

    async def _load_messages(self) -> list[ModelMessage]:
        start, folded = await self._read_folded()
        first = max(0, start + len(folded) - self._recent)
        messages: list[ModelMessage] = []
        for turn in (await self.read(first, max(0, start - first)) + folded)[-self._recent :]:
            messages += close_open_calls(messages, decline) + turn.messages_for_model()
        if first > 0 and start > 0 and not system_parts(messages[:1]):
            (oldest,) = await self.read(0, 1)
            messages = with_system_parts(messages, system_parts(oldest.messages[:1]))
        return messages

    async def add(self, source: AgentRunResult[Any] | StreamedRunResult[Any, Any] | Sequence[ModelMessage], /) -> None:
        """Stores the new messages of a finished run, or a list of messages, such as a reminder without a prompt.

        Messages that begin with results for the last turn's open tool calls continue that turn. In a list, each
        further prompt begins another turn.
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

        position, turns, losses = len(self), list[Turn](), list[str]()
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
            losses += turn.add_messages(messages) + turn.set_output(output)
            turns.append(turn)
        if len(turns) != 1:
            await self._replace(position, len(self), turns)
        elif problem := await self._store(position, len(self), turns[0]):
            losses.append(f"it is shortened, because {problem}")
        if losses:
            _log.warning(f"the turn of the call {current_call().id} can't be stored exactly: {losses[0]}")

    async def _open(self) -> NoteWriter:
        """Folds the note of earlier calls into the key's histories, so that this call's commit replaces the note."""
        instance, scope = self._bound_instance(), current_scope()
        assert scope
        note = writer_of(scope)
        async with note.opening:
            if not note.ends and note.turns:
                for name in {turn.history for turn in note.foreign}:
                    if isinstance(history := getattr(instance, name, None), History):
                        start, turns = await history._fold(note.foreign)
                        for position, turn in enumerate(turns, start):
                            await history._store(position, len(history), turn, _NEXT_TURN_BYTES)
                await note.write()
            if self._name not in note.ends:
                note.ends[self._name] = len(self), next((turn.answer_id for turn in await self.last(1)), None)
        return note

    async def _fold(self, noted: list[NotedTurn]) -> tuple[int, list[Turn]]:
        own = [turn for turn in noted if turn.history == self._name]
        return fold(own, len(self), next(iter(await self.last(1)), None)) if own else (len(self), [])

    async def _read_folded(self) -> tuple[int, list[Turn]]:
        """Returns the turns that the note adds or changes, and their position. A method stores them instead."""
        scope = self._check_scope(current_scope())
        if scope.state and not scope.is_hook and not isinstance(scope, StepScope):
            await self._open()
            return len(self), []
        context = self._bound_instance()._limpet_state.method_context
        running = context.copy().run(current_scope) if context else None
        running_id = running.task.call_id if running and running.is_open and running.task else None
        return await self._fold(find_foreign(read_note(scope.task), running_id) if scope.task else [])

    async def _read_backwards(
        self, before: int | None = None, *, first_read: int = _TURNS_PER_READ
    ) -> AsyncIterator[tuple[int, Turn, bool]]:
        """Yields each turn before a position, with its position and whether it is the last turn."""
        stored, folded = await self._read_folded()
        length = stored + len(folded)
        end, count = length if before is None else min(before, length), first_read
        while end > 0:
            start = stored if end > stored else max(0, end - count)
            turns = folded[: end - stored] if end > stored else await self.read(start, end - start)
            for position, turn in reversed(list(enumerate(turns, start))):
                yield position, turn, position == length - 1
            end, count = start, _TURNS_PER_READ

    def _new_turn(self, position: int) -> Turn:
        call = current_call().id
        question_id, answer_id = (str(uuid.uuid5(uuid.NAMESPACE_OID, f"{call} {position} {n}")) for n in range(2))
        return Turn(call=self._bound_instance().run_id, question_id=question_id, answer_id=answer_id)

    async def _store(self, start: int, end: int, turn: Turn, spare_bytes: int = 0) -> StateError | None:
        """Like `_replace`, but shortens a turn that can't be stored, and then returns the reason.

        An error would fail the call, which would forget the turn's payments.
        """
        problem = None
        for is_complete, forms in ((True, turn.complete_forms()), (False, turn.shortened_forms())):
            for form in forms:
                try:
                    await self._replace(start, end, [form], spare_bytes)
                except StateError as error:
                    problem = error
                else:
                    return None if is_complete else problem
        assert problem
        raise problem

    async def _replace(self, start: int, end: int, turns: list[Turn], spare_bytes: int = 0) -> None:
        """Replaces the turns from `start` to before `end`.

        The old turns stay if the new turns are too large, or leave the call less room than `spare_bytes`.
        """
        old = await self.read(start, max(0, len(self) - start))
        self.truncate(start)
        try:
            self.extend(turns + old[end - start :])
            self._lists_to("add to").check_room(self._name, spare_bytes)
        except Exception:
            self.truncate(start)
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
