"""`Turn`, the item of a `History`."""

import copy
import dataclasses
import itertools
import json
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from pydantic import BaseModel, TypeAdapter
from pydantic_ai import DeferredToolRequests
from pydantic_ai.messages import (
    ModelMessage,
    ModelMessagesTypeAdapter,
    ModelRequest,
    ModelResponse,
    TextPart,
    ToolCallPart,
    ToolReturnPart,
    UserContent,
    UserPromptPart,
)

from limpet._errors import AppError, StateError
from limpet._state._step_type import step_type_of
from limpet.pydantic_ai._json import Json, escape, unescape
from limpet.pydantic_ai._mending import mend
from limpet.pydantic_ai._shortening import shorten

DECLINED = "The user has sent a new message instead of answering, so the tool call was not executed."
NOT_FINISHED = "The tool call was interrupted before a result was produced."
UNKNOWN = (
    "The outcome is unknown: this tool call has ended without a result, and may or may not have taken effect. "
    "Do not repeat the call. Tell the user that it must be checked."
)
NOT_RUN = "The tool hasn't run, because the answer has ended early."
RESULT_TOO_LARGE = "The tool has run, but its result is too large to store. Do not repeat this call."
_REQUESTS = TypeAdapter(DeferredToolRequests)


class Turn(BaseModel):
    """A prompt with all messages that have followed it. Read them with `prompt` and `messages`."""

    # The texts come first, because `limpet key get --list` shows only the start of an item.
    question: Json | None = None
    answer: Json | None = None
    """The page's two messages. `Chat` derives a missing message from `messages`."""
    messages_json: list[Json] = []
    """The messages in Pydantic AI's own JSON form, which also keeps binary content."""
    call: str
    """The run ID of the call that has last written the turn."""
    question_id: str
    answer_id: str
    """The IDs of the page's two messages."""
    at_most_once_tools: list[str] = []
    """The tools that have begun an at-most-once step: their own step, or an inner step."""
    is_unanswered: bool = False
    """True if an error or a stop came before the model answered the last messages."""
    waiting_json: Json | None = None
    """The `DeferredToolRequests` with which the latest run has ended, if any."""
    repeated_ids: list[str] = []
    """The IDs of the waiting approvals that earlier tool calls have had too."""
    error: str | None = None
    """The text for the user, if the latest run has failed."""

    @property
    def messages(self) -> list[ModelMessage]:
        """A copy of the turn's messages."""
        return ModelMessagesTypeAdapter.validate_json(json.dumps(unescape(self.messages_json)))

    @property
    def prompt(self) -> str | Sequence[UserContent] | None:
        """The prompt with which the turn has begun, if it had one."""
        parts = [part for message in self.messages[:1] for part in message.parts]
        return next((part.content for part in parts if isinstance(part, UserPromptPart)), None)

    @property
    def waiting(self) -> DeferredToolRequests:
        """The tool calls that wait for an approval or a result. Only the last turn can get these.

        An approval whose ID is among `repeated_ids` has a longer ID, so that an old decision can't answer it.
        """
        return self.lengthen_ids(self.waiting_for_model)

    def lengthen_ids(self, requests: DeferredToolRequests) -> DeferredToolRequests:
        if not (ids := {old: approval_id(self.call, old) for old in self.repeated_ids}):
            return requests
        renamed = copy.copy(requests)
        for name, table in vars(requests).items():
            if isinstance(table, dict):  # such as `metadata`, which has the IDs as keys
                setattr(renamed, name, {ids.get(key, key): value for key, value in table.items()})
        renamed.approvals = [
            dataclasses.replace(call, tool_call_id=ids.get(call.tool_call_id, call.tool_call_id))
            for call in requests.approvals
        ]
        return renamed

    @property
    def waiting_for_model(self) -> DeferredToolRequests:
        """Like `waiting`, with the IDs that the model has chosen."""
        if self.waiting_json is None:  # `History.add` may have stored messages without a run's output
            return DeferredToolRequests(approvals=find_open_calls(self.messages))
        return _REQUESTS.validate_python(unescape(self.waiting_json))

    def set_output(self, output: object) -> list[str]:
        """Sets the waiting tool calls. It returns a description of each value that it can't keep exactly."""
        losses: list[str] = []
        self.waiting_json, self.repeated_ids, self.error, self.is_unanswered = None, [], None, False
        if isinstance(output, DeferredToolRequests):
            self.waiting_json = escape(_REQUESTS.dump_python(output, mode="json", fallback=_use_repr(losses)))
        return losses

    def add_messages(self, messages: Sequence[ModelMessage]) -> list[str]:
        """Adds all messages, because an error would lose the payments in them. Its result is as in `set_output`."""
        losses: list[str] = []
        for message in messages:
            try:
                text = ModelMessagesTypeAdapter.dump_json([message], fallback=_use_repr(losses))
                ModelMessagesTypeAdapter.validate_json(text)  # an unreadable message would fail each later turn
            except ValueError as error:
                losses.append(f"a message is shortened, because it can't be stored: {error!s:.300}")
                text = ModelMessagesTypeAdapter.dump_json(shorten([message]), fallback=repr)
            self.messages_json += escape(json.loads(text))
        return losses

    def messages_for_model(self) -> list[ModelMessage]:
        """Mends answers and shortens unanswered messages, because content that is refused would fail each turn."""
        messages = mend(self.messages)
        if not self.is_unanswered:
            return messages
        start = len(messages) - len(_find_last_requests(messages))
        return messages[:start] + shorten(messages[start:])

    def complete_forms(self) -> Iterator["Turn"]:
        """Yields the turn, and then copies without the page's messages, which `Chat` can derive."""
        yield self
        bare = self.model_copy(update={"question": None, "answer": None})
        if self.question and self.answer:
            yield bare.model_copy(update={"answer": self.answer})
            yield bare.model_copy(update={"question": self.question})
        yield bare

    def shortened_forms(self) -> Iterator["Turn"]:
        """Yields a copy with short parts, and then a copy with only a note."""
        messages, waiting = shorten(self.messages), self.waiting_json
        if find_open_calls(messages) != find_open_calls(self.messages):  # nobody may approve a call without its input
            messages, waiting = messages + close_open_calls(messages, interrupt), None
        note: list[ModelMessage] = [
            ModelRequest([UserPromptPart("[This message was removed.]")]),
            ModelResponse([TextPart("[This turn was too large to store. Its tools may have taken effect.]")]),
        ]
        for kept, waiting_json in ((messages, waiting), (note, None)):
            turn = self.model_copy(update={"question": None, "answer": None, "messages_json": []})
            turn.waiting_json, turn.error = waiting_json, self.error or answer_too_large().message
            turn.add_messages(kept)
            yield turn


def approval_id(run_id: str, tool_call_id: str) -> str:
    """Includes the asking call's ID. If a model reuses a tool call's ID, an old approval must not count again."""
    return f"{run_id}:{tool_call_id}"


def measure(messages: Sequence[ModelMessage]) -> int:
    """Returns the bytes that messages need in a turn. It raises `StateError` if they can't be stored and read back."""
    try:
        text = ModelMessagesTypeAdapter.dump_json(list(messages))
        ModelMessagesTypeAdapter.validate_json(text)
    except ValueError as error:
        raise StateError(f"{error!s:.300}") from None
    return len(step_type_of(Any).encode({"messages_json": escape(json.loads(text))})[0].encode())


def answer_too_large() -> AppError:
    return AppError("too_large", "The answer is too large to store.")


def _use_repr(losses: list[str]) -> Callable[[object], str]:
    def describe(value: object) -> str:
        losses.append(f"a {type(value).__name__} has no JSON form, so the history has its repr")
        return repr(value)

    return describe


def _find_last_requests(messages: Sequence[ModelMessage]) -> list[ModelMessage]:
    return list(itertools.takewhile(lambda message: isinstance(message, ModelRequest), reversed(messages)))[::-1]


def find_last_results(messages: Sequence[ModelMessage]) -> list[ToolReturnPart]:
    """Returns the tool results that follow the last response."""
    parts = (part for request in _find_last_requests(messages) for part in request.parts)
    return [part for part in parts if isinstance(part, ToolReturnPart)]


def find_open_calls(messages: Sequence[ModelMessage]) -> list[ToolCallPart]:
    """Returns the tool calls of the last response that have no result."""
    answered = {result.tool_call_id for result in find_last_results(messages)}
    calls = next((message.tool_calls for message in reversed(messages) if isinstance(message, ModelResponse)), [])
    return [call for call in calls if call.tool_call_id not in answered]


def close_open_calls(
    messages: Sequence[ModelMessage], result_of: Callable[[ToolCallPart], ToolReturnPart]
) -> list[ModelMessage]:
    """Returns a request with a result for each open call, if there are any. Open calls would block the next prompt."""
    results = [result_of(call) for call in find_open_calls(messages)]
    return [ModelRequest(results)] if results else []


def decline(call: ToolCallPart) -> ToolReturnPart:
    return ToolReturnPart(call.tool_name, DECLINED, call.tool_call_id, outcome="denied")


def interrupt(call: ToolCallPart) -> ToolReturnPart:
    return ToolReturnPart(call.tool_name, NOT_FINISHED, call.tool_call_id, outcome="interrupted")
