"""`Turn`, the item of a `History`."""

import itertools
import json
from collections.abc import Callable, Sequence
from typing import Any

from pydantic import BaseModel, TypeAdapter
from pydantic_ai import DeferredToolRequests
from pydantic_ai.messages import (
    ModelMessage,
    ModelMessagesTypeAdapter,
    ModelRequest,
    ModelResponse,
    ToolCallPart,
    ToolReturnPart,
    UserContent,
    UserPromptPart,
)

from limpet._base import _log

Json = dict[str, Any]

DECLINED = "The user has sent a new message instead of answering, so the tool call was not executed."
NOT_FINISHED = "The tool call was interrupted before a result was produced."
UNKNOWN = (
    "The outcome is unknown: this tool call has ended without a result, and may or may not have taken effect. "
    "Do not repeat the call. Tell the user that it must be checked."
)
_REQUESTS = TypeAdapter(DeferredToolRequests)


class Turn(BaseModel):
    """A prompt with all messages that have followed it. Read them with `prompt` and `messages`."""

    call: str
    """The run ID of the call that has last written the turn."""
    question_id: str
    answer_id: str
    """The IDs of the page's two messages."""
    messages_json: list[Json] = []
    """The messages in Pydantic AI's own JSON form, which also keeps binary content."""
    at_most_once_tools: list[str] = []
    """The at-most-once tools that have begun in this turn."""
    waiting_json: Json | None = None
    """The `DeferredToolRequests` with which the latest run has ended, if any."""
    question: Json | None = None
    answer: Json | None = None
    """The messages as the page has them. If one is None, `Chat` derives it from `messages`."""

    @property
    def messages(self) -> list[ModelMessage]:
        """A copy of the turn's messages."""
        return ModelMessagesTypeAdapter.validate_json(json.dumps(self.messages_json))

    @property
    def prompt(self) -> str | Sequence[UserContent] | None:
        """The prompt with which the turn has begun, if it had one."""
        parts = [part for message in self.messages[:1] for part in message.parts]
        return next((part.content for part in parts if isinstance(part, UserPromptPart)), None)

    @property
    def waiting(self) -> DeferredToolRequests:
        """The tool calls for which the turn has ended early. They can be answered only while it is the last turn."""
        if self.waiting_json is None:  # `History.add` has only got messages
            return DeferredToolRequests(approvals=find_open_calls(self.messages))
        return _REQUESTS.validate_python(self.waiting_json)

    def set_output(self, output: object) -> None:
        self.waiting_json = None
        if isinstance(output, DeferredToolRequests):
            self.waiting_json = _REQUESTS.dump_python(output, mode="json", fallback=_describe)

    def add_messages(self, messages: Sequence[ModelMessage]) -> None:
        self.messages_json += json.loads(ModelMessagesTypeAdapter.dump_json(list(messages), fallback=_describe))


def _describe(value: object) -> str:
    """Replaces a value without a JSON form. An error would lose the whole turn, with the payments in it."""
    _log.warning(f"a message contains a {type(value).__name__}, which has no JSON form: the history stores its repr")
    return repr(value)


def find_last_results(messages: Sequence[ModelMessage]) -> list[ToolReturnPart]:
    """Returns the tool results that follow the last response."""
    requests = list(itertools.takewhile(lambda message: isinstance(message, ModelRequest), reversed(messages)))
    return [part for request in reversed(requests) for part in request.parts if isinstance(part, ToolReturnPart)]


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
