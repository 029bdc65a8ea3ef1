"""Durable agents with Pydantic AI: the capability `Durability`, a stored `History`, and a `Chat` for pages."""

# This import raises a clear error if Pydantic AI is missing or too old, so it must come first.
from limpet.pydantic_ai import _requirements as _requirements

# isort: split
from limpet.pydantic_ai._chat import Chat
from limpet.pydantic_ai._durability import Durability, StopOn
from limpet.pydantic_ai._history import History
from limpet.pydantic_ai._turn import Turn

__all__ = ["Chat", "Durability", "History", "StopOn", "Turn"]
