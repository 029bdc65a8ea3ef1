"""A worker's stream of assignments.

Native code can hold the interpreter's lock for longer than a lease lasts. No Python thread can send a heartbeat then,
but the native threads of grpcio still send pings. So this stream has a grpcio connection of its own, and uses `Listen`,
for which a node counts the pings as heartbeats.
"""

import asyncio
import ssl
import threading
from collections.abc import Callable
from pathlib import Path

import grpc  # type: ignore[import-untyped, unused-ignore]

from limpet._settings import Settings, Tls
from limpet._wire.connection import Code, Connection, Endpoint, RpcError, StreamEndedError
from limpet._wire.messages import Message, rpc
from limpet._wire.thread import Mailbox

_REFUSAL_SECONDS = 0.05
_OPTIONS = [
    ("grpc.keepalive_time_ms", 2000),
    ("grpc.keepalive_timeout_ms", 10_000),
    ("grpc.http2.ping_timeout_ms", 10_000),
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

    It always raises `RpcError`, when the stream or that connection has ended.
    """
    loop, method = asyncio.get_running_loop(), rpc("Listen")
    mailbox, failure = Mailbox(loop), loop.create_future()
    headers = [("authorization", f"bearer {settings.token}"), ("limpet-incarnation", worker[1])]
    headers += [("limpet-pings", "true"), ("limpet-filters-repeats", "true")]
    channel = _open_channel(connection.endpoint, settings.tls)
    stream = channel.unary_stream(method.path)(
        method.request(worker_id=worker[0]).SerializeToString(), metadata=headers
    )

    def read() -> None:
        error: RpcError = StreamEndedError()
        try:
            stream.initial_metadata()  # grpcio also returns from it just before it reports a refusal
            mailbox.post(loop.call_later, _REFUSAL_SECONDS, lambda: failure.done() or on_open())
            for data in stream:
                mailbox.post(on_action, method.response.FromString(data))
        except grpc.RpcError:
            code = stream.code().value[0]
            is_reset = code in (Code.INTERNAL, Code.UNKNOWN)  # as gRPC reports the ways in which proxies end a stream
            error = StreamEndedError(stream.details()) if is_reset else RpcError(code, stream.details())
        finally:
            mailbox.post(failure.set_result, error)

    threading.Thread(target=read, name="limpet-assignments", daemon=True).start()
    closed = asyncio.create_task(connection.closed.wait())
    try:
        await asyncio.wait([failure, closed], return_when=asyncio.FIRST_COMPLETED)
        raise failure.result() if failure.done() else connection.error()
    finally:
        closed.cancel()
        channel.close()


def _open_channel(endpoint: Endpoint, tls: Tls | None) -> grpc.Channel:
    target = f"ipv6:[{endpoint.ip}]:{endpoint.port}" if ":" in endpoint.ip else f"ipv4:{endpoint.ip}:{endpoint.port}"
    if tls is None:
        return grpc.insecure_channel(target, [*_OPTIONS, ("grpc.default_authority", endpoint.address)])
    files = tls.ca_file or ssl.get_default_verify_paths().cafile, tls.key_file, tls.cert_file
    try:
        credentials = grpc.ssl_channel_credentials(*(Path(file).read_bytes() if file else None for file in files))
    except OSError as error:  # the files are being renewed
        raise StreamEndedError(str(error)) from None
    name = ("grpc.ssl_target_name_override", tls.server_name or endpoint.host)
    return grpc.secure_channel(target, credentials, [*_OPTIONS, name])
