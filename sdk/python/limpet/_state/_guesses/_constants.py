"""Finds the mutable objects that the code of a class can take from its modules, such as `EMPTY = []`."""

import gc
import itertools
import sys
import sysconfig
import types
from collections.abc import Callable, Container, Iterable, Iterator
from typing import Any

from limpet._state._objects import PLAIN_TYPES, shape_of

_MAX_VISITS = 20_000
_MAX_ITEMS = 1000  # the search follows only the first items of a container
_INTERNAL_NAMES = ("__", "model_config", "model_fields", "_limpet_declaration")
_WRAPPERS = (types.CellType, types.MethodType, types.MappingProxyType, staticmethod, classmethod, property)


def find_constants(cls: type[Any], state_code: Iterable[Any], skipped: Container[int]) -> dict[int, Any]:
    """Returns objects by ID, the nearest first. It follows the names that the program's own functions use.

    `state_code` has the classes and the default factories of the state.
    """
    package = cls.__module__.partition(".")[0]
    standard_library = sysconfig.get_path("stdlib")

    def is_own_module(name: Any) -> bool:
        if not isinstance(name, str):
            return False
        if (top := name.partition(".")[0]) in (package, "limpet"):
            return top == package
        file = getattr(sys.modules.get(name), "__file__", None) or standard_library
        return not file.startswith(standard_library) and "-packages" not in file

    def follow(value: Any) -> Iterable[Any]:
        kind = type(value)  # isinstance would run the code of lazy proxies
        if issubclass(kind, types.FunctionType):
            names = _names_in(value.__code__) if is_own_module(value.__globals__.get("__name__")) else ()
            used = [value.__globals__.get(name, sys.modules.get(name)) for name in names]
            return [*used, *(value.__closure__ or ()), value.__defaults__, *(value.__kwdefaults__ or {}).values()]
        if issubclass(kind, type):
            return [*_attributes_of(value), *value.__bases__] if is_own_module(value.__module__) else ()
        if kind is types.ModuleType:
            return _attributes_of(value) if is_own_module(value.__name__) else ()
        if hasattr(kind, "_limpet_declaration"):  # the attributes of an instance belong to its key
            return ()
        if shape_of(value) or issubclass(kind, (*_WRAPPERS, types.SimpleNamespace)):
            return _referents_of(value)
        return _referents_of(value) if is_own_module(kind.__module__) else ()

    return _search([cls, *state_code], follow, skipped)


def find_reachable(roots: Iterable[Any], opaque: Container[int]) -> dict[int, Any]:
    """Returns the objects that the roots reach through attributes and closures, but not through opaque objects."""

    def follow(value: Any) -> Iterable[Any]:
        kind = type(value)
        if issubclass(kind, types.FunctionType):
            return [*(value.__closure__ or ()), value.__defaults__]
        leads_everywhere = str(kind.__module__).startswith(("limpet.", "asyncio.", "_asyncio"))
        if leads_everywhere or id(value) in opaque:
            return ()
        return () if issubclass(kind, type | types.ModuleType) else _referents_of(value)

    return _search(roots, follow, ())


def _search(roots: Iterable[Any], follow: Callable[[Any], Iterable[Any]], skipped: Container[int]) -> dict[int, Any]:
    visited: dict[int, Any] = {}
    queue = list(roots)
    for value in queue:
        if id(value) in visited or id(value) in skipped:
            continue
        visited[id(value)] = value
        if len(queue) < _MAX_VISITS:
            queue += [part for part in follow(value) if type(part) not in PLAIN_TYPES]
    return {key: value for key, value in visited.items() if (shape := shape_of(value)) and shape.is_mutable}


def _referents_of(value: Any) -> list[Any]:
    if type(value) in (list, tuple, set, dict):
        return list(itertools.islice(value.values() if type(value) is dict else value, _MAX_ITEMS))
    return gc.get_referents(value)[:_MAX_ITEMS]


def _attributes_of(owner: Any) -> list[Any]:
    attributes = dict(vars(owner))
    return [value for name, value in attributes.items() if name == "__init__" or not name.startswith(_INTERNAL_NAMES)]


def _names_in(code: types.CodeType) -> Iterator[str]:
    yield from code.co_names
    for inner in code.co_consts:
        if isinstance(inner, types.CodeType):
            yield from _names_in(inner)
