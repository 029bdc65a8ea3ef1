"""Mends answers that were stopped, broken or shortened, so that providers accept them in later requests.

OpenAI's Responses API refuses a reasoning item without the item that has followed it, an item with an ID but without
its reasoning, and IDs from an answer that it hasn't finished. Anthropic's API refuses blank text and a message that
ends with thinking, but needs the thinking before a tool call. Gemini needs the signature of a tool call.
"""

import dataclasses
import itertools
from collections.abc import Sequence

from pydantic_ai.messages import (
    ModelMessage,
    ModelResponse,
    ModelResponsePart,
    NativeToolCallPart,
    NativeToolReturnPart,
    TextPart,
    ThinkingPart,
    ToolCallPart,
)


def mend(messages: Sequence[ModelMessage]) -> list[ModelMessage]:
    """Returns the messages with each damaged answer mended, or removed if nothing is left of it."""
    mended = (mend_answer(one) if isinstance(one, ModelResponse) and _is_damaged(one) else one for one in messages)
    return [message for message in mended if message.parts or message.state == "suspended"]


def mend_answer(answer: ModelResponse) -> ModelResponse:
    """Removes the provider's IDs, the parts that need them, and all reasoning that no tool call follows."""
    last_call = max((index for index, part in enumerate(answer.parts) if isinstance(part, ToolCallPart)), default=0)
    parts: list[ModelResponsePart] = []
    for index, part in enumerate(answer.parts):
        match part:
            case ThinkingPart():
                if index < last_call and not _is_reasoning_item(part):
                    parts.append(part)
            case TextPart():
                if part.content.strip():
                    parts.append(TextPart(part.content))
            case ToolCallPart():
                parts.append(dataclasses.replace(part, id=None))
            case _ if not isinstance(part, NativeToolCallPart | NativeToolReturnPart):
                parts.append(part)
    return dataclasses.replace(answer, parts=parts, provider_response_id=None)


def _is_reasoning_item(part: ModelResponsePart) -> bool:
    """Reports whether a part is from the Responses API. Other APIs use the ID for the kind of reasoning."""
    return isinstance(part, ThinkingPart) and (part.id or "").startswith("rs_")


def _is_damaged(answer: ModelResponse) -> bool:
    if answer.state != "complete":
        return answer.state != "suspended"
    if any(isinstance(part, ThinkingPart) for part in answer.parts[-1:]):  # the model has reached its limit of tokens
        return True
    # A shortened answer of 0.4.0 has no mark. It has lost the ID after its reasoning, or the reasoning before an ID.
    if not any(isinstance(part, ThinkingPart) for part in answer.parts):
        return bool(answer.usage.details.get("reasoning_tokens")) and any(call.id for call in answer.tool_calls)
    pairs = itertools.pairwise(answer.parts)
    return any(_is_reasoning_item(a) and isinstance(b, TextPart | ToolCallPart) and not b.id for a, b in pairs)
