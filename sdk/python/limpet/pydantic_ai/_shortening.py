"""Shortens messages that can't be stored, or that a provider may have refused."""

import copy
import dataclasses
import reprlib
from collections.abc import Sequence
from typing import Any

from pydantic_ai.messages import (
    ModelMessage,
    ModelMessagesTypeAdapter,
    ModelResponse,
    SystemPromptPart,
    TextContent,
    TextPart,
    ToolCallPart,
    ToolReturnPart,
    UserContent,
    UserPromptPart,
)

from limpet.pydantic_ai._mending import mend_answer

_MAX_PART_BYTES = 8 << 10
_NO_FILE = "[A file was removed.]"


def shorten(messages: Sequence[ModelMessage]) -> list[ModelMessage]:
    """Returns the messages without files, and with about 8 KiB in each part. Each tool call keeps its result."""
    copies = [mend_answer(one) if isinstance(one, ModelResponse) else copy.copy(one) for one in messages]
    for message in copies:
        message.parts = [short for part in message.parts if (short := _shorten_part(message, part))]
    return copies


def _shorten_part(message: ModelMessage, part: Any) -> Any:
    match part:
        case SystemPromptPart():
            return part
        case UserPromptPart(content=content):
            short = _clip(content) if isinstance(content, str) else list(map(_shorten_content, content))
            return dataclasses.replace(part, content=short)
        case TextPart(content=content):
            return TextPart(_clip(content))
        case ToolCallPart() if not _is_small(message, part):
            return ToolCallPart(part.tool_name, {}, part.tool_call_id, ui_visibility=part.ui_visibility)
        case ToolReturnPart() if part.files or not _is_small(message, part):
            text, call_id = _clip(_text_of(part)), part.tool_call_id
            return ToolReturnPart(part.tool_name, text, call_id, outcome=part.outcome, ui_visibility=part.ui_visibility)
    return part if _is_small(message, part) else None


def _shorten_content(content: UserContent) -> str:
    text = content.content if isinstance(content, TextContent) else content
    return _clip(text) if isinstance(text, str) else _NO_FILE


def _text_of(result: ToolReturnPart) -> str:
    try:
        return result.model_response_str() + (_NO_FILE if result.files else "")
    except ValueError:  # the content has no JSON form
        return reprlib.repr(result.content)


def _is_small(message: ModelMessage, part: Any) -> bool:
    """Reports whether a part is short, and can be stored and read back."""
    try:
        text = ModelMessagesTypeAdapter.dump_json([type(message)([part])])
        return len(text) <= _MAX_PART_BYTES and bool(ModelMessagesTypeAdapter.validate_json(text))
    except ValueError:
        return False


def _clip(text: str) -> str:
    """Also replaces blank texts and halves of characters, which some providers refuse."""
    data = (text if text.strip() else "[empty]").encode(errors="replace")
    return data[:_MAX_PART_BYTES].decode(errors="ignore") + (" [shortened]" if len(data) > _MAX_PART_BYTES else "")
