"""Calls for code without `async`: `limpet.blocking.call(Chat.key("k").say, message)`."""

import asyncio
from collections.abc import Callable, Coroutine, Iterator, Sequence
from typing import Any, Generic, ParamSpec, Self, TypeVar, cast

from limpet import _call, _read_list, _stored, _tickets, _watch
from limpet._base import _options
from limpet._cluster._executor import is_in_worker_loop
from limpet._task import Chunk, InstanceInfo, Update
from limpet._wire.thread import is_in_loop

__all__ = [
    "Call",
    "Updates",
    "attach",
    "call",
    "create_ticket",
    "create_url",
    "delete_key",
    "list_calls",
    "list_keys",
    "read_list",
    "read_state",
    "start",
    "watch",
]

P = ParamSpec("P")
R = TypeVar("R")


def _wait(transport: _call.Transport, work: Coroutine[Any, Any, R]) -> R:
    loop = transport.loop()
    if is_in_worker_loop() or is_in_loop(loop):
        work.close()
        raise RuntimeError("limpet.blocking would stop the event loop that executes the calls: use await instead")
    future = asyncio.run_coroutine_threadsafe(work, loop)
    try:
        return future.result()
    finally:
        future.cancel()  # after Ctrl-C


class Call(Generic[R]):
    """Like `limpet.Call`. `for chunk in call` yields the streamed text and values."""

    def __init__(self, started: _call.Call[R]) -> None:
        self.run_id = started.run_id
        self._call = started

    def __iter__(self) -> Iterator[Chunk]:
        transport, chunks = self._call._transport, self._call.__aiter__()

        async def next_chunk() -> Chunk | None:
            return await anext(chunks, None)

        while chunk := _wait(transport, next_chunk()):
            yield chunk

    def result(self) -> R:
        """Waits for the result. It raises `CallError` if the run has failed or was cancelled."""
        remote, transport = self._call._remote, self._call._transport
        remote.refuse_own_key()
        return cast(R, remote.method.decode_result(_wait(transport, transport.output(self.run_id))))

    def instance(self) -> InstanceInfo | None:
        """Waits for the end of the call, and returns the instance that it has met, or None if no worker has got it."""
        return _wait(self._call._transport, self._call.instance())

    def cancel(self) -> None:
        """Cancels the call, unless it has ended."""
        _wait(self._call._transport, self._call.cancel())


class Updates:
    """Like `limpet.Updates`, for `with` and `for`."""

    def __init__(self, updates: _watch.Updates) -> None:
        self._updates = updates

    def __enter__(self) -> Self:
        _wait(self._updates._transport, self._updates.__aenter__())
        return self

    def __exit__(self, *error: object) -> None:
        # The garbage collector can end a loop in any thread, so this must not wait.
        if not (loop := self._updates._transport.loop()).is_closed():
            loop.call_soon_threadsafe(self._updates._close)

    def __iter__(self) -> Iterator[Update]:
        return self if self._updates._was_opened else self._open_and_iterate()

    def __next__(self) -> Update:
        async def next_update() -> Update | None:
            return await anext(self._updates, None)

        if update := _wait(self._updates._transport, next_update()):
            return update
        raise StopIteration

    def _open_and_iterate(self) -> Iterator[Update]:
        with self:
            yield from self


def call(method: Callable[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs) -> R:
    """Calls the method of a key, and returns its result."""
    remote = _call.as_remote(method)
    remote.refuse_own_key()
    # The user's validators must run in this thread, and not in the one that has the connections.
    request, transport = remote.request(remote.method.encode_argument(args, kwargs)), remote.declaration.transport()
    return cast(R, remote.method.decode_result(_wait(transport, transport.call(request))))


def start(method: Callable[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs) -> Call[R]:
    """Like `limpet.start`."""
    remote = _call.as_remote(method)
    request, transport = remote.request(remote.method.encode_argument(args, kwargs)), remote.declaration.transport()
    return Call(_call.Call(remote, transport, _wait(transport, transport.start(request))))


def attach(method: Callable[..., Coroutine[Any, Any, R]], run_id: str, /, *, latest_attempt: bool = False) -> Call[R]:
    """Like `limpet.attach`."""
    transport = _call.as_remote(method).declaration.transport()
    return Call(_wait(transport, _call.attach(method, run_id, latest_attempt=latest_attempt)))


def list_calls(cls: type[Any], key: str | int, /) -> list[_call.UnfinishedCall]:
    """Like `limpet.list_calls`."""
    return _wait(_call.declaration_of(cls).transport(), _call.list_calls(cls, key))


def read_state(cls: type[_stored.Stored[R]], key: str | int, /) -> R | None:
    """Like `limpet.read_state`."""
    transport, reading, decode = _stored.prepare_read(cls, key)
    return cast(R | None, decode(_wait(transport, reading)))


def read_list(
    cls: type[_stored.Stored[Any]],
    key: str | int,
    name: str,
    /,
    start: int = 0,
    limit: int = 100,
    *,
    or_json: bool = False,
) -> _read_list.ListPage:
    """Like `limpet.read_list`."""
    transport, reading, decode = _read_list.prepare_read(cls, key, name, start, limit, or_json)
    return decode(_wait(transport, reading))


def delete_key(cls: type[_stored.Stored[Any]], key: str | int, /) -> bool:
    """Like `limpet.delete_key`."""
    return _wait(*_stored.prepare_deletion(cls, key))


def list_keys(cls: type[_stored.Stored[Any]], /, *, prefix: str = "", after: str = "", limit: int = 100) -> list[str]:
    """Like `limpet.list_keys`."""
    transport = _call.declaration_of(cls).transport()
    return _wait(transport, _stored.list_keys(cls, prefix=prefix, after=after, limit=limit))


def watch(
    cls: type[_stored.Stored[Any]], key: str | int, /, *, after: str | None = None, calls: bool = False
) -> Updates:
    """Like `limpet.watch`."""
    return Updates(_watch.watch(cls, key, after=after, calls=calls))


def create_ticket(
    cls: type[Any],
    key: str | int,
    /,
    *,
    user: str,
    methods: Sequence[str] = (),
    watch: bool = False,
    ports: Sequence[str] = (),
    ttl: _options.Duration = "10m",
    requests_per_second: int = 10,
    max_argument_bytes: int = 65536,
) -> str:
    """Like `limpet.create_ticket`."""
    transport = _call.declaration_of(cls).transport()
    limits = {"requests_per_second": requests_per_second, "max_argument_bytes": max_argument_bytes}
    creating = _tickets.create_ticket(cls, key, user=user, methods=methods, watch=watch, ports=ports, ttl=ttl, **limits)
    return _wait(transport, creating)


def create_url(cls: type[Any], key: str | int, port: str, /, *, user: str, ttl: _options.Duration = "12h") -> str:
    """Like `limpet.create_url`."""
    return _wait(_call.declaration_of(cls).transport(), _tickets.create_url(cls, key, port, user=user, ttl=ttl))
