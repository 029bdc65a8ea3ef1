"""The events and the watchers of one key in a `FakeCluster`."""

import asyncio
import re
import uuid
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime, timedelta

from limpet._base._values import decode_streamed
from limpet._errors import ClusterError
from limpet._task import Update

_MAX_EVENTS = 1000
_MAX_BYTES = 1 << 20
_KEEP = timedelta(hours=1)


class FakeEvents:
    def __init__(self, clock: Callable[[], datetime]) -> None:
        self.feeds: set[FakeFeed] = set()
        self._clock = clock
        self._key = uuid.uuid4().hex[:8]
        self._stream = 0
        self._is_open = True  # the stream began without data, so its cursor with the number 0 fits any later stream
        # The open cursor of a call that has begun a stream fits only that stream. Keys and values are prefixes.
        self._begun_streams: dict[str, str] = {}
        self._has_data = False  # state or timers
        self._number = 0  # of the latest event, which may have been removed
        self._kept: deque[tuple[str, datetime]] = deque()  # with the times of their commits
        self._kept_bytes = 0

    @property
    def cursor(self) -> str:
        return f"{self._prefix}.{self._number}"

    @property
    def _prefix(self) -> str:
        return f"{self._key}{'_' if self._is_open else '-'}{self._stream}"

    @property
    def _has_position(self) -> bool:
        return self._number > 0 or not self._is_open

    def commit(self, events: Sequence[str], *, destroys: bool, has_data: bool) -> None:
        """Publishes the events of a completed call. `has_data` says whether the call has left state or timers."""
        self._has_data = has_data
        had_position, prefix = self._has_position, self._prefix
        if destroys:
            (self._clear if events else self._begin_stream)()
        for event in events:
            self._number += 1
            self._kept.append((event, self._clock()))
            self._kept_bytes += len(event.encode())
            for feed in self.feeds:
                feed.add(Update("event", value=decode_streamed(event), cursor=self.cursor))
        self.remove_old_events()
        if not self._has_position:
            self._stream += 1  # the next call gets a cursor of its own
        elif not had_position:
            self._begun_streams[prefix] = self._prefix

    def _clear(self) -> None:
        self._kept.clear()
        self._kept_bytes = 0

    def replace(self, *, is_import: bool) -> None:
        """Ends the stream after a deletion or an import. An import counts as an event that is gone."""
        self._has_data = is_import
        self._begin_stream(int(is_import))

    def _begin_stream(self, number: int = 0) -> None:
        needs_reset = self._has_position or number > 0
        self._clear()
        self._stream, self._is_open, self._number = self._stream + 1, not self._has_data, number
        if needs_reset:
            for feed in self.feeds:
                feed.add(Update("reset", cursor=self.cursor))

    def show_call(self, update: Update) -> None:
        for feed in self.feeds:
            if feed.has_calls:
                feed.add(update)

    def read_after(self, cursor: str) -> list[Update]:
        if not (parts := re.fullmatch(r"(.+)\.([0-9]+)", cursor)):
            raise ClusterError(f"after is {cursor!r}: must be a cursor of this key")
        first, after = self._number - len(self._kept) + 1, int(parts[2])
        is_open = after == 0 and parts[1].startswith(f"{self._key}_") and parts[1] not in self._begun_streams
        fits_stream = is_open or self._begun_streams.get(parts[1], parts[1]) == self._prefix
        if not fits_stream or not first - 1 <= after <= self._number:
            return [Update("reset", cursor=self.cursor)]
        return [
            Update("event", value=decode_streamed(event), cursor=f"{self._prefix}.{number}")
            for number, (event, _) in enumerate(self._kept, first)
            if number > after
        ]

    def remove_old_events(self) -> None:
        """Applies the limits. A key has a position only while it has data or events, so this can begin a stream."""
        kept, expired_at = self._kept, self._clock() - _KEEP
        while kept and (len(kept) > _MAX_EVENTS or self._kept_bytes > _MAX_BYTES or kept[0][1] <= expired_at):
            self._kept_bytes -= len(kept.popleft()[0].encode())
        if self._has_position != (self._has_data or bool(kept)):
            self._begin_stream()


class FakeFeed:
    """Implements `Feed`. `running_calls` returns the updates that show the calls which are already running."""

    def __init__(
        self, events: FakeEvents, after: str, has_calls: bool, running_calls: Callable[[], Iterable[Update]]
    ) -> None:
        self.updates: deque[Update] = deque()
        self.has_calls = has_calls
        self._events = events
        self._after = after
        self._running_calls = running_calls
        self._changed = asyncio.Event()
        self._has_cluster = True

    async def open(self) -> None:
        self.updates += self._events.read_after(self._after) if self._after else ()
        self.updates += self._running_calls() if self.has_calls else ()
        self._events.feeds.add(self)

    async def wait(self) -> None:
        if not self.updates:
            if not self._has_cluster:
                raise ClusterError("the FakeCluster has ended")
            self._changed.clear()
            await self._changed.wait()

    def close(self) -> None:
        self._events.feeds.discard(self)
        self._changed.set()

    def add(self, update: Update) -> None:
        self.updates.append(update)
        self._changed.set()

    def lose_cluster(self) -> None:
        self._has_cluster = False
        self._changed.set()
