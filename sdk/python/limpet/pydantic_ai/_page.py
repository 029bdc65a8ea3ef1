"""The messages and chunks of the AI SDK's `useChat`.

Pydantic AI's `dump_messages` can't restore the message that a page has built: it lacks custom events, rejected
answers and the user's decisions. So `Chat` applies each chunk as the page does, and stores the result with the turn.
"""

import copy
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

from pydantic_ai.messages import ModelMessage, ModelRequest, ModelResponse, ToolReturnPart, UserPromptPart
from pydantic_ai.ui import NativeEvent
from pydantic_ai.ui.vercel_ai import VercelAIAdapter, VercelAIEventStream
from pydantic_ai.ui.vercel_ai.response_types import BaseChunk

from limpet.pydantic_ai._json import Json, for_page
from limpet.pydantic_ai._turn import DECLINED, NOT_FINISHED, Turn, approval_id

_OPEN_STATES = ("input-streaming", "input-available", "approval-requested", "approval-responded")
_TOOL_STATES = {
    "tool-input-start": "input-streaming",
    "tool-input-available": "input-available",
    "tool-input-error": "output-error",
    "tool-approval-request": "approval-requested",
    "tool-output-available": "output-available",
    "tool-output-error": "output-error",
    "tool-output-denied": "output-denied",
}


class Answer:
    """An assistant message that grows from chunks, like `processUIMessageStream` of the AI SDK."""

    def __init__(self, message: Json) -> None:
        self.message = copy.deepcopy(message)
        self.parts: list[Json] = self.message["parts"]
        self._texts: dict[str, tuple[Json, list[str]]] = {}  # the unfinished parts with their deltas, by ID

    def apply(self, chunk: Json) -> None:
        match kind := chunk["type"]:
            case "start-step":
                self.parts.append({"type": "step-start"})
            case "text-start" | "reasoning-start":
                part = {"type": kind.removesuffix("-start"), "text": "", "state": "streaming"}
                part |= _pick(chunk, "providerMetadata") | ({"id": chunk["id"]} if kind == "reasoning-start" else {})
                self.parts.append(part)
                self._texts[chunk["id"]] = part, []
            case "text-delta" | "reasoning-delta":
                self._texts[chunk["id"]][1].append(chunk["delta"])
            case "text-end" | "reasoning-end":
                part, deltas = self._texts.pop(chunk["id"])
                part |= {"text": "".join(deltas), "state": "done", **_pick(chunk, "providerMetadata")}
            case "file" | "source-url" | "source-document":
                self.parts.append(chunk)
            case "message-metadata":
                self.message["metadata"] = _merge(self.message.get("metadata"), chunk["messageMetadata"])
            case _ if kind in _TOOL_STATES:
                self._apply_to_tool(chunk)
            case _ if kind.startswith("data-") and not chunk.get("transient"):
                same = (part for part in self.parts if (part["type"], part.get("id")) == (kind, chunk["id"]))
                if "id" in chunk and (earlier := next(same, None)):
                    earlier["data"] = chunk.get("data")
                else:
                    self.parts.append(chunk)

    def _apply_to_tool(self, chunk: Json) -> None:
        kind, call_id = chunk["type"], chunk["toolCallId"]
        part = self.find_tool(call_id, only_last_step=kind.startswith("tool-input"))
        if part is None:
            if "toolName" not in chunk:
                return
            self.parts.append(part := {"type": f"tool-{chunk['toolName']}", "toolCallId": call_id})
        part["state"] = _TOOL_STATES[kind]
        if kind == "tool-approval-request":
            part["approval"] = {"id": chunk["approvalId"]}
        part |= _pick(chunk, "input", "output", "errorText", "providerExecuted")
        if "providerMetadata" in chunk:
            is_result = part["state"].startswith("output")
            part["resultProviderMetadata" if is_result else "callProviderMetadata"] = chunk["providerMetadata"]

    def find_tool(self, call_id: str, *, only_last_step: bool = False) -> Json | None:
        """Returns the latest part of a tool call. Some models use the same ID in each step."""
        for part in reversed(self.parts):
            if part.get("toolCallId") == call_id:
                return part
            if only_last_step and part["type"] == "step-start":
                break
        return None

    def place_delta(self, chunk: Json) -> list[Json]:
        """Returns the chunks for a delta. If a model goes back to a finished part, the page needs a new part."""
        kind = chunk["type"].removesuffix("-delta")
        for key, (part, _) in reversed(self._texts.items()):
            if part["type"] == kind and (key == chunk["id"] or part is self.parts[-1]):
                return [chunk | {"id": key}]
        key = str(len(self.parts))
        return [{"type": f"{kind}-start", "id": key}, chunk | {"id": key}]

    def end_texts(self) -> list[Json]:
        """Returns the chunks that end the unfinished text and reasoning."""
        return [{"type": f"{part['type']}-end", "id": key} for key, (part, _) in self._texts.items()]

    def end_tools(self, *, is_waiting: bool) -> list[Json]:
        """Returns the chunks that end unfinished tool calls. With `is_waiting`, complete calls stay open."""
        chunks: list[Json] = []
        error = {"errorText": NOT_FINISHED}
        for part in self.parts:
            call = _pick(part, "toolCallId")
            if not call or part["state"] not in _OPEN_STATES:
                continue
            if part["state"] == "input-streaming":
                name = part["type"].removeprefix("tool-")
                chunks.append({"type": "tool-input-error", **call, "toolName": name, "input": {}, **error})
            elif part.get("approval", {}).get("approved") is False:
                chunks.append({"type": "tool-output-denied", **call})
            elif not is_waiting:
                chunks.append({"type": "tool-output-error", **call, **error})
        return chunks


def _pick(source: Json, *names: str) -> Json:
    return {name: source[name] for name in names if name in source}


def _merge(old: Any, new: Any) -> Any:
    if isinstance(old, dict) and isinstance(new, dict):
        return old | {name: _merge(old.get(name), value) for name, value in new.items()}
    return new


@dataclass
class _EventStream(VercelAIEventStream[Any, Any]):
    answer: Answer = field(kw_only=True)
    error: Exception | None = None

    def new_message_id(self) -> str:
        """Returns the position of the next part, because a random ID would differ in each attempt."""
        self.message_id = str(len(self.answer.parts))
        return self.message_id

    async def on_error(self, error: Exception) -> AsyncIterator[BaseChunk]:
        self.error = error
        async for chunk in super().on_error(error):
            yield chunk


class AnswerWriter:
    """Streams the events of a run as chunks, and applies the chunks to the answer."""

    def __init__(self, answer: Answer, run_id: str, stream: Callable[[Any], Awaitable[None]]) -> None:
        self._answer, self._run_id, self._stream = answer, run_id, stream
        self._text_id = ""  # of the latest chunk text-start
        self._is_in_step = False
        # The library has no such chunk after a stop. With this reason, the page sends nothing by itself.
        self.finish_chunk: Json = {"type": "finish", "finishReason": "interrupted"}

    async def write(self, events: AsyncIterator[NativeEvent]) -> None:
        """Streams all chunks except for the ending. It raises the error of `events`, unless that is `RunCancelled`."""
        source = _EventStream(sdk_version=7, server_message_id=self._answer.message["id"], answer=self._answer)
        async for item in source.transform_stream(events):
            chunk = item.model_dump(mode="json", by_alias=True, exclude_none=True)
            match chunk["type"]:
                case "text-delta" | "reasoning-delta":
                    chunk.pop("providerMetadata", None)  # some models repeat it in each token; the part's end has it
                    await self._send(*self._answer.place_delta(chunk))
                case "tool-output-available":
                    await self._send({"output": None} | chunk)
                case "tool-approval-request":
                    await self._send(chunk | {"approvalId": approval_id(self._run_id, chunk["toolCallId"])})
                case "start-step":
                    await self._end_step()
                    self._is_in_step = True
                    await self._send(chunk)
                case "finish":
                    self.finish_chunk = for_page(chunk)
                case "finish-step" | "error" | "abort" | "done":
                    pass
                case _:
                    await self._send(chunk)
        if source.error:
            raise source.error

    async def close(self, *, is_waiting: bool) -> None:
        """Ends the unfinished parts and the last step. With `is_waiting`, tool calls stay open for the user."""
        await self._send(*self._answer.end_tools(is_waiting=is_waiting))
        await self._end_step()

    async def _end_step(self) -> None:
        if self._is_in_step:
            await self._send(*self._answer.end_texts(), {"type": "finish-step"})

    async def _send(self, *chunks: Json) -> None:
        for chunk in map(for_page, chunks):
            self._answer.apply(chunk)
            if chunk["type"] == "text-start":
                self._text_id = chunk["id"]
            is_plain = chunk["type"] == "text-delta" and chunk["id"] == self._text_id
            await self._stream(chunk["delta"] if is_plain else chunk)


def show_turn(turn: Turn, *, is_last: bool) -> list[Json]:
    """Returns the user message and the assistant message of a turn, as far as they have content."""
    question, answer = for_page([question_of(turn), answer_of(turn)])
    if not is_last:  # the next turn has declined the open calls
        for part in answer["parts"]:
            if part.get("state") == "approval-requested":
                part |= {"state": "output-denied", "approval": part["approval"] | {"approved": False}}
            elif part.get("state") == "input-available":
                part |= {"state": "output-error", "errorText": DECLINED}
    has_content = any(part["type"] != "step-start" and part.get("text") != "" for part in answer["parts"])
    return [message for message, is_shown in ((question, question["parts"]), (answer, has_content)) if is_shown]


def question_of(turn: Turn) -> Json:
    if turn.question:
        return turn.question
    prompt = turn.prompt
    parts = [] if prompt is None else _dump([ModelRequest([UserPromptPart(prompt)])], "user")
    return {"id": turn.question_id, "role": "user", "parts": parts}


def answer_of(turn: Turn) -> Json:
    if turn.answer:
        return copy.deepcopy(turn.answer)
    steps: list[list[ModelMessage]] = []  # each has a response, and the results of its tool calls
    for message in turn.messages:
        if isinstance(message, ModelResponse):
            steps.append([message])
        elif steps:
            steps[-1].append(ModelRequest([part for part in message.parts if isinstance(part, ToolReturnPart)]))
    parts = [part for step in steps for part in [{"type": "step-start"}, *_dump(step, "assistant")]]
    external = {call.tool_call_id for call in turn.waiting_for_model.calls}
    for part in parts:
        if part.get("state") == "approval-requested" and part["toolCallId"] in external:
            part["state"] = "input-available"
            del part["approval"]
        elif "approval" in part:
            part["approval"]["id"] = approval_id(turn.call, part["toolCallId"])
    return {"id": turn.answer_id, "role": "assistant", "parts": for_page(parts)}


def _dump(messages: list[ModelMessage], role: str) -> list[Json]:
    shown = VercelAIAdapter.dump_messages(messages, sdk_version=7)
    parts = (part for message in shown if message.role == role for part in message.parts)
    return [part.model_dump(mode="json", by_alias=True, exclude_none=True) for part in parts]
