"""The messages and chunks of the AI SDK's `useChat`.

Pydantic AI's `dump_messages` can't restore what a page has built from the chunks: it lacks custom events, rejected
answers and the user's decisions. So `Chat` applies each chunk as the page does, and stores the result with the turn.
"""

import copy
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import Any

from pydantic_ai.messages import ModelMessage, ModelRequest, ModelResponse, ToolReturnPart, UserPromptPart
from pydantic_ai.ui.vercel_ai import VercelAIAdapter, VercelAIEventStream
from pydantic_ai.ui.vercel_ai.response_types import BaseChunk

from limpet.pydantic_ai._turn import DECLINED, NOT_FINISHED, Json, Turn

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
                part |= _pick(chunk, "providerMetadata", *["id"] * (kind == "reasoning-start"))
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

    def closing_chunks(self, *, is_waiting: bool) -> list[Json]:
        """Returns the chunks that end unfinished parts. With `is_waiting`, tool calls stay open for the user."""
        chunks: list[Json] = [{"type": f"{part['type']}-end", "id": key} for key, (part, _) in self._texts.items()]
        for part in self.parts:
            call = _pick(part, "toolCallId")
            if not call or part["state"] not in _OPEN_STATES:
                continue
            if part["state"] == "input-streaming":
                name = part["type"].removeprefix("tool-")
                chunks.append({"type": "tool-input-error", **call, "toolName": name, "input": {}})
                chunks[-1]["errorText"] = NOT_FINISHED
            elif part.get("approval", {}).get("approved") is False:
                chunks.append({"type": "tool-output-denied", **call})
            elif not is_waiting:
                chunks.append({"type": "tool-output-error", **call, "errorText": NOT_FINISHED})
        return chunks


def _pick(source: Json, *names: str) -> Json:
    return {name: source[name] for name in names if name in source}


def _merge(old: Any, new: Any) -> Any:
    if isinstance(old, dict) and isinstance(new, dict):
        return old | {name: _merge(old.get(name), value) for name, value in new.items()}
    return new


@dataclass
class ChunkStream(VercelAIEventStream[Any, Any]):
    """Makes the same chunks in each attempt, and leaves the end of a failed or stopped answer to `Chat`."""

    answer: Answer = field(kw_only=True)
    error: Exception | None = None

    def new_message_id(self) -> str:
        self.message_id = str(len(self.answer.parts))
        return self.message_id

    async def on_error(self, error: Exception) -> AsyncIterator[BaseChunk]:
        self.error = error
        async for chunk in super().on_error(error):
            yield chunk


def encode_chunk(chunk: BaseChunk) -> Json:
    encoded = chunk.model_dump(mode="json", by_alias=True, exclude_none=True)
    if encoded["type"] in ("text-delta", "reasoning-delta"):
        encoded.pop("providerMetadata", None)  # some models repeat it in each token, and the part's end has it too
    elif encoded["type"] == "tool-output-available":
        encoded.setdefault("output", None)
    return encoded


def show_turn(turn: Turn, *, is_last: bool) -> list[Json]:
    """Returns the user message and the assistant message of a turn, as far as they have content."""
    question, answer = question_of(turn), answer_of(turn)
    if not is_last:  # the next turn has declined the open calls
        for part in answer["parts"]:
            if part.get("state") == "approval-requested":
                part |= {"state": "output-denied", "approval": part["approval"] | {"approved": False}}
            elif part.get("state") == "input-available":
                part |= {"state": "output-error", "errorText": DECLINED}
    return [message for message in (question, answer) if any(map(_has_content, message["parts"]))]


def _has_content(part: Json) -> bool:
    return bool(part["type"] != "step-start")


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
    external = {call.tool_call_id for call in turn.waiting.calls}
    for part in parts:
        if part.get("state") == "approval-requested" and part["toolCallId"] in external:
            part["state"] = "input-available"
            del part["approval"]
        elif "approval" in part:
            part["approval"]["id"] = part["toolCallId"]  # the library draws a random ID for a denied call
    return {"id": turn.answer_id, "role": "assistant", "parts": parts}


def _dump(messages: list[ModelMessage], role: str) -> list[Json]:
    shown = VercelAIAdapter.dump_messages(messages, sdk_version=7)
    parts = (part for message in shown if message.role == role for part in message.parts)
    return [part.model_dump(mode="json", by_alias=True, exclude_none=True) for part in parts]
