"""Follows the events and the calls of a key: `limpet.watch`."""

from collections.abc import AsyncIterator
from typing import Any, Self

from limpet._base import _options
from limpet._call import Feed, Transport, declaration_of
from limpet._stored import Stored
from limpet._task import Update


class Updates:
    """The result of `limpet.watch`. It can be used once, with `async with` or `async for`."""

    def __init__(self, transport: Transport, feed: Feed) -> None:
        self._transport = transport
        self._feed = feed
        self._was_opened = self._is_closed = False

    async def __aenter__(self) -> Self:
        if self._was_opened:
            raise RuntimeError("these updates have been opened before: call limpet.watch again")
        self._was_opened = True
        try:
            await self._feed.open()
        except BaseException:
            self._close()
            raise
        return self

    async def __aexit__(self, *error: object) -> None:
        self._close()

    def __aiter__(self) -> AsyncIterator[Update]:
        return self if self._was_opened else self._open_and_iterate()

    async def __anext__(self) -> Update:
        """Returns the next update. A cancellation, as by `asyncio.timeout`, loses no update."""
        if not self._was_opened:
            raise RuntimeError("anext needs open updates: use it inside of async with limpet.watch(...)")
        while not self._is_closed:
            if self._feed.updates:
                return self._feed.updates.popleft()
            await self._feed.wait()
        raise StopAsyncIteration

    async def _open_and_iterate(self) -> AsyncIterator[Update]:
        async with self:
            async for update in self:
                yield update

    def _close(self) -> None:
        self._is_closed = True
        self._feed.close()


def watch(cls: type[Stored[Any]], key: str | int, /, *, after: str | None = None, calls: bool = False) -> Updates:
    """Follows the events of a key: `async with limpet.watch(Chat, "ada") as updates: async for update in updates`.

    The events begin after the cursor `after`, or else with the start of the block. With `calls`, the updates also show
    the running calls and their text. A plain `async for` works too, and closes the stream when the loop ends.

    It reconnects by itself. It raises `ClusterError` after a refusal, or after an outage of two minutes.
    """
    declaration, key = declaration_of(cls), _options.key(key)
    if declaration.cls.state_type is None:
        raise TypeError(f"{cls.__name__} has no events to watch: inherit from limpet.Stored")
    after, calls = _options.text("after", "" if after is None else after, 0), _options.boolean("calls", calls)
    transport = declaration.transport()
    return Updates(transport, transport.watch(declaration.cls, key, after, calls))
