"""The end and the time limits of connections, against an HTTP/2 server that each test controls."""

import asyncio
import contextlib
import socket
import time
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any, NamedTuple

import grpc
import h2.config
import h2.connection
import h2.events
import h2.stream
import pytest
from hyperframe.frame import GoAwayFrame
from limpet._base._settings import Settings
from limpet._wire import listener, time_limit
from limpet._wire.addresses import Addresses
from limpet._wire.connection import Code, RpcError
from limpet._wire.nodes import Nodes


class Request(NamedTuple):
    peer: h2.connection.H2Connection
    writer: asyncio.StreamWriter
    id: int

    def answer(self) -> None:
        self.peer.send_headers(self.id, [(":status", "200")])
        self.peer.send_data(self.id, bytes(5))
        self.writer.write(self.peer.data_to_send())


@contextlib.asynccontextmanager
async def connect() -> AsyncIterator[tuple[Nodes, asyncio.Queue[Request]]]:
    """Yields a client, and its calls of Heartbeat and Listen as they arrive. The server refuses all other calls."""
    requests: asyncio.Queue[Request] = asyncio.Queue()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        peer = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False))
        peer.initiate_connection()
        with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.closing(writer):
            while data := await reader.read(1 << 16):
                for event in peer.receive_data(data):
                    if not isinstance(event, h2.events.RequestReceived):
                        continue
                    if dict(event.headers)[b":path"].endswith((b"Heartbeat", b"Listen")):
                        requests.put_nowait(Request(peer, writer, event.stream_id))
                    else:
                        peer.send_headers(event.stream_id, [(":status", "403")], end_stream=True)
                writer.write(peer.data_to_send())

    with contextlib.closing(await asyncio.start_server(serve, "127.0.0.1", 0)) as server:
        settings = Settings("token", (f"127.0.0.1:{server.sockets[0].getsockname()[1]}",), "", None)
        with contextlib.closing(Nodes(Addresses(settings))) as nodes:
            yield nodes, requests


def call(nodes: Nodes, patience: float = 60) -> asyncio.Task[Any]:
    return asyncio.create_task(nodes.call("Heartbeat", patience=patience))


@pytest.mark.parametrize("end", ["GOAWAY", "last stream ID"])
async def test_accepted_call_finishes_while_others_use_a_new_connection(end: str) -> None:
    async with connect() as (nodes, requests):
        first, accepted, old = call(nodes, patience=0), await requests.get(), nodes._current
        second = call(nodes)
        if end == "GOAWAY":
            await requests.get()
            accepted.writer.write(GoAwayFrame(last_stream_id=accepted.id).serialize())
        else:
            old._h2.highest_outbound_stream_id = 2**31 - 1
        repeated = await requests.get()
        assert repeated.peer is not accepted.peer
        await asyncio.sleep(0.15)  # the old connection is checked meanwhile
        repeated.answer()
        accepted.answer()
        await asyncio.gather(first, second, old.closed.wait())


async def test_answer_that_closes_the_connection_loses_no_other_answer_of_the_same_read() -> None:
    async with connect() as (nodes, requests):
        calling = call(nodes)
        (await requests.get()).answer()
        await calling
        connection, answers = nodes._current, []
        closing, other = await connection.start("/Heartbeat"), await connection.start("/Heartbeat")
        closing.on_message = lambda message: (answers.append(message), connection.close("the answer is an error"))
        other.on_message = answers.append
        peer = (await requests.get()).peer
        await requests.get()
        for stream in closing, other:
            peer.send_headers(stream.id, [(":status", "200")])
        for stream, message in (closing, b"a"), (other, b"b"), (closing, b"c"):
            peer.send_data(stream.id, b"\0\0\0\0\1" + message)
        peer.send_headers(other.id, [("grpc-status", "0")], end_stream=True)
        connection.data_received(peer.data_to_send())  # a socket could split the frames into several reads
        assert connection.closed.is_set()
        assert sorted(answers) == [b"a", b"b", b"c"]


async def test_node_that_freezes_after_a_goaway_is_left_without_a_pong(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("limpet._wire.nodes._DEAD_AFTER_SECONDS", 1000)
    async with connect() as (nodes, requests):
        calling = asyncio.create_task(nodes.call("Heartbeat", patience=60, try_seconds=1000))
        frozen = await requests.get()
        frozen.writer.write(GoAwayFrame(last_stream_id=frozen.id).serialize())
        frozen.writer.transport.pause_reading()
        (await asyncio.wait_for(requests.get(), 30)).answer()
        await calling


async def test_replaced_connection_is_logged(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("limpet._base._log.warning", (lines := []).append)
    async with connect() as (nodes, requests):
        calling = call(nodes)
        (await requests.get()).writer.close()
        (await requests.get()).answer()
        await calling
        assert len([line for line in lines if nodes.address in line]) == 1


@pytest.mark.parametrize(("content", "is_progress"), [(b"progress", True), (bytes(8), False)])
async def test_only_a_ping_about_progress_extends_limits(content: bytes, is_progress: bool) -> None:
    async with connect() as (nodes, requests):
        calling, request = call(nodes), await requests.get()
        request.peer.ping(content)
        request.answer()
        await calling
        assert (time_limit.seconds_left(nodes._current, 200, waited=300) > 0) == is_progress


@pytest.mark.parametrize(("waited", "since_progress", "left"), [(5, 100, 7), (50, 2, 10), (50, 13, -1), (613, 0, -1)])
def test_limit_counts_from_the_latest_progress(
    waited: int, since_progress: int, left: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(time_limit, "time", SimpleNamespace(monotonic=lambda: since_progress))
    assert time_limit.seconds_left(SimpleNamespace(progress_at=0), 12, waited) == left


@pytest.mark.parametrize(("stalled_seconds", "is_progress"), [(0, False), (1, True)])
async def test_only_a_slow_upload_extends_limits(
    stalled_seconds: int, is_progress: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = time.monotonic() + 1000  # ahead, so that the node never seems silent
    monkeypatch.setattr("limpet._wire.connection.time", SimpleNamespace(monotonic=lambda: now))
    async with connect() as (nodes, requests):
        calling = asyncio.create_task(nodes.call("Heartbeat", patience=60, worker_id="x" * 100_000))
        request = await requests.get()
        now += stalled_seconds
        for stream_id in (None, request.id):
            request.peer.increment_flow_control_window(100_000, stream_id)
        request.writer.write(request.peer.data_to_send())
        while request.peer.streams[request.id].state_machine.state is h2.stream.StreamState.OPEN:
            await asyncio.sleep(0.001)
        request.answer()
        await calling
        assert (time_limit.seconds_left(nodes._current, 200, waited=300) > 0) == is_progress


async def listen(nodes: Nodes, tls: object = None) -> RpcError:
    """Returns the error that ends a stream of assignments."""
    settings = SimpleNamespace(token="token", tls=tls)
    with pytest.raises(RpcError) as caught:
        await listener.listen(nodes._current, settings, ("worker", "one"), lambda: None, print)
    return caught.value


async def test_stalled_listener_ends_although_the_other_connection_works(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("limpet._wire.nodes._CLOSE_IDLE_SECONDS", 1000)
    async with connect() as (nodes, requests):
        calling, other = call(nodes), await requests.get()
        other.answer()
        await calling
        listening = asyncio.create_task(listen(nodes))
        while (request := await requests.get()).peer is other.peer:
            request.answer()
        request.writer.transport.pause_reading()
        assert (await asyncio.wait_for(listening, 60)).code == Code.UNAVAILABLE
        assert nodes._current.accepts_calls


@pytest.mark.parametrize("is_lasting", [False, True])
async def test_only_a_lasting_failure_of_grpcio_warns(is_lasting: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("limpet._base._log.warn_once", (lines := []).append)
    async with connect() as (nodes, requests):

        async def answer_all() -> None:
            while True:
                (await requests.get()).answer()

        answering = asyncio.create_task(answer_all())
        await call(nodes)
        with socket.socket() as refusing:
            refusing.bind(("127.0.0.1", 0))
            dead = f"127.0.0.1:{refusing.getsockname()[1]}"
            targets = iter([dead, dead if is_lasting else nodes.address])
            monkeypatch.setattr(
                listener, "_open_channel", lambda *_: grpc.insecure_channel(next(targets), listener._OPTIONS)
            )
            await listen(nodes, SimpleNamespace(server_name=""))
        answering.cancel()
        assert len(lines) == is_lasting
