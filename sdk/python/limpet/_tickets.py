"""Tickets, with which a browser can call and watch one key."""

from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from limpet._base import _options
from limpet._call import TicketRequest, declaration_of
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
    ttl: _options.Duration = "10m",
    requests_per_second: int = 10,
    max_argument_bytes: int = 65536,
) -> str:
    """Returns a ticket for the port for browsers. It lets `user` call these methods of one key, and watch it.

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
    if not methods and not watch:
        raise ValueError("the ticket would allow nothing: pass methods, watch=True or both")
    request = TicketRequest(
        key,
        _options.text("user", user),
        [name.lower() for name in methods],
        watch,
        _options.duration("ttl", ttl, 1, unit="h") // timedelta(milliseconds=1),
        _options.whole_number("requests_per_second", requests_per_second, 1, 1000),
        _options.whole_number("max_argument_bytes", max_argument_bytes, 1, 1 << 20),
    )
    return await declaration.transport().create_ticket(declaration.cls, request)


def current_user() -> str | None:
    """Returns the user in the ticket of the call whose method or hook is running, or None if it has no ticket.

    Timers, and the calls that a method makes, have no user.
    """
    scope = current_scope()
    return scope.task.user if scope and scope.is_open and scope.task else None
