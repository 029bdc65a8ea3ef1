"""`Port`, with which a class declares a server that HTTP requests and WebSockets can reach for each key."""

import os
import re
from collections.abc import Mapping, Sequence
from typing import Any, Literal, NoReturn, Self

from limpet._base import _options
from limpet._call import declaration_of
from limpet._declare import KeyMember, PortOptions, find_members
from limpet._stateful import Stateful
from limpet._task import Command, OpenPorts

MAX_PORTS = 8
_INHERITED_VARIABLES = ("PATH", "HOME", "LANG")

_Text = str | os.PathLike[str]


class Port(KeyMember):
    """A port on loopback for each instance of a class: `web = limpet.Port()`. The attribute's name identifies it.

    The nodes forward HTTP requests and WebSockets for the key to this port, and load the key if necessary. Start a
    server with `start`, or let your own code listen at 127.0.0.1 and `number` before `load` returns.

    When the key leaves its worker, open requests can go on for `grace`, which can be up to an hour.

    With `address="local"`, the server sees 127.0.0.1 in the headers of a page's requests. With "public", it sees the
    address in the browser, which it needs if it writes absolute URLs into its pages.
    """

    _opened: tuple[str, OpenPorts] | None = None  # set in the copies that `__get__` returns

    def __init__(self, *, grace: _options.Duration = "30s", address: Literal["local", "public"] = "local") -> None:
        self._options = PortOptions(
            _options.short_delay("grace of a Port", grace, 1),
            _options.choice("address of a Port", address, ("local", "public")),
        )

    @property
    def number(self) -> int:
        """The port's number at 127.0.0.1. It is reserved for this instance, from `__init__` until `close` returns."""
        name, ports = self._get_opened()
        return ports.numbers[name]

    async def start(
        self,
        arguments: Sequence[_Text],
        *,
        cwd: _Text | None = None,
        env: Mapping[str, _Text] | None = None,
        wait: bool = True,
    ) -> None:
        """Starts a process without a shell, and returns when it listens at `number`. It replaces an earlier process.

        The process gets `PORT`, the variables in `env`, and the worker's `PATH`, `HOME` and `LANG`. It ends with the
        instance, or if `start` is cancelled. If it ends before it listens, `start` raises `OSError` with its last
        output.

        With `wait=False`, it returns at once. Requests then wait for the server, or get its error. Use this wherever
        an edit can break the server, so that the key still loads, and a method can repair it.

        If the process ends by itself, a later request starts it again. If `load` has waited for it, the whole instance
        is saved, closed and loaded again instead, because the rest of `load` may have prepared the server.
        """
        name, ports = self._get_opened()
        directory = os.path.abspath(_read_text("cwd", cwd)) if cwd is not None else os.getcwd()
        command = Command(_read_arguments(arguments), directory, _read_env(env))
        try:
            await ports.start(name, command, _options.boolean("wait", wait))
        except OSError as error:
            raise OSError(f"can't start the server of the port {name}: {error}") from None

    async def output(self) -> str:
        """Returns the latest 64 KiB that the port's processes in this instance have written to stdout and stderr.

        A line from Limpet marks the end of each process. If a process is still starting, this method first waits up to
        10 s until it listens or ends.
        """
        name, ports = self._get_opened()
        try:
            return await ports.read_output(name)
        except OSError as error:
            raise OSError(f"can't read the output of the port {name}: {error}") from None

    def _get_opened(self) -> tuple[str, OpenPorts]:
        if self._opened is None:
            raise AttributeError(
                "this Port belongs to no key: declare it in the body of a class, and use it through self in a method "
                "or hook"
            )
        return self._opened

    def _belongs_to_key(self) -> bool:
        return self._opened is not None

    def __get__(self, instance: object, owner: type[Any] | None = None) -> Self:
        if not isinstance(instance, Stateful) or (ports := vars(instance).get("_limpet_ports")) is None:
            return self
        declared = declaration_of(type(instance)).cls.ports
        name = next((name for name, options in declared.items() if options is self._options), None)
        bound = object.__new__(type(self))
        vars(bound).update(vars(self), _opened=(name, ports) if name else None)
        return bound

    def __set__(self, instance: object, value: NoReturn) -> None:
        raise AttributeError("can't assign to a Port: the worker chooses its number")

    def __repr__(self) -> str:
        return f"<Port {self._opened[0]} at 127.0.0.1:{self.number}>" if self._opened else "<Port>"


def _read_text(field: str, value: object) -> str:
    """The error names only the type or the fault, because arguments and variables can contain secrets."""
    text = os.fspath(value) if isinstance(value, os.PathLike) else value
    if not isinstance(text, str):
        raise TypeError(f"{field} has the type {type(text).__name__}: must be a text or a path")
    if found := re.search(r"[\0\ud800-\udfff]", text):
        raise ValueError(f"{field} contains {found[0]!r}: must be valid Unicode without NUL")
    return text


def _read_arguments(arguments: Sequence[_Text]) -> list[str]:
    if isinstance(arguments, str | bytes) or not isinstance(arguments, Sequence):
        raise TypeError(
            f'arguments is {arguments!r:.100}: must be a list such as ["npx", "vite"], because no shell splits it'
        )
    texts = [_read_text(f"arguments[{index}]", argument) for index, argument in enumerate(arguments)]
    if not texts or not texts[0]:
        raise ValueError(f"arguments is {arguments!r:.100}: must begin with the name of a program")
    return texts


def _read_env(env: Mapping[str, _Text] | None) -> dict[str, str]:
    if env is not None and not isinstance(env, Mapping):
        raise TypeError(f"env has the type {type(env).__name__}: must be a dict of texts")
    variables = {name: os.environ[name] for name in _INHERITED_VARIABLES if name in os.environ}
    for name, value in (env or {}).items():
        if not isinstance(name, str) or not re.fullmatch(r"[^=\0\ud800-\udfff]+", name):
            raise ValueError(f"env has the name {name!r:.100}: must be a text that is not empty, without = and NUL")
        variables[name] = _read_text(f"env[{name!r}]", value)
    return variables


def find_ports(owner: type[Any]) -> dict[str, PortOptions]:
    """Checks the ports of a class, which can be inherited, and returns their options by name."""
    ports: dict[str, PortOptions] = {}
    for name, port in find_members(owner, Port).items():
        title = f"{owner.__name__}.{name}"
        if not re.fullmatch(r"[A-Za-z0-9_]{1,32}", name):
            raise TypeError(f"{title} is a Port: its name must have 1 to 32 ASCII letters, digits and underscores")
        if twin := next((other for other, options in ports.items() if options is port._options), None):
            raise TypeError(f"{title} is the same Port as {twin}: give each name a limpet.Port() of its own")
        ports[name] = port._options
    if len(ports) > MAX_PORTS:
        raise TypeError(f"{owner.__name__} has {len(ports)} ports, but the limit is {MAX_PORTS}")
    return ports
