"""Makes calls at whichever node answers."""

import asyncio
import contextlib
import math
import random
import time
import uuid
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from limpet._base import _log
from limpet._errors import ClusterError
from limpet._wire.addresses import Addresses
from limpet._wire.call_stream import CallStream, Kind
from limpet._wire.connection import Code, Connection, Headers, RpcError, StreamEndedError
from limpet._wire.messages import Message, rpc
from limpet._wire.thread import spawn
from limpet._wire.time_limit import seconds_left, within

T = TypeVar("T")

# During an election, a node delays a call for up to 8 s.
_TRY_SECONDS = 12
_RETRYABLE = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.ABORTED, Code.CANCELLED)
_MAX_PAUSE_SECONDS = 0.5
_WARN_AFTER_SECONDS = 3
_LASTING_STREAM_SECONDS = 5
_REPEATED_TRANSFERS = 2  # the time of this many long transfers doesn't use up the patience of a call

# Nodes close a connection that pings more than once a second.
_PING_AFTER_SECONDS = 1.1
_PONG_SECONDS = 0.7
# On a link that is full, a ping waits behind other data, and lost packets are repeated late.
_SLOW_PONG_SECONDS = 5
_TRANSFER_PAUSE_SECONDS = 5  # the longest pause between two signs of progress of one transfer
_DEAD_AFTER_SECONDS = 20
_CLOSE_IDLE_SECONDS = 30
_DESCRIBE_SECONDS = 30
# A node closes the connection of a silent client, and its ping can wait behind a download for too long.
_DESCRIBE_IN_TRANSFER_SECONDS = 5
_IDLE = "the connection was idle"


class Nodes:
    """All calls use one connection. If its node fails, the connection is closed, and the calls repeat at another node.

    A frozen or cut-off node doesn't close its connection. So while calls are open and no data arrives, the connection
    gets a ping. Without an answer, it is replaced, but only if a new connection works. Otherwise, the client's own
    network or load may be the cause, and a worker would lose its lease sooner by leaving.

    After a GOAWAY, new calls use a new connection. The old one is closed when its calls have their answers, or a
    ping has no answer.
    """

    def __init__(self, addresses: Addresses) -> None:
        self.max_message = math.inf  # until a node has named its limit
        self._addresses = addresses
        self._current: Connection | None = None
        self._calls: dict[Connection, CallStream] = {}
        self._connecting: asyncio.Task[None] | None = None
        self._users = 0
        self._last_use = 0.0
        self._has_warned_of_outage = False
        self._logged_at = -math.inf

    @property
    def address(self) -> str:
        """The address of the latest connection, or "" before the first one."""
        return self._current.endpoint.address if self._current else ""

    async def call(
        self,
        name: str,
        *,
        patience: float,
        incarnation: str = "",
        try_seconds: float = _TRY_SECONDS,
        headers: Headers = (),
        **fields: Any,
    ) -> Message:
        """Calls a gRPC method with the given fields, so that it takes effect once. It returns the response."""
        if name in ("Register", "PutLog"):
            headers = [*headers, ("limpet-request-id", str(uuid.uuid4()))]
        request = rpc(name).request(**fields).SerializeToString()

        async def attempt(connection: Connection) -> Message:
            return await self.call_separately(connection, name, request, incarnation, headers)

        return await self.retry(attempt, patience=patience, try_seconds=try_seconds)

    async def call_quickly(
        self, name: str, kind: Kind, request: bytes, *, patience: float, incarnation: str = "", times: str = ""
    ) -> tuple[Message, bytes]:
        """Like `call`, but in the call stream if possible. It also returns the result of TRIGGER_AND_WAIT, if any."""

        async def attempt(connection: Connection) -> tuple[Message, bytes]:
            if (calls := self._calls.get(connection)) and calls.accepts(kind, request):
                answer = await calls.call(kind, request, incarnation, times)
                return rpc(name).response.FromString(answer.response), answer.result
            headers = [("limpet-call-times", times)] if times else []
            return await self.call_separately(connection, name, request, incarnation, headers), b""

        return await self.retry(attempt, patience=patience, try_seconds=_TRY_SECONDS)

    def try_quickly(self, kind: Kind, request: bytes, times: str, on_end: Callable[[Message | None], object]) -> None:
        """Tries a call once in the call stream, and passes its StreamedAnswer to `on_end`, or None after a failure.

        It saves the task and the timer of `call_quickly`, which cost more than the call. `_watch` limits the wait.
        """
        connection = self._current
        if connection is None or not connection.accepts_calls or not self._calls[connection].accepts(kind, request):
            on_end(None)
            return

        def end(outcome: Message | RpcError) -> None:
            self._end_use()
            if isinstance(outcome, RpcError) and outcome.code in _RETRYABLE:
                self._handle_failure(connection, outcome, 0)
            on_end(None if isinstance(outcome, RpcError) else outcome)

        self._users += 1
        self._calls[connection].send(kind, request, "", times, end)

    async def call_separately(
        self, connection: Connection, name: str, request: bytes, incarnation: str = "", headers: Headers = ()
    ) -> Message:
        if incarnation:
            headers = [*headers, ("limpet-incarnation", incarnation)]
        stream = await connection.start(rpc(name).path, headers)
        connection.unary_calls += 1
        try:
            stream.send(request, is_last=True)
            response = await stream.receive()
        finally:
            connection.unary_calls -= 1
            stream.close()
        for warning in stream.warnings:
            _log.warn_once(warning)
        return rpc(name).response.FromString(response)

    async def retry(
        self, attempt: Callable[[Connection], Awaitable[T]], *, patience: float, try_seconds: float | None = None
    ) -> T:
        """Repeats an attempt until a node answers. It raises `RpcError` for a refusal, or after `patience` seconds.

        Without `try_seconds`, the attempt is a stream, and `patience` counts from the end of the last one that worked.
        """
        failing_since, pause = time.monotonic(), 0.01
        broken_transfers = 0
        self._users += 1
        try:
            while True:
                connection, began = self._current, time.monotonic()
                try:
                    if connection is None or not connection.accepts_calls:
                        connection = None
                        connection = await self._connect()
                        began = time.monotonic()
                    work = attempt(connection)
                    return await (work if try_seconds is None else within(connection, try_seconds, work))
                except TimeoutError:
                    error = RpcError(Code.DEADLINE_EXCEEDED, f"no answer within {try_seconds} s")
                except RpcError as raised:
                    error = raised
                now = time.monotonic()
                if connection and try_seconds is None and now - began > _LASTING_STREAM_SECONDS:
                    failing_since, pause = connection.last_read, 0.01
                elif connection and connection.progress_at - began > _LASTING_STREAM_SECONDS:
                    broken_transfers += 1
                    if broken_transfers <= _REPEATED_TRANSFERS:
                        failing_since = connection.progress_at
                self._handle_failure(connection, error, now - failing_since)
                if now - failing_since >= patience:
                    detail = f"no node has answered for {now - failing_since:.0f} s: {error.detail}"
                    raise RpcError(Code.UNAVAILABLE, detail)
                pause = min(2 * pause, _MAX_PAUSE_SECONDS)
                await asyncio.sleep(random.uniform(pause / 2, pause))
        finally:
            self._end_use()

    async def describe(self) -> None:
        """Asks for the addresses and limits of the cluster. An error changes nothing."""
        if connection := self._current:
            with contextlib.suppress(RpcError, TimeoutError):
                async with asyncio.timeout(_TRY_SECONDS):
                    answer = await self.call_separately(connection, "DescribeCluster", b"")
                self._addresses.learn(node.grpc for node in answer.nodes)
                self.max_message = answer.max_message or math.inf

    def leave(self, connection: Connection, reason: str) -> None:
        """Closes the connection to a node that has failed."""
        self._addresses.mark_failed(connection.endpoint)
        connection.close(reason)

    def close(self) -> None:
        if self._connecting:
            self._connecting.cancel()
        for connection in self._calls:
            connection.close("the client has stopped")

    def _end_use(self) -> None:
        self._users -= 1
        self._last_use = time.monotonic()

    def _handle_failure(self, connection: Connection | None, error: RpcError, outage_seconds: float) -> None:
        """Raises the error if another try is pointless."""
        # An address that the cluster has named, such as 127.0.0.1, can lead to another cluster from here.
        is_stranger = connection and error.code == Code.UNAUTHENTICATED and self._addresses.forget(connection.endpoint)
        if error.code not in _RETRYABLE and not is_stranger:
            raise error
        if connection and not isinstance(error, StreamEndedError):
            self._addresses.mark_failed(connection.endpoint)
            if connection.accepts_calls:  # otherwise, its other calls may finish
                connection.close(error.detail)
        if connection is None and outage_seconds > _WARN_AFTER_SECONDS and not self._has_warned_of_outage:
            self._has_warned_of_outage = True
            _log.warning(f"no node answers, trying again: {error.detail}")

    async def _connect(self) -> Connection:
        if self._connecting is None or self._connecting.done():
            self._connecting = spawn(self._replace_connection())
            self._connecting.add_done_callback(lambda task: task.cancelled() or task.exception())  # waiters may be gone
        await asyncio.shield(self._connecting)
        assert self._current
        return self._current

    async def _replace_connection(self) -> None:
        old = self._current
        last_read = old.last_read if old else 0
        new = await self._addresses.connect()
        if old and old.accepts_calls and old.last_read != last_read:
            new.close("the old connection works again")
            return
        self._current, self._calls[new], self._has_warned_of_outage = new, CallStream(new), False
        spawn(self._watch(new))
        if old and old.accepts_calls:
            old.close("the node doesn't answer")
        if old:
            self._log_replacement(old, new)

    def _log_replacement(self, old: Connection, new: Connection) -> None:
        if old.reason == _IDLE or old.is_retired or time.monotonic() - self._logged_at < _WARN_AFTER_SECONDS:
            return
        self._logged_at = time.monotonic()
        text = f"replacing the connection to {old.endpoint.address} with one to {new.endpoint.address}: {old.reason}"
        asyncio.get_running_loop().call_soon(_log.warning, text)  # an exception in a log handler must not fail calls

    async def _watch(self, connection: Connection) -> None:
        described_at = pinged_at = -math.inf
        calls = self._calls[connection]
        while not connection.closed.is_set():
            now = time.monotonic()
            is_transferring = now - connection.progress_at < _TRANSFER_PAUSE_SECONDS
            is_busy = is_transferring or connection.unary_calls or calls.has_open_calls
            if not self._users and now - self._last_use > _CLOSE_IDLE_SECONDS:
                connection.close(_IDLE)
            elif connection.is_retired and not is_busy:
                connection.close(connection.reason)
            elif seconds_left(connection, _TRY_SECONDS, calls.longest_wait()) < 0:
                self.leave(connection, f"no answer within {_TRY_SECONDS} s")
            elif pinged_at > connection.last_read:
                await self._handle_missing_pong(connection, pinged_at)
            elif self._users and now - connection.last_read > _PING_AFTER_SECONDS:
                pinged_at = now
                connection.ping()
            elif now - described_at > (_DESCRIBE_IN_TRANSFER_SECONDS if is_transferring else _DESCRIBE_SECONDS):
                described_at = now
                spawn(self.describe())
            await asyncio.sleep(0.1)
        del self._calls[connection]

    async def _handle_missing_pong(self, connection: Connection, pinged_at: float) -> None:
        waited = time.monotonic() - pinged_at
        is_link_full = pinged_at - max(connection.progress_at, connection.filled_at) < _TRANSFER_PAUSE_SECONDS
        is_late = waited > (_SLOW_PONG_SECONDS if is_link_full else _PONG_SECONDS)
        is_dispensable = is_late and connection.is_retired
        if waited > _DEAD_AFTER_SECONDS or is_dispensable:
            self.leave(connection, "the node doesn't answer")
        elif is_late:
            self._addresses.mark_failed(connection.endpoint)
            with contextlib.suppress(ClusterError):
                await self._connect()
