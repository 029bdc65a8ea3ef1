"""The items of a yielding step: their JSON for the step's record, and their decoded copies for the loop."""

import asyncio
import contextlib
import json
from collections import deque
from typing import Any

from limpet._base._values import dump_compactly
from limpet._errors import StateError
from limpet._state._step_type import StepType


class StepItems:
    """Passes items from the step's function, or from its stored record, to the loop. `add` works in any thread."""

    def __init__(self, item_type: StepType) -> None:
        self.item_type = item_type
        self.unread: deque[Any] = deque()
        self.changed = asyncio.Event()
        self.size = 1  # of the JSON array, in bytes
        self.problem: StateError | None = None  # why the latest item can't be stored
        self._texts: list[str] = []
        self._loop = asyncio.get_running_loop()

    def __len__(self) -> int:
        return len(self._texts)

    def as_json(self) -> str:
        return f"[{','.join(self._texts)}]"

    def add(self, text: str, copy: Any) -> None:
        self._texts.append(text)
        self.size += len(text.encode()) + 1
        self.unread.append(copy)
        if asyncio._get_running_loop() is self._loop:
            self.changed.set()
        else:
            with contextlib.suppress(RuntimeError):  # the thread has outlived the loop
                self._loop.call_soon_threadsafe(self.changed.set)

    def continues_with(self, stored: Any) -> bool:
        """Reports whether stored items begin with the items that the loop has been given so far."""
        return not self._texts or (isinstance(stored, list) and stored[: len(self)] == json.loads(self.as_json()))

    def add_stored(self, stored: Any) -> None:
        """Adds the remaining items of a record. If one doesn't fit its type, it raises `StateError`, and adds none."""
        if not isinstance(stored, list):
            raise StateError("value isn't a list of items, so a step that doesn't yield has stored it")
        texts = [dump_compactly(item) for item in stored[len(self) :]]
        for text, copy in [(text, self.item_type.decode(text)) for text in texts]:
            self.add(text, copy)
