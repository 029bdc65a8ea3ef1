"""Sends the text of all attempts of a worker together, because a request costs the nodes far more than a word."""

import asyncio
import contextvars
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, Protocol

from limpet._errors import ClusterError
from limpet._wire.messages import Message
from limpet._wire.thread import spawn

# The pause after a round grows by 1 ms for each of its attempts, because the nodes' work grows with them.
_MIN_PAUSE_MS = 40
_MAX_PAUSE_MS = 80
# Every node accepts these sizes in one request.
_MAX_CHUNKS = 1000
_MAX_BYTES = 60_000
_TEXT_BYTES = 48  # without the chunks


class Text(NamedTuple):
    """The oldest unsent chunks of an attempt, and their encoded size."""

    action: Message
    chunks: list[dict[str, Any]]
    size: int
    is_full: bool  # further chunks didn't fit

    def as_request(self) -> dict[str, Any]:
        action = self.action
        return {"task_run_id": action.task_run_external_id, "attempt": action.retry_count, "chunks": self.chunks}


class TextSource(Protocol):
    def next_text(self) -> Text: ...


class TextRounds:
    """Sends the text in rounds. All methods are for the thread of the connections.

    It is only an optimisation: after any error, each attempt repeats its own text, and so learns whether its own
    text was refused.
    """

    def __init__(self, put: Callable[[list[dict[str, Any]]], Awaitable[object]]) -> None:
        self._put = put
        self._waiting: dict[TextSource, asyncio.Future[int]] = {}
        self._is_running = False  # until a round has found no text

    async def join(self, source: TextSource) -> int:
        """Returns the number of chunks that the next round has stored. With 0, the attempt must send its text itself.

        If the worker has been quiet, the result is 0 at once.
        """
        if not self._is_running:
            self._plan_round(0)
            return 0
        self._waiting[source] = asyncio.get_running_loop().create_future()
        return await self._waiting[source]

    def leave(self, source: TextSource) -> None:
        """Ends the wait of an attempt, unless its text is on its way."""
        if stored := self._waiting.pop(source, None):
            _resolve(stored, 0)

    def _plan_round(self, attempts: int) -> None:
        self._is_running = True
        seconds = min(_MIN_PAUSE_MS + attempts, _MAX_PAUSE_MS) / 1000
        asyncio.get_running_loop().call_later(seconds, self._send_round, context=contextvars.Context())

    def _send_round(self) -> None:
        waiting, self._waiting = self._waiting, {}
        if not waiting:
            self._is_running = False
            return
        self._plan_round(len(waiting))
        group: list[tuple[Text, asyncio.Future[int]]] = []
        count = size = 0
        for source, stored in waiting.items():
            text = source.next_text()
            if count + len(text.chunks) > _MAX_CHUNKS or size + text.size + _TEXT_BYTES > _MAX_BYTES:
                spawn(self._send(group))
                group, count, size = [], 0, 0
            group.append((text, stored))
            count += len(text.chunks)
            size += text.size + _TEXT_BYTES
        spawn(self._send(group))

    async def _send(self, group: list[tuple[Text, asyncio.Future[int]]]) -> None:
        is_stored = False
        try:
            if len(group) > 1:
                await self._put([text.as_request() for text, _ in group])
                is_stored = True
        except ClusterError:
            pass  # each attempt repeats its own text
        finally:
            for text, stored in group:
                _resolve(stored, len(text.chunks) if is_stored else 0)


def _resolve(stored: asyncio.Future[int], count: int) -> None:
    if not stored.cancelled():
        stored.set_result(count)
