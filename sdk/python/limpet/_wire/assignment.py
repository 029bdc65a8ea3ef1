"""Everything that a worker sends about one attempt of a method: its start, its text and its end."""

import asyncio
import contextlib
import functools
import itertools
import math
import time
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any

from limpet._base import _log
from limpet._base._times import CallTimes
from limpet._errors import ClusterError, describe_dropped_text
from limpet._wire.call_stream import Kind
from limpet._wire.link import COMPLETED, FAILED, STARTED, Link
from limpet._wire.messages import Message, rpc
from limpet._wire.text_rounds import Text
from limpet._wire.thread import spawn

# Nodes accept a completion without a start, so most attempts need only one report.
_START_DELAY_SECONDS = 0.02
# In a busy worker, short attempts wait for the user's loop. Reports of their starts would only add to the load.
# This delay applies only while the loop keeps beginning attempts. A blocked loop may soon block this thread too.
_QUEUED_START_DELAY_SECONDS = 0.2
_MIN_TIMER_SECONDS = 0.005  # starts that are due at nearly the same time share a message
_BATCH_BYTES = 12_000
_CHUNK_BYTES = 14  # without the text
_DROP_REPORT_SECONDS = 5  # the completion of a call waits for this report


class DelayedStarts:
    """Reports the starts of the attempts that last longer than the delay. One timer serves all attempts of a worker."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._unreported: dict[Assignment, None] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._is_check_planned = False
        self._has_new = False  # since the latest check
        self.latest_begin = 0.0  # when the user's loop has last begun an attempt

    def add(self, assignment: "Assignment") -> None:
        """Unlike the other methods, it can be called from any thread."""
        self._unreported[assignment], self._has_new = None, True
        if not self._is_check_planned:
            self._is_check_planned = True
            self._link.post(self._report_due)

    def discard(self, assignment: "Assignment") -> None:
        self._unreported.pop(assignment, None)

    def report_now(self, assignment: "Assignment") -> None:
        """Does nothing if the start was reported or discarded before."""
        if assignment in self._unreported:
            del self._unreported[assignment]
            self._link.send_report(assignment.action, STARTED)

    def _report_due(self) -> None:
        if self._timer:
            self._timer.cancel()
        self._is_check_planned = False
        now, delay = time.monotonic(), _START_DELAY_SECONDS  # a queued attempt can begin at any moment
        for assignment in self._unreported.copy():
            due = assignment.start_due
            if due != math.inf:
                due = min(due, max(assignment.arrived_at, self.latest_begin) + _START_DELAY_SECONDS)
            if due <= now:
                self.report_now(assignment)
            else:
                delay = min(delay, due - now)
        if self._unreported or self._has_new:  # a timer costs less than a wake-up by the next `add`
            self._is_check_planned, self._has_new = True, False
            self._timer = asyncio.get_running_loop().call_later(max(delay, _MIN_TIMER_SECONDS), self._report_due)


class Assignment:
    """Any thread can create it. `flush` and `next_text` are for the connections' thread, the rest for the user's."""

    def __init__(self, link: Link, starts: DelayedStarts, action: Message) -> None:
        self.action = action
        self.is_cancelled = False
        self._is_dropping = False  # true once all further text is dropped
        self._was_refused = False
        self._dropped_index: int | None = None  # of the first dropped chunk, until it is reported
        self.next_index = itertools.count().__next__
        self.times = CallTimes()
        self.arrived_at = time.monotonic()
        self.start_due = self.arrived_at + _QUEUED_START_DELAY_SECONDS  # the latest time for the report of the start
        self._link = link
        self._starts = starts
        self._unsent: deque[tuple[int, str, bool]] = deque()
        self._sender: asyncio.Task[None] | None = None
        self._flushes = 0
        self._reported: asyncio.Future[None] | None = None  # only commits need it
        starts.add(self)

    def begin(self) -> None:
        """Notes that the user's loop has begun to execute the attempt."""
        now = self._starts.latest_begin = time.monotonic()
        self.start_due = min(self.start_due, now + _START_DELAY_SECONDS)

    def add_text(self, text: str, is_json: bool) -> None:
        if not self._is_dropping:
            self._unsent.append((self.next_index(), text, is_json))
            self._link.post(self._start_sender)

    def drop_text(self) -> None:
        """Drops all text after the chunks that were added so far."""
        if not self._is_dropping:
            self._is_dropping = True
            self._link.post(self._note_drop, self.next_index())

    def _note_drop(self, index: int) -> None:
        if not self._was_refused:
            self._dropped_index = index
            self._start_sender()

    async def flush(self) -> None:
        """Waits until the cluster has accepted or refused all text."""
        self._start_sender()
        if self._sender:
            self._flushes += 1
            self._link.texts.leave(self)
            try:
                await asyncio.wait([self._sender])
            finally:
                self._flushes -= 1

    def next_text(self) -> Text:
        """Returns the oldest chunks that fit into one request. They stay in the queue."""
        chunks: list[dict[str, Any]] = []
        size = 0
        for position in range(len(self._unsent)):  # the user's loop can append meanwhile
            index, text, is_json = self._unsent[position]
            more = len(text.encode()) + _CHUNK_BYTES
            if chunks and size + more > _BATCH_BYTES:
                return Text(self.action, chunks, size, is_full=True)
            chunks.append({"index": index, "text": text, "is_json": is_json})
            size += more
        return Text(self.action, chunks, size, is_full=False)

    def finish(self, kind: int | None, payload: str = "", commit: dict[str, Any] | None = None, **fields: Any) -> None:
        """Reports the end after all text. Without a kind, the attempt has been cancelled, and needs no report."""
        self.start_due = math.inf
        self._link.post(self._end, kind, payload, commit, fields)

    def report_waiter(self) -> Callable[[], Coroutine[Any, Any, Any]]:
        """Returns a function that waits until a node has answered the report of the end. Call it before `finish`.

        The function keeps no input alive.
        """
        self._reported = self._reported or asyncio.Future(loop=self._link.loop)
        return functools.partial(asyncio.wait, (self._reported,))

    def _end(self, kind: int | None, payload: str, commit: dict[str, Any] | None, fields: dict[str, Any]) -> None:
        if kind == FAILED:
            self._starts.report_now(self)
        self._starts.discard(self)
        if kind == COMPLETED and not (self._unsent or self._sender):
            self._link.send_report(self.action, kind, payload, self.times.as_header(), commit, self._reported)
            return
        sending = self._link.send_later(self._report_after_text(kind, payload, commit, fields))
        if reported := self._reported:
            sending.add_done_callback(lambda _: reported.set_result(None))

    async def _report_after_text(
        self, kind: int | None, payload: str, commit: dict[str, Any] | None, fields: dict[str, Any]
    ) -> None:
        await self.flush()
        if kind == COMPLETED:
            await self._link.send_report(self.action, kind, payload, self.times.as_header(), commit)
        elif kind is not None:
            await self._link.report(self.action, kind, payload, self.times.as_header(), **fields)

    def _start_sender(self) -> None:
        if (self._unsent or self._dropped_index is not None) and self._sender is None:
            self._starts.report_now(self)
            self._sender = spawn(self._send_text())

    async def _send_text(self) -> None:
        try:
            while self._unsent and not (self.is_cancelled or self._was_refused):
                # The first word, text that somebody waits for, and a full request don't wait for a round.
                is_urgent = self._unsent[0][0] == 0 or self._flushes or self.next_text().is_full
                stored = 0 if is_urgent else await self._link.texts.join(self)
                batch = [self._unsent.popleft() for _ in range(stored or len(self.next_text().chunks))]
                if not (stored or self.is_cancelled):
                    await self._send_or_drop(batch)
            if self._was_refused:
                self._unsent.clear()
            await self._report_drop()
        finally:
            self._sender = None

    async def _send_or_drop(self, batch: list[tuple[int, str, bool]]) -> None:
        try:
            await self._send_batch(batch)
        except ClusterError as error:
            self._was_refused = self._is_dropping = True
            self._dropped_index = batch[0][0]
            warning = describe_dropped_text(self.action.workflow_run_id, f"the cluster has refused it: {error}")
            asyncio.get_running_loop().call_soon(_log.warning, warning)  # the program's log handler can raise an error
            self._link.log(self.action.task_run_external_id, self.action.retry_count, "WARN", warning)

    async def _report_drop(self) -> None:
        index, self._dropped_index = self._dropped_index, None
        if index is not None and not self.is_cancelled:
            fields = {"task_run_id": self.action.task_run_external_id, "attempt": self.action.retry_count}
            with contextlib.suppress(ClusterError):  # the call must complete even if its readers aren't told
                await self._link.nodes.call("PutText", patience=_DROP_REPORT_SECONDS, dropped_index=index, **fields)

    async def _send_batch(self, batch: list[tuple[int, str, bool]]) -> None:
        chunks = [{"index": index, "text": text, "is_json": is_json} for index, text, is_json in batch]
        fields = {"task_run_id": self.action.task_run_external_id, "attempt": self.action.retry_count, "chunks": chunks}
        request = rpc("PutText").request(**fields).SerializeToString()
        await self._link.nodes.call_quickly("PutText", Kind.TEXT, request, patience=math.inf)
