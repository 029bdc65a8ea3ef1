"""Time limits that leave enough time for large messages on a slow link."""

import asyncio
import contextlib
import time
from collections.abc import Awaitable
from typing import TypeVar

from limpet._wire.connection import Connection

T = TypeVar("T")

# The transfers that extend a limit may belong to other calls.
_MAX_EXTENSION_SECONDS = 600


def seconds_left(connection: Connection, limit: float, waited: float) -> float:
    """Returns the rest of a limit, which begins again whenever a transfer makes progress."""
    since_progress = time.monotonic() - connection.progress_at
    return limit - max(min(waited, since_progress), waited - _MAX_EXTENSION_SECONDS)


async def within(connection: Connection, limit: float, work: Awaitable[T]) -> T:
    """Awaits work. It raises `TimeoutError` when `seconds_left` reaches 0."""
    async with asyncio.timeout(None) as timeout:
        with contextlib.closing(_Timer(connection, limit, timeout)):
            return await work


class _Timer:
    def __init__(self, connection: Connection, limit: float, timeout: asyncio.Timeout) -> None:
        self._connection, self._limit, self._timeout = connection, limit, timeout
        self._began = time.monotonic()
        self._handle = asyncio.get_running_loop().call_later(limit, self._check)

    def close(self) -> None:
        self._handle.cancel()

    def _check(self) -> None:
        if (left := seconds_left(self._connection, self._limit, time.monotonic() - self._began)) > 0:
            self._handle = asyncio.get_running_loop().call_later(left, self._check)
        else:
            self._timeout.reschedule(0)
