"""Finds a run's own messages, and moves system prompts between messages."""

import dataclasses
from collections.abc import Sequence
from typing import Any

from pydantic_ai import AgentRunResult
from pydantic_ai.messages import ModelMessage, ModelRequest, SystemPromptPart


def find_new_messages(result: AgentRunResult[Any]) -> list[ModelMessage]:
    """Like `new_messages`, but with the messages that a history processor has removed or changed."""
    complete = result.conversation.messages
    if complete == result.all_messages():
        return result.new_messages()
    return [message for message in complete if message.run_id == result.run_id]


def system_parts(messages: Sequence[ModelMessage]) -> list[SystemPromptPart]:
    parts = (part for message in messages for part in message.parts)
    return [part for part in parts if isinstance(part, SystemPromptPart) and part.scope != "request"]


def with_system_parts(messages: list[ModelMessage], parts: list[SystemPromptPart]) -> list[ModelMessage]:
    if not parts:
        return messages
    if messages and isinstance(first := messages[0], ModelRequest):
        return [dataclasses.replace(first, parts=[*parts, *first.parts]), *messages[1:]]
    return [ModelRequest(parts), *messages]
