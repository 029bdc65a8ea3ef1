"""Tickets, with which a browser can call and watch one key, and reach its ports."""

from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from limpet._base import _options
from limpet._call import TicketRequest, UrlRequest, declaration_of
from limpet._declare import Class
from limpet._port import MAX_PORTS
from limpet._task import current_scope

_MAX_METHODS = 32


async def create_ticket(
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
    """Returns a ticket for the port for browsers. It lets `user` call these methods of one key, and watch it.

    With `ports`, the user can also send requests to these ports of the key, under /api/v1/port/.

    The ticket ends after `ttl`, which can be up to an hour. The methods get the user from `limpet.current_user`.
    """
    declaration, key = declaration_of(cls), _options.key(key)
    known = declaration.cls.methods
    if key in (".", "..", "/"):
        raise ValueError(f"key is {key!r}: must not be '.', '..' or '/', because a URL can't contain these keys")
    if isinstance(methods, str) or not isinstance(methods, Sequence) or len(methods) > _MAX_METHODS:
        raise ValueError(f"methods is {methods!r:.300}: must be a list of up to {_MAX_METHODS} names")
    for name in methods:
        if not isinstance(name, str) or name not in known:
            raise ValueError(f"methods has {name!r:.100}: must be one of the names {', '.join(known)}")
    if _options.boolean("watch", watch) and declaration.cls.state_type is None:
        raise TypeError(f"watch is True, but {cls.__name__} has no events: inherit from limpet.Stored")
    if isinstance(ports, str) or not isinstance(ports, Sequence) or len(ports) > MAX_PORTS:
        raise ValueError(f"ports is {ports!r:.300}: must be a list of up to {MAX_PORTS} names")
    if not methods and not watch and not ports:
        raise ValueError("the ticket would allow nothing: pass methods, ports or watch=True")
    request = TicketRequest(
        key,
        _options.text("user", user),
        [name.lower() for name in methods],
        watch,
        _options.duration("ttl", ttl, 1, unit="h") // timedelta(milliseconds=1),
        _options.whole_number("requests_per_second", requests_per_second, 1, 1000),
        _options.whole_number("max_argument_bytes", max_argument_bytes, 1, 1 << 20),
        [_check_port("ports has", name, declaration.cls) for name in ports],
    )
    return await declaration.transport().create_ticket(declaration.cls, request)


async def create_url(cls: type[Any], key: str | int, port: str, /, *, user: str, ttl: _options.Duration = "12h") -> str:
    """Returns the address at which a browser opens a port of one key as a page. The first request loads the key.

    The address contains a ticket, so give it only to `user`. It ends after `ttl`, which can be up to 7 days. The server
    gets the user in the header Limpet-User.
    """
    declaration = declaration_of(cls)
    request = UrlRequest(
        _options.key(key),
        _check_port("port is", port, declaration.cls),
        _options.text("user", user),
        _options.duration("ttl", ttl, 7) // timedelta(milliseconds=1),
    )
    return await declaration.transport().create_url(declaration.cls, request)


def _check_port(subject: str, name: str, cls: Class) -> str:
    if not cls.ports:
        raise ValueError(f"{subject} {name!r:.100}, but {cls.type.__name__} has no port: declare a limpet.Port in it")
    if not isinstance(name, str) or name not in cls.ports:
        raise ValueError(f"{subject} {name!r:.100}: must be one of the names {', '.join(cls.ports)}")
    return name


def current_user() -> str | None:
    """Returns the user in the ticket of the call whose method or hook is running, or None if it has no ticket.

    Timers, and the calls that a method makes, have no user.
    """
    scope = current_scope()
    return scope.task.user if scope and scope.is_open and scope.task else None
