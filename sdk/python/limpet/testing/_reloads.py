"""Lets tests notice a method that relies on more than the stored JSON. The three libraries have the same rule."""

import inspect
from typing import Any

from limpet._stored import Stored

_HOOKS = "__init__", "load", "save", "rollback", "close"
_LIBRARY_ATTRIBUTES = {"key", "fence", "_limpet_task", "_limpet_state"}


def is_reload_due(instance: Any, call_number: int) -> bool:
    """Chooses every second call, unless a hook, attribute, slot or cached method could refer to the old state."""
    cls = type(instance)
    members = (getattr(member, "fget", member) for base in cls.__mro__ for member in vars(base).values())
    return (
        call_number % 2 == 0
        and vars(instance).keys() <= _LIBRARY_ATTRIBUTES
        and all(getattr(cls, hook) is getattr(Stored, hook) for hook in _HOOKS)
        and not any(inspect.ismemberdescriptor(member) or hasattr(member, "cache_info") for member in members)
    )
