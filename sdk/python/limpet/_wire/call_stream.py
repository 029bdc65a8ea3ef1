"""Carries small triggers, reports and chunks in one stream, because a separate gRPC call costs far more."""

import asyncio
import enum
import itertools
import time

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


class Kind(enum.IntEnum):
    TRIGGER = 1
    TRIGGER_AND_WAIT = 2
    REPORT = 3
    TEXT = 5
    COMMIT = 6


class CallStream:
    """The stream of one connection. It is only an optimisation: agents refuse it, and no call waits for it."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._stream: Stream | None = None  # set while the node has confirmed a stream
        self._accepts_text = False
        self._open_at = 0.0  # the earliest time for the next stream
        self._ids = itertools.count(1)
        self._answers: dict[int, asyncio.Future[Message]] = {}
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
            and len(self._answers) < _MAX_OPEN_CALLS
            and len(self._stream.unsent) < _MAX_UNSENT_BYTES
            and (kind != Kind.TEXT or self._accepts_text)
        )

    async def call(self, kind: Kind, request: bytes, incarnation: str, times: str) -> Message:
        """Makes a call that the stream accepts, and returns its StreamedAnswer."""
        loop = asyncio.get_running_loop()
        if self._frame_bytes + len(request) > _MAX_FRAME_BYTES:
            self._send_frame()
        if not self._frame_bytes:
            loop.call_soon(self._send_frame)
        times = times if self._accepts_text else ""  # older nodes would log a warning about the unknown field
        number = next(self._ids)
        self._frame.calls.add(id=number, kind=kind, request=request, incarnation=incarnation, call_times=times)
        self._frame_bytes += len(request) + len(times) + _ENVELOPE_BYTES
        self._answers[number] = loop.create_future()
        answer = await self._answers[number]
        if answer.status:
            status = message_type("Status").FromString(answer.status)
            raise RpcError(status.code, status.message)
        return answer

    def _send_frame(self) -> None:
        frame, self._frame, self._frame_bytes = self._frame, rpc("StreamCalls").request(), 0
        if self._stream and frame.calls:
            self._stream.send(frame.SerializeToString())

    async def _run(self) -> None:
        method, stream = rpc("StreamCalls"), None
        try:
            stream = await self._connection.start(method.path)
            self._accepts_text = method.response.FromString(await stream.receive()).accepts_text
            self._stream = stream
            while True:
                for answer in method.response.FromString(await stream.receive()).answers:
                    if (waiter := self._answers.pop(answer.id, None)) and not waiter.done():
                        waiter.set_result(answer)
        except RpcError as error:
            self._open_at = time.monotonic() + (60 if error.code == Code.UNIMPLEMENTED else 1)
            self._stream, waiters, self._answers = None, self._answers, {}
            self._send_frame()  # drops it
            for waiter in waiters.values():
                if not waiter.done():  # the outcome is unknown, whatever has ended the stream
                    waiter.set_exception(StreamEndedError(f"the stream for calls has ended: {error.detail}"))
            if stream:
                stream.close()
