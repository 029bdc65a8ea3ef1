"""Receives the updates of a watched key."""

import asyncio
import contextlib
import random
import time
from collections import deque
from typing import Any

from limpet._base._values import decode_streamed
from limpet._errors import ClusterError
from limpet._task import Update
from limpet._wire.connection import Code, Connection, RpcError
from limpet._wire.messages import Message, rpc
from limpet._wire.nodes import Nodes
from limpet._wire.results import PATIENCE_SECONDS
from limpet._wire.time_limit import within

_START, _EVENT, _RESET, _CALL, _CHUNK, _END, _DROPPED = range(1, 8)
# Nodes send a response at least every 15 s.
_SILENCE_SECONDS = 45
_FIRST_PAUSE_SECONDS = 0.1
_MAX_PAUSE_SECONDS = 5


class Watcher:
    """Puts each update into `updates` once, across all reconnects. Any thread can take updates from there.

    It reads the next response only when `wait` asks for more, so a slow consumer slows the node down.
    """

    def __init__(self, space: str, key: str, after: str, with_calls: bool) -> None:
        self.updates: deque[Update] = deque()
        self.has_started = False
        self.title = f"{space}/{key}"
        self._request = rpc("WatchKey").request(
            space=space, key=key, after=after, with_calls=with_calls, with_drops=with_calls
        )
        self._open_calls: dict[str, str] = {}  # the methods by run ID
        self._is_wanted = asyncio.Event()
        self._changed = asyncio.Event()
        self._has_ended = False
        self._worked_at = 0.0
        self._pause = _FIRST_PAUSE_SECONDS

    @property
    def _has_lost_patience(self) -> bool:
        return time.monotonic() - self._worked_at >= PATIENCE_SECONDS

    async def wait(self, *, for_update: bool) -> None:
        """Returns after `end`, or when the position is fixed. With `for_update`, it waits for an update instead."""
        while not (self._has_ended or (self.updates if for_update else self.has_started)):
            self._is_wanted.set()
            self._changed.clear()
            await self._changed.wait()

    def end(self) -> None:
        self._has_ended = True
        self._changed.set()

    async def read(self, nodes: Nodes) -> None:
        """Runs until it is cancelled. It raises `ClusterError` for a refusal, or after a long outage."""
        self._worked_at = time.monotonic()
        while True:
            try:
                await nodes.retry(self._read_from, patience=PATIENCE_SECONDS)
            except RpcError as error:  # `retry` also counts the time in which the consumer was busy
                # A limit refuses only a new watcher, because a node may still count a broken stream.
                is_full = error.code == Code.RESOURCE_EXHAUSTED
                is_transient = error.code == Code.UNAVAILABLE or (is_full and self.has_started)
                if not is_transient or self._has_lost_patience:
                    raise
            await asyncio.sleep(random.uniform(self._pause / 2, self._pause))
            self._pause = min(2 * self._pause, _MAX_PAUSE_SECONDS)

    async def _read_from(self, connection: Connection) -> None:
        method = rpc("WatchKey")
        with contextlib.closing(await connection.start(method.path)) as stream:
            stream.is_paced = True
            stream.send(self._request.SerializeToString(), is_last=True)
            while True:
                try:
                    response = await within(connection, _SILENCE_SECONDS, stream.receive())
                except TimeoutError:
                    detail = f"no response within {_SILENCE_SECONDS} s"
                    if self._has_lost_patience:  # `retry` would never give up while the connection answers pings
                        raise ClusterError(detail) from None
                    raise RpcError(Code.DEADLINE_EXCEEDED, detail) from None
                for item in method.response.FromString(response).items:
                    self._add(item)
                self._changed.set()
                if self.updates:
                    self._is_wanted.clear()
                    await self._is_wanted.wait()
                self._worked_at, self._pause = time.monotonic(), _FIRST_PAUSE_SECONDS

    def _add(self, item: Message) -> None:
        add, call = self.updates.append, {"run_id": item.run_id, "method": item.method}
        self._request.after = item.cursor or self._request.after
        if item.kind == _START:
            self.has_started = True
            for run_id, method in self._open_calls.items():
                add(Update("end", run_id=run_id, method=method))
            self._open_calls.clear()
        elif item.kind == _EVENT:
            add(Update("event", value=self._decode(item, f"event with the cursor {item.cursor}"), cursor=item.cursor))
        elif item.kind == _RESET:
            add(Update("reset", cursor=item.cursor))
        elif item.kind == _CALL:
            self._open_calls[item.run_id] = item.method
            add(Update("call", **call))
        elif item.kind == _CHUNK:
            value = self._decode(item, f"streamed value in the run {item.run_id}") if item.value else None
            add(Update("chunk", value=value, text=item.text, missing=item.missing, **call))
        elif item.kind == _DROPPED:
            add(Update("chunk", missing=item.missing, dropped=True, **call))
        elif item.kind == _END:
            self._open_calls.pop(item.run_id, None)
            add(Update("end", status=item.status, **call))

    def _decode(self, item: Message, subject: str) -> Any:
        try:
            return decode_streamed(item.value)
        except (ValueError, TypeError, RecursionError) as error:
            raise ValueError(f"{self.title} has an invalid {subject}: {error}") from None
