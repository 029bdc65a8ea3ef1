"""`Resource`, with which a class declares how much of a worker's memory, or of anything else, each key needs."""

import re
from collections.abc import Awaitable, Callable
from typing import Any, NoReturn, Self

from limpet._base import _amounts
from limpet._declare import KeyMember, ResourceOptions, find_members
from limpet._stateful import Stateful


class Resource(KeyMember):
    """The amount that each instance of a class holds on its worker: `gpu = limpet.Resource(14)`.

    The attribute's name identifies the resource, and a worker states its total as `resources={"gpu": 24}`. A key goes
    to a worker that has its amount free. If no worker has, the cluster evicts other keys.

    `amount` is a number in a unit of your choice, or a function of the key that returns one. The function can be
    `async`. It runs in the worker's event loop before each `load`, and its error fails that load.
    """

    _example_arguments = "14"
    _held: float | None = None  # set in the copies that `__get__` returns

    def __init__(self, amount: float | Callable[[str], float | Awaitable[float]]) -> None:
        self._source = amount if callable(amount) else _amounts.read_amount("amount of a Resource", amount)

    @property
    def amount(self) -> float:
        """The amount that this instance holds, as it was declared or returned. It works from `__init__` on."""
        if self._held is None:
            raise AttributeError(
                "this Resource belongs to no key: declare it in the body of a class, and use it through self in a "
                "method or hook"
            )
        return self._held

    def _belongs_to_key(self) -> bool:
        return self._held is not None

    def __get__(self, instance: object, owner: type[Any] | None = None) -> Self:
        if not isinstance(instance, Stateful):
            return self
        bound = object.__new__(type(self))
        vars(bound).update(vars(self), _held=vars(instance).get("_limpet_amount"))
        return bound

    def __set__(self, instance: object, value: NoReturn) -> None:
        raise AttributeError("can't assign to a Resource: pass a function of the key to limpet.Resource instead")

    def __repr__(self) -> str:
        return f"<Resource {self.amount}>" if self._held else "<Resource>"


def find_resource(owner: type[Any]) -> ResourceOptions | None:
    """Checks the resource of a class, which can be inherited, and returns its options."""
    resources = find_members(owner, Resource)
    if not resources:
        return None
    if len(resources) > 1:
        raise TypeError(
            f"{owner.__name__} has the resources {' and '.join(resources)}, but the limit is one: keep the scarcest"
        )
    [(name, resource)] = resources.items()
    if not re.fullmatch(_amounts.NAME_PATTERN, name):
        raise TypeError(f"{owner.__name__}.{name} is a Resource: its name must have {_amounts.NAME_RULE}")
    return ResourceOptions(name, resource._source)
