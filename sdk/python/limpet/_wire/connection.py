"""One gRPC connection to one node."""

import asyncio
import contextlib
import enum
import math
import socket
import ssl
import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, cast
from urllib.parse import unquote

import h2.config
import h2.connection
import h2.errors
import h2.events
import h2.exceptions
import h2.settings

from limpet._errors import ClusterError

Headers = Sequence[tuple[str, str]]

_WINDOW_BYTES = 16 << 20
_DEFAULT_WINDOW_BYTES = 65535
_PREFIX_BYTES = 5  # before each message: a flag for compression, and the length
_WRITE_BYTES = 64 << 10  # the size of one write, and of the buffer behind which small calls and pings wait
_LARGE_MESSAGE_BYTES = 64 << 10
_SLOW_MESSAGE_SECONDS = 0.25
_PROGRESS_PING = b"progress"  # a node sends it while a message arrives slowly


class Code(enum.IntEnum):
    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


class RpcError(ClusterError):
    def __init__(self, code: int, detail: str) -> None:
        super().__init__(code, detail)
        self.code = Code(code) if 0 <= code < len(Code) else Code.UNKNOWN
        self.detail = detail

    def __str__(self) -> str:
        return f"{self.code.name}: {self.detail}"


class StreamEndedError(RpcError):
    """A stream has ended early, although its connection works. Proxies end long streams."""

    def __init__(self, detail: str = "the stream has ended") -> None:
        super().__init__(Code.UNAVAILABLE, detail)


class Endpoint(NamedTuple):
    """An address of a node as host:port, and one of the IP addresses of its host."""

    address: str
    host: str
    ip: str
    port: int


class Stream:
    """One gRPC call. Its owner must close it."""

    def __init__(self, connection: "Connection", stream_id: int) -> None:
        self.id = stream_id
        self.unsent = bytearray()
        self.unsent_since = 0.0
        self.must_end = False  # true while the end of the requests is unsent
        self.has_large_message = False
        self.warnings: list[str] = []
        self.on_open: Callable[[], object] | None = None  # called when the node has accepted the call
        self.on_message: Callable[[bytes], object] | None = None  # if set, it gets new messages instead of `receive`
        self.is_paced = False  # if true, unread messages use up the stream's window, which then stops the node
        self.withheld_bytes = 0  # of that window
        self._connection = connection
        self._incomplete = bytearray()
        self._incomplete_since = 0.0
        self._messages: deque[bytes] = deque()
        self._has_ended = False
        self._error: RpcError | None = None
        self._changed = asyncio.Event()

    @property
    def has_unread(self) -> bool:
        return bool(self._messages)

    def send(self, message: bytes, *, is_last: bool = False) -> None:
        if not self._has_ended:
            if not self.unsent:
                self.unsent_since = time.monotonic()
            self.unsent += b"\0" + len(message).to_bytes(4, "big") + message
            self.must_end = is_last
            if len(message) > _LARGE_MESSAGE_BYTES:
                self.has_large_message = True
            self._connection.send_later(self)

    async def receive(self) -> bytes:
        """Returns the next message. It raises `RpcError` if the call has ended."""
        while not self._messages:
            if self._has_ended:
                raise self._error or StreamEndedError()
            if self.withheld_bytes:
                self._connection.return_window(self)
            self._changed.clear()
            await self._changed.wait()
        return self._messages.popleft()

    def close(self) -> None:
        self._connection.remove(self)

    def add_data(self, data: bytes) -> None:
        buffer, now = self._incomplete, self._connection.last_read
        if not buffer:
            self._incomplete_since = now
        elif now - self._incomplete_since > _SLOW_MESSAGE_SECONDS:
            self._connection.progress_at = now
        buffer += data
        while len(buffer) >= (end := _PREFIX_BYTES + int.from_bytes(buffer[1:_PREFIX_BYTES], "big")):
            self._messages.append(bytes(buffer[_PREFIX_BYTES:end]))
            del buffer[:end]
            self._incomplete_since = now
        if not self.on_message:
            self._changed.set()

    def deliver_messages(self) -> None:
        while self.on_message and self._messages:
            self.on_message(self._messages.popleft())

    def add_headers(self, headers: Sequence[tuple[bytes, bytes]]) -> None:
        self.warnings += [value.decode(errors="replace") for name, value in headers if name == b"limpet-warning"]
        found = dict(headers)
        if (code := found.get(b"grpc-status", b"")).isdigit():
            self.end(RpcError(int(code), unquote(found.get(b"grpc-message", b""))) if int(code) else None)
        elif (status := found.get(b":status", b"200")) != b"200":
            by_status = {b"400": Code.INVALID_ARGUMENT, b"401": Code.UNAUTHENTICATED, b"403": Code.PERMISSION_DENIED}
            by_status |= {b"404": Code.UNIMPLEMENTED, b"413": Code.RESOURCE_EXHAUSTED}
            detail = f"{self._connection.endpoint.address} has answered with HTTP {status.decode()}, and not with gRPC"
            self.end(RpcError(by_status.get(status, Code.UNAVAILABLE), detail))
        elif self.on_open:
            self.on_open()

    def end(self, error: RpcError | None) -> None:
        if not self._has_ended:
            self._has_ended, self._error = True, error
            self._changed.set()


class _Http2(h2.connection.H2Connection):
    def _receive_goaway_frame(self, frame: Any) -> tuple[list[Any], list[Any]]:
        """h2 itself refuses all frames after a GOAWAY, although the accepted streams may finish."""
        event = h2.events.ConnectionTerminated()
        event.error_code, event.last_stream_id = frame.error_code, frame.last_stream_id
        return [], [event]


class Connection(asyncio.Protocol):
    """When the connection ends, all its calls fail with UNAVAILABLE."""

    def __init__(self, endpoint: Endpoint, headers: Headers) -> None:
        self.endpoint = endpoint
        self.tls: ssl.SSLContext | None = None
        self.last_read = time.monotonic()
        self.progress_at = -math.inf  # the latest progress of a transfer, which is a slow message
        self.filled_at = -math.inf  # the latest large write or late pong, after which the link may be full
        self.accepts_calls = True
        self.is_retired = False  # after a GOAWAY or the last stream ID; running calls can still finish
        self.unary_calls = 0
        self.closed = asyncio.Event()
        self._headers = headers
        self.reason = ""  # why the connection accepts no calls
        # We write all headers ourselves, and the checks of h2 take longer than the rest of a call.
        config = h2.config.H2Configuration(
            validate_outbound_headers=False,
            normalize_outbound_headers=False,
            validate_inbound_headers=False,
            normalize_inbound_headers=False,
        )
        self._h2 = _Http2(config)
        self._streams: dict[int, Stream] = {}
        self._senders: dict[Stream, None] = {}  # streams with unsent data, in the order of their turns
        self._blocked: dict[Stream, None] = {}  # streams that wait for the node's window
        self._is_buffer_full = False
        self._pinged_at = math.inf
        self._is_greeted = False
        self._changed = asyncio.Event()  # set when the node greets, and when a stream or the connection ends
        self._is_write_planned = False
        self._before_write: list[Callable[[], object]] = []

    @classmethod
    async def open(cls, endpoint: Endpoint, token: str, tls: ssl.SSLContext | None, server_name: str) -> "Connection":
        """Returns when the node has greeted, because the port of a frozen process still accepts connections."""
        headers = [
            (":method", "POST"),
            (":scheme", "https" if tls else "http"),
            (":authority", server_name if tls and server_name else endpoint.address),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
            ("user-agent", "limpet-python"),
            ("authorization", f"bearer {token}"),
        ]
        connection = cls(endpoint, headers)
        connection.tls = tls
        name = (server_name or endpoint.host) if tls else None
        loop = asyncio.get_running_loop()
        await loop.create_connection(lambda: connection, endpoint.ip, endpoint.port, ssl=tls, server_hostname=name)
        try:
            await connection._changed.wait()
        finally:
            if not connection._is_greeted:
                connection.close("no greeting")
        if connection.closed.is_set():
            raise ConnectionError("this isn't a node's gRPC port" + ("" if tls else ", or the node needs TLS"))
        return connection

    async def start(self, path: str, headers: Headers = ()) -> Stream:
        while self.accepts_calls and len(self._streams) >= self._h2.remote_settings.max_concurrent_streams:
            self._changed.clear()
            await self._changed.wait()
        try:
            stream = Stream(self, self._h2.get_next_available_stream_id())
            if self.accepts_calls:
                self._h2.send_headers(stream.id, [(":path", path), *self._headers, *headers])
        except h2.exceptions.NoAvailableStreamIDError:
            self._retire("the stream IDs are used up")
        except h2.exceptions.ProtocolError as error:
            self.close(str(error) or type(error).__name__)
        if not self.accepts_calls:
            raise self.error()
        self._streams[stream.id] = stream
        self._plan_write()
        return stream

    def send_later(self, stream: Stream) -> None:
        if stream not in self._blocked:
            self._senders[stream] = None
            self._plan_write()

    def call_before_write(self, function: Callable[[], object]) -> None:
        """Like `call_soon`, but the messages that the function sends need no further turn of the loop."""
        self._before_write.append(function)
        self._plan_write()

    def return_window(self, stream: Stream) -> None:
        """Lets the node send as many bytes as were withheld from a paced stream."""
        size, stream.withheld_bytes = stream.withheld_bytes, 0
        self._h2.increment_flow_control_window(size, stream.id)
        self._plan_write()

    def remove(self, stream: Stream) -> None:
        stream.end(StreamEndedError())
        self._senders.pop(stream, None)
        self._blocked.pop(stream, None)
        if self._streams.pop(stream.id, None):
            self._changed.set()
            if (known := self._h2.streams.get(stream.id)) and not known.closed and not self.closed.is_set():
                self._h2.reset_stream(stream.id, h2.errors.ErrorCodes.CANCEL)
                self._plan_write()

    def ping(self) -> None:
        if not self.closed.is_set():
            self._pinged_at = time.monotonic()
            self._h2.ping(bytes(8))
            self._plan_write()

    def error(self) -> RpcError:
        """Returns the error for the calls that the connection has ended or refused."""
        return RpcError(Code.UNAVAILABLE, f"{self.endpoint.address}: {self.reason}")

    def close(self, reason: str) -> None:
        if not self.closed.is_set():
            self._refuse_calls(reason)
            self.closed.set()
            self._transport.abort()
            for stream in list(self._streams.values()):
                stream.end(self.error())
                self.remove(stream)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(_WRITE_BYTES)
        with contextlib.suppress(AttributeError, OSError):  # not all systems can limit their own buffer
            transport.get_extra_info("socket").setsockopt(
                socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, 2 * _WRITE_BYTES
            )
        self._h2.initiate_connection()
        self._h2.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: _WINDOW_BYTES})
        self._h2.increment_flow_control_window(_WINDOW_BYTES - _DEFAULT_WINDOW_BYTES)
        self._plan_write()

    def connection_lost(self, exc: Exception | None) -> None:
        self.close(f"the connection has ended: {exc}" if exc else "the connection has ended")

    def pause_writing(self) -> None:
        self._is_buffer_full = True

    def resume_writing(self) -> None:
        self._is_buffer_full, self.filled_at = False, time.monotonic()
        self._plan_write()

    def data_received(self, data: bytes) -> None:
        self.last_read = time.monotonic()
        streams: list[Stream | None] = []
        try:
            for event in self._h2.receive_data(data):
                streams.append(self._streams.get(getattr(event, "stream_id", 0)))
                self._handle(event, streams[-1])
            self._senders |= self._blocked
            self._blocked.clear()
        except h2.exceptions.ProtocolError as error:
            self.close(f"the connection has ended: {error}")
        for stream in filter(None, streams):  # only now, because an answer can close the connection
            stream.deliver_messages()
        if not self._is_write_planned:
            self._write()

    def _handle(self, event: Any, stream: Stream | None) -> None:
        if isinstance(event, h2.events.DataReceived):
            size = event.flow_controlled_length
            if stream and stream.is_paced and stream.has_unread and size:
                stream.withheld_bytes += size
                self._h2.increment_flow_control_window(size)  # the other streams of the connection go on
            else:
                self._h2.acknowledge_received_data(size, event.stream_id)
            if stream:
                stream.add_data(event.data)
        elif isinstance(event, h2.events.ResponseReceived | h2.events.TrailersReceived):
            if stream:
                stream.add_headers(event.headers)
        elif isinstance(event, h2.events.StreamEnded | h2.events.StreamReset):
            if stream:
                self.remove(stream)
        elif isinstance(event, h2.events.RemoteSettingsChanged):
            self._is_greeted = True
            self._changed.set()
        elif isinstance(event, h2.events.PingReceived) and event.ping_data == _PROGRESS_PING:
            self.progress_at = self.last_read
        elif isinstance(event, h2.events.PingAckReceived) and self.last_read - self._pinged_at > _SLOW_MESSAGE_SECONDS:
            self.filled_at = self.last_read
        elif isinstance(event, h2.events.ConnectionTerminated):
            self._handle_goaway(event.error_code or 0, event.last_stream_id or 0)

    def _handle_goaway(self, error_code: int, last_accepted_id: int) -> None:
        if error_code:
            self.close(f"the node has closed the connection with the HTTP/2 error {error_code}")
            return
        self._retire("the node is closing the connection")
        for stream in list(self._streams.values()):
            if stream.id > last_accepted_id:
                self.remove(stream)

    def _retire(self, reason: str) -> None:
        self.is_retired = True
        self._refuse_calls(reason)

    def _refuse_calls(self, reason: str) -> None:
        self.accepts_calls, self.reason = False, self.reason or reason
        self._changed.set()

    def _plan_write(self) -> None:
        if not self._is_write_planned:
            self._is_write_planned = True
            asyncio.get_running_loop().call_soon(self._write)

    def _write(self) -> None:
        try:
            while self._before_write:
                self._before_write.pop()()
        finally:
            self._is_write_planned = False
        if self.closed.is_set():
            return
        size = 0
        while self._senders and not self._is_buffer_full:
            if size >= _WRITE_BYTES:
                self._plan_write()
                break
            size += self._send_frame(next(iter(self._senders)))
        if data := self._h2.data_to_send():
            self._transport.write(data)

    def _send_frame(self, stream: Stream) -> int:
        """Sends one frame if the node's window allows it, and returns its size. Then the next stream has its turn."""
        del self._senders[stream]
        window = self._h2.local_flow_control_window(stream.id)
        if (size := min(len(stream.unsent), window, self._h2.max_outbound_frame_size, _WRITE_BYTES)) <= 0:
            self._blocked[stream] = None
            return 0
        is_last = stream.must_end and size == len(stream.unsent)
        self._h2.send_data(stream.id, bytes(stream.unsent[:size]), end_stream=is_last)
        del stream.unsent[:size]
        if (now := time.monotonic()) - stream.unsent_since > _SLOW_MESSAGE_SECONDS:
            self.progress_at = now
        elif stream.has_large_message:
            self.filled_at = now
        if stream.unsent:
            self._senders[stream] = None
        return size
