"""`Turn`, the item of a `History`."""

import itertools
import json
from collections.abc import Callable, Iterator, Sequence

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

from limpet._base import _log
from limpet.pydantic_ai._json import Json, escape, unescape
from limpet.pydantic_ai._shortening import shorten

DECLINED = "The user has sent a new message instead of answering, so the tool call was not executed."
NOT_FINISHED = "The tool call was interrupted before a result was produced."
UNKNOWN = (
    "The outcome is unknown: this tool call has ended without a result, and may or may not have taken effect. "
    "Do not repeat the call. Tell the user that it must be checked."
)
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
        """The tool calls that wait for an approval or a result. Only the last turn can get these."""
        if self.waiting_json is None:  # `History.add` may have stored messages without a run's output
            return DeferredToolRequests(approvals=find_open_calls(self.messages))
        return _REQUESTS.validate_python(unescape(self.waiting_json))

    def set_output(self, output: object) -> None:
        self.waiting_json = None
        if isinstance(output, DeferredToolRequests):
            self.waiting_json = escape(_REQUESTS.dump_python(output, mode="json", fallback=_describe))

    def add_messages(self, messages: Sequence[ModelMessage]) -> None:
        for message in messages:
            try:
                text = ModelMessagesTypeAdapter.dump_json([message], fallback=_describe)
                ModelMessagesTypeAdapter.validate_json(text)  # an unreadable message would fail each later turn
            except ValueError as error:
                _log.warning(f"the history shortens a message that it can't store: {error!s:.300}")
                text = ModelMessagesTypeAdapter.dump_json(shorten([message]), fallback=_describe)
            self.messages_json += escape(json.loads(text))

    def messages_for_model(self) -> list[ModelMessage]:
        """Shortens unanswered messages, because content that the provider refuses would fail each later turn."""
        messages = self.messages
        if not self.is_unanswered:
            return messages
        start = len(messages) - len(_find_last_requests(messages))
        return messages[:start] + shorten(messages[start:])

    def smaller_forms(self) -> Iterator["Turn"]:
        """Yields ever smaller replacements: without the page's copies, with short parts, and with only a note."""
        bare = self.model_copy(update={"question": None, "answer": None})
        if self.question and self.answer:
            yield bare.model_copy(update={"answer": self.answer})
            yield bare.model_copy(update={"question": self.question})
        yield bare

        _log.warning(f"the turn of the call {self.call} can't be stored whole, so the history shortens it")
        messages, waiting = shorten(self.messages), self.waiting_json
        if find_open_calls(messages) != find_open_calls(self.messages):  # nobody may approve a call without its input
            messages, waiting = messages + close_open_calls(messages, interrupt), None
        note: list[ModelMessage] = [
            ModelRequest([UserPromptPart("[This message was removed.]")]),
            ModelResponse([TextPart("[This turn was too large to store. Its tools may have taken effect.]")]),
        ]
        for kept, waiting_json in ((messages, waiting), (note, None)):
            turn = bare.model_copy(update={"messages_json": [], "waiting_json": waiting_json})
            turn.add_messages(kept)
            yield turn


def _describe(value: object) -> str:
    """Replaces a value without a JSON form. An error would lose the whole turn, with the payments in it."""
    _log.warning(f"a message contains a {type(value).__name__}, which has no JSON form: the history stores its repr")
    return repr(value)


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
