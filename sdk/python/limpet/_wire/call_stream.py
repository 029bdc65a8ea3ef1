"""Carries small triggers, reports and chunks in one stream, because a separate gRPC call costs far more."""

import asyncio
import enum
import itertools
import time
from collections.abc import Callable

from limpet._base import _log
from limpet._wire.connection import Code, Connection, RpcError, Stream, StreamEndedError
from limpet._wire.messages import Message, message_type, rpc
from limpet._wire.thread import spawn

# The limits of a node.
_MAX_OPEN_CALLS = 4096
_MAX_REQUEST_BYTES = 16_000
_MAX_FRAME_BYTES = 60_000
_ENVELOPE_BYTES = 64
# A node lets one stream send only 64 KiB for each round trip, so further calls are faster if they are separate.
_MAX_UNSENT_BYTES = 128 << 10

# Gets the StreamedAnswer of a call, or its error. It must not raise an exception.
OnOutcome = Callable[[Message | RpcError], object]


class Kind(enum.IntEnum):
    TRIGGER = 1
    TRIGGER_AND_WAIT = 2
    REPORT = 3
    TEXT = 5
    COMMIT = 6
    STEP = 7


class CallStream:
    """The stream of one connection. It is only an optimisation: agents refuse it, and no call waits for it."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._stream: Stream | None = None  # set while the node has confirmed a stream
        self._open_at = 0.0  # the earliest time for the next stream
        self._ids = itertools.count(1)
        self._open_calls: dict[int, tuple[float, OnOutcome]] = {}  # with their start times, the oldest first
        self._frame = rpc("StreamCalls").request()
        self._frame_bytes = 0

    def accepts(self, kind: Kind, request: bytes) -> bool:
        if self._stream is None:
            if time.monotonic() >= self._open_at:
                self._open_at = float("inf")
                spawn(self._run())
            return False
        return (
            len(request) <= _MAX_REQUEST_BYTES
            and len(self._open_calls) < _MAX_OPEN_CALLS
            and len(self._stream.unsent) < _MAX_UNSENT_BYTES
        )

    @property
    def has_open_calls(self) -> bool:
        return bool(self._open_calls)

    def longest_wait(self) -> float:
        """Returns the age of the oldest call without an answer, in seconds."""
        for began, _ in self._open_calls.values():
            return time.monotonic() - began
        return 0

    async def call(self, kind: Kind, request: bytes, incarnation: str, times: str) -> Message:
        """Makes a call that the stream accepts, and returns its StreamedAnswer."""
        waiter: asyncio.Future[Message | RpcError] = asyncio.get_running_loop().create_future()

        def wake(outcome: Message | RpcError) -> None:
            if not waiter.cancelled():
                waiter.set_result(outcome)

        self.send(kind, request, incarnation, times, wake)
        outcome = await waiter
        if isinstance(outcome, RpcError):
            raise outcome
        return outcome

    def send(self, kind: Kind, request: bytes, incarnation: str, times: str, on_outcome: OnOutcome) -> None:
        """Like `call`, but it needs no task."""
        if self._frame_bytes + len(request) > _MAX_FRAME_BYTES:
            self._send_frame()
        if not self._frame_bytes:
            self._connection.call_before_write(self._send_frame)
        number = next(self._ids)
        self._frame.calls.add(id=number, kind=kind, request=request, incarnation=incarnation, call_times=times)
        self._frame_bytes += len(request) + len(times) + _ENVELOPE_BYTES
        self._open_calls[number] = time.monotonic(), on_outcome

    def _deliver_frame(self, frame: bytes) -> None:
        for answer in rpc("StreamCalls").response.FromString(frame).answers:
            self._deliver(answer)

    def _deliver(self, answer: Message) -> None:
        if (call := self._open_calls.pop(answer.id, None)) is None:
            return
        _, on_outcome = call
        if answer.status:
            status = message_type("Status").FromString(answer.status)
            on_outcome(RpcError(status.code, status.message))
            return
        for warning in answer.warnings:  # an exception in the program's log handler must not end the connection
            asyncio.get_running_loop().call_soon(_log.warn_once, warning)
        on_outcome(answer)

    def _send_frame(self) -> None:
        frame, self._frame, self._frame_bytes = self._frame, rpc("StreamCalls").request(), 0
        if self._stream and frame.calls:
            self._stream.send(frame.SerializeToString())

    async def _run(self) -> None:
        method, stream = rpc("StreamCalls"), None
        try:
            stream = await self._connection.start(method.path)
            await stream.receive()  # the node's confirmation
            self._stream = stream
            stream.on_message = self._deliver_frame
            while True:  # reads the messages that have arrived before, and then waits for the end
                self._deliver_frame(await stream.receive())
        except RpcError as error:
            self._open_at = time.monotonic() + (60 if error.code == Code.UNIMPLEMENTED else 1)
            self._stream, calls, self._open_calls = None, self._open_calls, {}
            self._send_frame()  # drops it
            for _, on_outcome in calls.values():  # the outcome is unknown, whatever has ended the stream
                on_outcome(StreamEndedError(f"the stream for calls has ended: {error.detail}"))
            if stream:
                stream.close()
