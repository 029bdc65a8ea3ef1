"""The side of the caller: `Chat.key("k").say(...)`, `limpet.start`, `limpet.attach` and `limpet.list_calls`."""

import asyncio
import json
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Generic, NamedTuple, ParamSpec, Protocol, TypeVar, cast

from limpet._base import _options
from limpet._base._values import decode_untyped
from limpet._declare import Class, Method
from limpet._task import Chunk, InstanceInfo, Update, is_inside_key

P = ParamSpec("P")
R = TypeVar("R")


@dataclass(frozen=True)
class Request:
    cls: Class
    method: Method
    input: dict[str, Any]  # the key, and the envelope of the argument
    metadata: dict[str, str]
    idempotency_key: str | None = None

    def identity(self) -> str:
        """Returns a text that is the same for equal calls of a method, in all processes and releases."""
        text = json.dumps({name: value for name, value in self.input.items() if name != "hints"}, sort_keys=True)
        return text + (self.idempotency_key or "")


@dataclass(frozen=True)
class UnfinishedCall:
    """A call of a key that runs or waits. `user` is the user of its ticket, or None.

    `argument` is plain JSON, except for bytes, and None if the call has no argument. `created` is a time in UTC.
    """

    run_id: str
    method: str
    is_running: bool
    user: str | None
    argument: Any = field(hash=False)
    created: datetime


class CallEntry(NamedTuple):
    """The fields of the message UnfinishedCall. `method` is in lower case, and `input` is JSON."""

    run_id: str
    method: str
    is_running: bool
    user: str
    input: str
    created: datetime


class TicketRequest(NamedTuple):
    """The fields of the message CreateTicketRequest, without the class."""

    key: str
    user: str
    methods: list[str]
    watch: bool
    ttl_ms: int
    requests_per_second: int
    max_argument_bytes: int
    ports: list[str]


class UrlRequest(NamedTuple):
    """The fields of the message CreateUrlRequest, without the class."""

    key: str
    port: str
    user: str
    ttl_ms: int


class Feed(Protocol):
    """The source of one watcher's updates. The consumer removes them from `updates`."""

    updates: deque[Update]

    async def open(self) -> None:
        """Returns when the position is fixed."""

    async def wait(self) -> None:
        """Returns when there is an update, or after `close`. It raises `ClusterError` if no more updates can come."""

    def close(self) -> None: ...


class Transport(Protocol):
    """Carries calls to a cluster. Outputs are the envelopes of results."""

    def loop(self) -> asyncio.AbstractEventLoop:
        """Returns a running loop of another thread, in which the blocking forms can await the other methods."""

    async def call(self, request: Request) -> dict[str, Any]:
        """Starts a run, and returns its output. Unlike `start` and `output`, this lets a durable task be evicted."""

    async def start(self, request: Request) -> str:
        """Starts a run, and returns its ID."""

    async def check_run(self, run_id: str, request: Request) -> None:
        """Raises `ClusterError` unless the run is a call of the request's key and method."""

    async def output(self, run_id: str) -> dict[str, Any]: ...

    async def instance(self, run_id: str) -> InstanceInfo | None: ...

    async def cancel(self, run_id: str) -> None: ...

    def chunks(self, run_id: str, latest_attempt: bool) -> AsyncGenerator[Chunk, None]: ...

    async def list_calls(self, cls: Class, key: str) -> list[CallEntry]: ...

    async def read_state(self, cls: Class, key: str) -> dict[str, bytes] | None:
        """Returns the stored fields of a key, or None if it has no stored data."""

    async def read_list(self, cls: Class, key: str, name: str, start: int, limit: int) -> tuple[list[bytes], int, str]:
        """Returns a page that can end early, and the length and the generation of the list."""

    async def delete_key(self, cls: Class, key: str) -> bool: ...

    async def list_keys(self, cls: Class, prefix: str, after: str, limit: int) -> list[str]: ...

    def watch(self, cls: Class, key: str, after: str, with_calls: bool) -> Feed: ...

    async def create_ticket(self, cls: Class, request: TicketRequest) -> str: ...

    async def create_url(self, cls: Class, request: UrlRequest) -> str: ...


@dataclass(frozen=True)
class Declaration:
    """Connects a class with its app. It is stored in the attribute `_limpet_declaration` of the class."""

    cls: Class
    transport: Callable[[], Transport]


def declaration_of(owner: type[Any]) -> Declaration:
    if not isinstance(owner, type):
        raise TypeError(
            f"the class is {owner!r:.100}: pass the class itself; "
            "for a class of another language, declare one with the same name and empty methods"
        )
    declaration = vars(owner).get("_limpet_declaration")
    if not isinstance(declaration, Declaration):
        raise TypeError(f"{owner.__name__} belongs to no app: decorate it with @app.stateful()")
    return declaration


class Proxy:
    """The result of `Chat.key("k")`. Type checkers take it for a `Chat`."""

    def __init__(
        self,
        owner: type[Any],
        key: str | int,
        /,
        *,
        release: bool = False,
        metadata: Mapping[str, str] | None = None,
        idempotency_key: str | None = None,
    ) -> None:
        self._declaration = declaration_of(owner)
        self._key = _options.key(key)
        self._metadata = {**(metadata or {}), **({"limpet.release": "true"} if release else {})}
        self._idempotency_key = _options.idempotency_key(idempotency_key)

    def __getattr__(self, name: str) -> "RemoteMethod":
        if name.startswith("_"):  # copy and pickle look up such names before __init__ has run
            raise AttributeError(f"{name} is private, and can't be called from outside")
        cls = self._declaration.cls
        if name not in cls.methods:
            raise AttributeError(
                f"{cls.type.__name__}.{name} can't be called from outside; "
                f"the methods are {', '.join(cls.methods) or 'none'}"
            )
        return RemoteMethod(self._declaration, cls.methods[name], self._key, self._metadata, self._idempotency_key)


@dataclass(frozen=True)
class RemoteMethod:
    declaration: Declaration
    method: Method
    key: str
    metadata: dict[str, str]
    idempotency_key: str | None

    async def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        self.refuse_own_key()
        request = self.request(self.method.encode_argument(args, kwargs))
        return self.method.decode_result(await self.declaration.transport().call(request))

    def request(self, envelope: dict[str, Any]) -> Request:
        run_input = {"key": self.key, **envelope}
        return Request(self.declaration.cls, self.method, run_input, self.metadata, self.idempotency_key)

    def refuse_own_key(self) -> None:
        if is_inside_key(self.declaration.cls, self.key):
            is_shared = self.method.options.shared
            reason = "loading or closing would wait for itself" if is_shared else "its calls run one at a time"
            raise RuntimeError(
                f"the key {self.key!r} can't wait for its own method {self.method.title}, because {reason}; "
                f"use self.{self.method.name}(), or limpet.start without waiting for the result"
            )


def as_remote(method: object) -> RemoteMethod:
    if not isinstance(method, RemoteMethod):
        raise TypeError(f'method is {method!r}: must be the method of a key, such as Chat.key("k").say')
    return method


class Call(Generic[R]):
    """A call that has started. `async for chunk in call` yields its streamed text and values until the run ends."""

    def __init__(self, remote: RemoteMethod, transport: Transport, run_id: str, latest_attempt: bool = False) -> None:
        self.run_id = run_id
        self._remote = remote
        self._transport = transport
        self._latest_attempt = latest_attempt

    def __aiter__(self) -> AsyncGenerator[Chunk, None]:
        self._remote.refuse_own_key()
        return self._transport.chunks(self.run_id, self._latest_attempt)

    async def result(self) -> R:
        """Waits for the result. It raises `CallError` if the run has failed or was cancelled."""
        self._remote.refuse_own_key()
        return cast(R, self._remote.method.decode_result(await self._transport.output(self.run_id)))

    async def instance(self) -> InstanceInfo | None:
        """Waits for the end of the call, also of a failed one, and returns the instance that its last attempt has met.

        It returns None if no worker has got the call.
        """
        self._remote.refuse_own_key()
        return await self._transport.instance(self.run_id)

    async def cancel(self) -> None:
        """Cancels the call, unless it has ended."""
        await self._transport.cancel(self.run_id)


async def start(method: Callable[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs) -> Call[R]:
    """Starts a call, and returns when the cluster has stored it: `await limpet.start(Chat.key("k").say, message)`."""
    remote = as_remote(method)
    request = remote.request(remote.method.encode_argument(args, kwargs))
    transport = remote.declaration.transport()
    return Call(remote, transport, await transport.start(request))


async def attach(
    method: Callable[..., Coroutine[Any, Any, R]], run_id: str, /, *, latest_attempt: bool = False
) -> Call[R]:
    """Returns a call that any process has started: `await limpet.attach(Chat.key("k").say, run_id)`.

    It raises `ClusterError` unless the run is a call of this key and method. So the ID can come from a user.
    With `latest_attempt`, its chunks omit the attempts that are over. A later attempt still begins with `restart`.
    """
    remote, run_id = as_remote(method), _options.run_id(run_id)
    _options.boolean("latest_attempt", latest_attempt)
    transport = remote.declaration.transport()
    await transport.check_run(run_id, remote.request({}))
    return Call(remote, transport, run_id, latest_attempt)


async def list_calls(cls: type[Any], key: str | int, /) -> list[UnfinishedCall]:
    """Returns the calls of a key that run or wait, the oldest first, including shared calls and those of timers."""
    declaration, key = declaration_of(cls), _options.key(key)
    names = {name.lower(): name for name in declaration.cls.methods}
    return [
        UnfinishedCall(
            entry.run_id,
            names.get(entry.method, entry.method),
            entry.is_running,
            entry.user or None,
            decode_untyped(entry.input),
            entry.created,
        )
        for entry in await declaration.transport().list_calls(declaration.cls, key)
    ]
