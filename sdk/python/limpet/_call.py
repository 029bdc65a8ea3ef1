"""The side of the caller: `Chat.key("k").say(...)` and `limpet.start`."""

from collections.abc import AsyncGenerator, Callable, Coroutine, Mapping
from dataclasses import dataclass
from typing import Any, Generic, ParamSpec, Protocol, TypeVar, cast

from limpet import _options
from limpet._declare import Class, Method
from limpet._instances import holds_key

P = ParamSpec("P")
R = TypeVar("R")


@dataclass(frozen=True)
class Chunk:
    """Streamed text. If `restart` is true, the method has started again: discard the earlier text."""

    text: str
    restart: bool = False


@dataclass(frozen=True)
class Request:
    cls: Class
    method: Method
    input: dict[str, Any]
    metadata: dict[str, str]


class Transport(Protocol):
    """Carries calls to a cluster. Outputs are JSON values."""

    async def call(self, request: Request) -> Any:
        """Starts a run, and returns its output. Unlike `start` and `output`, this lets a durable task be evicted."""

    async def start(self, request: Request) -> str:
        """Starts a run, and returns its ID."""

    async def output(self, run_id: str) -> Any: ...

    def chunks(self, run_id: str) -> AsyncGenerator[Chunk, None]: ...


@dataclass(frozen=True)
class Declaration:
    """Connects a class with its app. It is stored in the attribute `_limpet_declaration` of the class."""

    cls: Class
    transport: Callable[[], Transport]


def declaration_of(owner: type[Any]) -> Declaration:
    declaration = vars(owner).get("_limpet_declaration")
    if not isinstance(declaration, Declaration):
        raise TypeError(f"{owner.__name__} belongs to no app: decorate it with @app.stateful()")
    return declaration


class Proxy:
    """The result of `Chat.key("k")`. Type checkers take it for a `Chat`."""

    def __init__(self, owner: type[Any], key: str | int, release: bool, metadata: Mapping[str, str]) -> None:
        self._declaration = declaration_of(owner)
        self._key = _options.key(key)
        self._metadata = {**metadata, "limpet.release": "true"} if release else dict(metadata)

    def __getattr__(self, name: str) -> "_RemoteMethod":
        if name.startswith("_"):  # copy and pickle look up such names before __init__ has run
            raise AttributeError(f"{name} is private, and can't be called from outside")
        cls = self._declaration.cls
        if name not in cls.methods:
            raise AttributeError(
                f"{cls.type.__name__}.{name} can't be called from outside; the methods are {', '.join(cls.methods)}"
            )
        return _RemoteMethod(self._declaration, cls.methods[name], self._key, self._metadata)


@dataclass(frozen=True)
class _RemoteMethod:
    declaration: Declaration
    method: Method
    key: str
    metadata: dict[str, str]

    async def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        self.refuse_own_key()
        return self.method.decode_result(await self.declaration.transport().call(self.request(args, kwargs)))

    def request(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Request:
        run_input = {"key": self.key, **self.method.encode_argument(args, kwargs)}
        return Request(self.declaration.cls, self.method, run_input, self.metadata)

    def refuse_own_key(self) -> None:
        if holds_key(self.declaration.cls, self.key):
            raise RuntimeError(
                f"the key {self.key!r} can't wait for its own method {self.method.title}, because its calls run one "
                f"at a time; use self.{self.method.name}(), or limpet.start without waiting for the result"
            )


class Call(Generic[R]):
    """A call that has started. `async for chunk in call` yields its streamed text until the run ends."""

    def __init__(self, remote: _RemoteMethod, transport: Transport, run_id: str) -> None:
        self.run_id = run_id
        self._remote = remote
        self._transport = transport

    def __aiter__(self) -> AsyncGenerator[Chunk, None]:
        self._remote.refuse_own_key()
        return self._transport.chunks(self.run_id)

    async def result(self) -> R:
        """Waits for the result. It raises `CallError` if the run has failed or was cancelled."""
        self._remote.refuse_own_key()
        return cast(R, self._remote.method.decode_result(await self._transport.output(self.run_id)))


async def start(method: Callable[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs) -> Call[R]:
    """Starts a call, and returns when the cluster has stored it: `await limpet.start(Chat.key("k").say, message)`."""
    if not isinstance(method, _RemoteMethod):
        raise TypeError(f'method is {method!r}: must be the method of a key, such as Chat.key("k").say')
    transport = method.declaration.transport()
    return Call(method, transport, await transport.start(method.request(args, kwargs)))
