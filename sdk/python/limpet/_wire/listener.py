"""A worker's stream of assignments.

Native code can hold the interpreter's lock for longer than a lease lasts. No Python thread can send a heartbeat then,
but the native threads of grpcio still send pings. So this stream has a grpcio connection of its own, and uses `Listen`,
for which a node counts the pings as heartbeats. The heartbeats use that connection too, so they never wait
behind an upload.

grpcio has its own TLS library, which refuses some servers that Python accepts, such as a proxy without ALPN. Then the
stream uses a second connection of Python instead.
"""

import asyncio
import contextlib
import ssl
import threading
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import grpc  # type: ignore[import-untyped, unused-ignore]

from limpet._base import _log
from limpet._base._pem import from_der, read_pem
from limpet._base._settings import Settings, Tls
from limpet._wire.connection import Code, Connection, Headers, RpcError, StreamEndedError
from limpet._wire.messages import Message, rpc
from limpet._wire.thread import Mailbox, in_thread, spawn

_REFUSAL_SECONDS = 0.05
_HEARTBEAT_SECONDS = 4
_CONNECT_SECONDS = 5
_OPTIONS = [
    ("grpc.keepalive_time_ms", 2000),
    ("grpc.keepalive_timeout_ms", 10_000),
    ("grpc.http2.ping_timeout_ms", 10_000),  # grpcio sends no ping while a large assignment is arriving
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.http2.bdp_probe", 0),  # otherwise, each assignment causes a ping
    ("grpc.http2.lookahead_bytes", 16 << 20),
    ("grpc.max_receive_message_length", -1),
    ("grpc.use_local_subchannel_pool", 1),  # a new stream must not wait for the pause after an earlier failure
    ("grpc.enable_http_proxy", 0),
    ("grpc.enable_retries", 0),
    ("SingleThreadedUnaryStream", 1),  # otherwise, each assignment passes through one more thread of grpcio
]


async def listen(
    connection: Connection,
    settings: Settings,
    worker: tuple[str, str],
    on_open: Callable[[], object],
    on_action: Callable[[Message], object],
) -> None:
    """Receives the assignments of a worker, given as its ID and its incarnation, at the node of a connection.

    It always raises `RpcError`, when the stream or that connection has ended. `on_action` can run in another thread.
    """
    listening = asyncio.create_task(_Listener(connection, settings, worker, on_open, on_action).run())
    closed = asyncio.create_task(connection.closed.wait())
    try:
        await asyncio.wait([listening, closed], return_when=asyncio.FIRST_COMPLETED)
        raise listening.result() if listening.done() else connection.error()
    finally:
        closed.cancel()
        listening.cancel()


class _Listener:
    def __init__(
        self,
        connection: Connection,
        settings: Settings,
        worker: tuple[str, str],
        on_open: Callable[[], object],
        on_action: Callable[[Message], object],
    ) -> None:
        self._connection, self._settings = connection, settings
        self._on_open, self._on_action = on_open, on_action
        self._headers: Headers = [
            ("limpet-incarnation", worker[1]),
            ("limpet-filters-repeats", "true"),
            ("limpet-accepts-state", "true"),
        ]
        self._native_headers = [*self._headers, ("authorization", f"bearer {settings.token}"), ("limpet-pings", "true")]
        self._request = rpc("Listen").request(worker_id=worker[0]).SerializeToString()
        self._heartbeat = rpc("Heartbeat").request(worker_id=worker[0]).SerializeToString()

    async def run(self) -> RpcError:
        """Returns the error that has ended the stream."""
        spawn(self._send_heartbeat(self._connection))  # the lease needs it while no stream opens during an election
        try:
            with _open_channel(self._connection, self._settings.tls) as channel:
                error = await _with_heartbeats(self._read_natively(channel), lambda: self._send_natively(channel))
                may_be_refused = self._settings.tls is not None and error.code == Code.UNAVAILABLE
                if not may_be_refused or await self._send_natively(channel) != Code.UNAVAILABLE:
                    return error
            return await self._listen_without_grpcio(error)
        except OSError as failure:  # the files are being renewed, or the node is gone
            return StreamEndedError(str(failure))

    async def _read_natively(self, channel: grpc.Channel) -> RpcError:
        loop, method = asyncio.get_running_loop(), rpc("Listen")
        mailbox = Mailbox(loop)
        failure: asyncio.Future[RpcError] = loop.create_future()
        stream = channel.unary_stream(method.path)(self._request, metadata=self._native_headers)

        def read() -> None:
            error: RpcError = StreamEndedError()
            try:
                stream.initial_metadata()  # grpcio also returns from it just before it reports a refusal
                mailbox.post(loop.call_later, _REFUSAL_SECONDS, lambda: failure.done() or self._on_open())
                for data in stream:
                    self._on_action(method.response.FromString(data))
            except grpc.RpcError:
                code = stream.code().value[0]
                is_reset = code in (Code.INTERNAL, Code.UNKNOWN)  # gRPC's codes for a stream that a proxy has ended
                error = StreamEndedError(stream.details()) if is_reset else RpcError(code, stream.details())
            finally:
                mailbox.post(lambda: None if failure.done() else failure.set_result(error))

        threading.Thread(target=read, name="limpet-assignments", daemon=True).start()
        return await failure

    async def _send_natively(self, channel: grpc.Channel) -> Code:
        """Sends a heartbeat with grpcio, and returns the code of the answer."""

        def send() -> Code:
            try:
                channel.unary_unary(rpc("Heartbeat").path)(self._heartbeat, _HEARTBEAT_SECONDS, self._native_headers)
            except grpc.RpcError as error:
                return Code(error.code().value[0])
            except ValueError:  # the channel is closed
                return Code.CANCELLED
            return Code.OK

        return await in_thread(send)

    async def _listen_without_grpcio(self, native_error: RpcError) -> RpcError:
        """Returns the given error if Python can't reach the node either, or if grpcio now can."""
        assert self._settings.tls
        first, name = self._connection, self._settings.tls.server_name
        if not await self._send_heartbeat(first):
            return native_error
        async with asyncio.timeout(_CONNECT_SECONDS):
            own = await Connection.open(first.endpoint, self._settings.token, first.tls, name)

        async def keep_alive() -> None:
            began = own.last_read
            if not await self._send_heartbeat(own) and own.last_read == began:
                own.close("the node doesn't answer")

        try:
            with _open_channel(first, self._settings.tls) as channel:  # the old channel pauses after its failure
                if await self._send_natively(channel) != Code.UNAVAILABLE or not await self._send_heartbeat(own):
                    return native_error
            _log.warn_once(
                f"grpcio can't connect to {first.endpoint.address}, so native code that holds the interpreter's lock "
                f"for long will end the worker's lease; let the proxy offer h2 with ALPN: {native_error.detail}"
            )
            return await _with_heartbeats(self._read(own), keep_alive)
        finally:
            own.close("the stream has ended")

    async def _read(self, connection: Connection) -> RpcError:
        method = rpc("Listen")
        try:
            with contextlib.closing(await connection.start(method.path + "V2", self._headers)) as stream:
                stream.on_open = self._on_open
                stream.send(self._request, is_last=True)
                while True:
                    self._on_action(method.response.FromString(await stream.receive()))
        except RpcError as error:
            return error

    async def _send_heartbeat(self, connection: Connection) -> bool:
        """Returns whether the node has accepted the heartbeat. The stream of assignments gets the same errors."""
        try:
            async with asyncio.timeout(_HEARTBEAT_SECONDS):
                with contextlib.closing(await connection.start(rpc("Heartbeat").path, self._headers)) as stream:
                    stream.send(self._heartbeat, is_last=True)
                    await stream.receive()
        except (RpcError, TimeoutError):
            return False
        return True


async def _with_heartbeats(reading: Awaitable[RpcError], send: Callable[[], Coroutine[Any, Any, object]]) -> RpcError:
    """The lease needs heartbeats behind proxies that answer pings. An answer can wait behind a large assignment."""

    async def repeat() -> None:
        while True:
            await asyncio.sleep(_HEARTBEAT_SECONDS)
            spawn(send())

    heartbeats = spawn(repeat())
    try:
        return await reading
    finally:
        heartbeats.cancel()


def _open_channel(connection: Connection, tls: Tls | None) -> grpc.Channel:
    endpoint = connection.endpoint
    target = f"ipv6:[{endpoint.ip}]:{endpoint.port}" if ":" in endpoint.ip else f"ipv4:{endpoint.ip}:{endpoint.port}"
    if tls is None or connection.tls is None:
        return grpc.insecure_channel(target, [*_OPTIONS, ("grpc.default_authority", endpoint.address)])
    # After its handshake, the context also has the authority that it has found in SSL_CERT_DIR.
    authorities = from_der(b"".join(connection.tls.get_ca_certs(binary_form=True)))
    if file := tls.ca_file or ssl.get_default_verify_paths().cafile:  # it can contain a self-signed certificate
        authorities += read_pem(file)
    # grpcio aborts the process if it gets only one of the two.
    identity = (read_pem(tls.key_file or tls.cert_file), read_pem(tls.cert_file)) if tls.cert_file else ()
    name = ("grpc.ssl_target_name_override", tls.server_name or endpoint.host)
    return grpc.secure_channel(target, grpc.ssl_channel_credentials(authorities or None, *identity), [*_OPTIONS, name])
