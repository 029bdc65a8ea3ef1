"""Receives the results and the text of runs."""

import asyncio
import contextlib
from collections.abc import Callable

from limpet._base._values import decode_streamed
from limpet._errors import ClusterError
from limpet._task import Chunk
from limpet._wire.connection import Connection, Stream
from limpet._wire.level import describe_old_node
from limpet._wire.messages import Message, rpc
from limpet._wire.nodes import Nodes
from limpet._wire.thread import spawn

# A caller gives up if no node has answered for this time.
PATIENCE_SECONDS = 120
_IDLE_SECONDS = 5
_STREAM_EVENT = 6


class Results:
    """One stream for the results of all runs.

    It is also open while a trigger waits for its answer. A node that has lost the others delays a trigger for 8 s, but
    ends its streams after 2 s, and so all calls go to another node sooner.
    """

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self._waiters: dict[str, list[asyncio.Future[Message]]] = {}
        self._stream: Stream | None = None
        self._reader: asyncio.Task[None] | None = None
        self._was_used = False

    def keep_open(self) -> None:
        self._was_used = True
        if self._reader is None:
            self._reader = spawn(self._read())
            asyncio.get_running_loop().call_later(_IDLE_SECONDS, self._close_if_idle, self._reader)

    async def wait(self, run_id: str) -> Message:
        """Returns the WorkflowRunEvent of a run."""
        waiter = asyncio.get_running_loop().create_future()
        self._waiters.setdefault(run_id, []).append(waiter)
        self.keep_open()
        self._subscribe(run_id)
        try:
            return await waiter
        finally:
            self._waiters[run_id].remove(waiter)
            if not self._waiters[run_id]:
                del self._waiters[run_id]

    def _close_if_idle(self, reader: asyncio.Task[None]) -> None:
        if reader is not self._reader:
            return
        if self._was_used or self._waiters:
            self._was_used = False
            asyncio.get_running_loop().call_later(_IDLE_SECONDS, self._close_if_idle, reader)
        else:
            self._reader = self._stream = None
            reader.cancel()

    def _subscribe(self, run_id: str) -> None:
        if self._stream:
            self._stream.send(rpc("SubscribeToWorkflowRuns").request(workflow_run_id=run_id).SerializeToString())

    async def _read(self) -> None:
        try:
            await self._nodes.retry(self._read_from, patience=PATIENCE_SECONDS)
        except ClusterError as error:
            self._reader = self._stream = None
            for run_id, waiters in self._waiters.items():
                for waiter in waiters:
                    if not waiter.done():
                        waiter.set_exception(cannot_wait(run_id, error))

    async def _read_from(self, connection: Connection) -> None:
        method = rpc("SubscribeToWorkflowRuns")
        with contextlib.closing(await connection.start(method.path)) as stream:
            self._stream = stream
            for run_id in self._waiters:
                self._subscribe(run_id)
            while True:
                event = method.response.FromString(await stream.receive())
                for waiter in self._waiters.get(event.workflow_run_id, ()):
                    if not waiter.done():
                        waiter.set_result(event)


def cannot_wait(run_id: str, error: ClusterError) -> ClusterError:
    return ClusterError(f"can't wait for the run {run_id}, which may continue: {error}")


class TextReader:
    """Passes each chunk of a run on once, although each new subscription repeats all chunks.

    The position of a chunk is the number of its text, from 1, and its index. The number follows from the attempt that
    has begun the text.
    """

    def __init__(self, run_id: str, deliver: Callable[[Chunk], object], latest_attempt: bool = False) -> None:
        self._run_id = run_id
        self._deliver = deliver
        self._latest_attempt = latest_attempt
        self._last = (0, -1)  # the position of the latest delivered chunk
        self._attempt = 0  # the attempt that the task had then
        self._has_text = False  # whether text was delivered since the latest mark of a new attempt

    async def read_from(self, connection: Connection) -> None:
        """Returns when the run has ended."""
        method = rpc("SubscribeToWorkflowEvents")
        with contextlib.closing(await connection.start(method.path)) as stream:
            # After the first chunk, the position skips the earlier attempts, and the begun text must stay complete.
            omits_earlier = self._latest_attempt and not self._last[0]
            fields = {"limpet_latest_attempt": omits_earlier, "limpet_with_drops": True}
            stream.send(method.request(workflow_run_id=self._run_id, **fields).SerializeToString(), is_last=True)
            while not (event := method.response.FromString(await stream.receive())).hangup:
                if event.retry_count > self._attempt:
                    self._mark_new_attempt()
                if event.event_type == _STREAM_EVENT:
                    self._add(event)

    def _add(self, event: Message) -> None:
        if not event.HasField("limpet_text_attempt"):  # the text of a later attempt would look like a repetition
            raise ClusterError(describe_old_node("it doesn't name the attempt of a chunk"))
        position = event.limpet_text_attempt + 1, event.event_index
        is_same_text = position[0] == self._last[0]
        is_repetition, is_discarded = position <= self._last, is_same_text and not self._has_text
        if is_repetition or is_discarded:
            return
        if not is_same_text:
            self._mark_new_attempt()
        missing = position[1] - (self._last[1] + 1 if is_same_text else 0)
        self._last, self._attempt, self._has_text = position, event.retry_count, True
        if event.limpet_is_dropped:
            self._deliver(Chunk("", missing=missing, dropped=True))
        elif event.limpet_is_json:
            self._deliver(Chunk("", missing=missing, value=decode_streamed(event.event_payload)))
        else:
            self._deliver(Chunk(event.event_payload, missing=missing))

    def _mark_new_attempt(self) -> None:
        if self._has_text:
            self._has_text = False
            self._deliver(Chunk("", restart=True))
