"""Refuses a class whose keys would share a mutable object through the class itself."""

import asyncio
import enum
import inspect
import queue
import re
import sys
import typing
from collections.abc import Iterator, MutableMapping, MutableSequence, MutableSet
from datetime import tzinfo
from types import FunctionType, MappingProxyType, SimpleNamespace
from typing import Any, ClassVar

from limpet._declare import signature_of
from limpet._state._objects import parts_of, shape_of

_CONTAINERS = (
    MutableSequence,
    MutableMapping,
    MutableSet,
    SimpleNamespace,
    asyncio.Queue,
    queue.Queue,
    queue.SimpleQueue,
)
_LEADING_NAME = re.compile(r"[\s'\"]*(?:(?:\w+\.)?Annotated\[\s*)?([\w.]+)")


def check_shared_objects(cls: type[Any]) -> None:
    """Raises `TypeError` for a mutable attribute that is no `ClassVar`, and for a mutable default of a parameter."""
    for name in dir(cls):
        member = inspect.getattr_static(cls, name, None)
        is_internal = name == "_limpet_declaration" or (name.startswith("__") and name.endswith("__"))
        if not is_internal and (found := _find_mutable(member)) and not _is_class_variable(cls, name):
            raise TypeError(
                f"{cls.__name__}.{name} {found} in the body of a class, so all keys would share it: create it in "
                f"load, as in self.{name} = {_example_of(member)}. To share it on purpose, write {name}: ClassVar = ..."
            )
    for owner in cls.__mro__:  # an overridden method can still run, through super
        for name, function in _find_functions(owner):
            for parameter in signature_of(function).parameters.values():
                if found := _find_mutable(parameter.default):
                    raise TypeError(
                        f"the default of {parameter.name} in {owner.__name__}.{name} {found}, so all keys would share "
                        f"it: write {parameter.name}: ... | None = None, and create the object in the method"
                    )


def _find_functions(owner: type[Any]) -> Iterator[tuple[str, FunctionType]]:
    for name, member in vars(owner).items():
        function = member.__func__ if type(member) in (staticmethod, classmethod) else member
        if type(function) is FunctionType:
            yield name, function


def _find_mutable(root: Any) -> str | None:
    """Describes the first mutable container, model or record in a value. It runs no code of lazy proxies."""
    values, seen = [root], set()
    for value in values:
        kind, shape = type(value), shape_of(value)
        if id(value) in seen or hasattr(kind, "__get__"):  # a descriptor, such as a Folder, gives each key its own
            continue
        seen.add(id(value))
        if issubclass(kind, _CONTAINERS) or (shape.is_mutable if shape else _lacks_hash(kind)):
            return f"{'is' if value is root else 'has'} a mutable {kind.__name__}"
        if shape or kind is MappingProxyType:
            values += (parts_of(value, shape) if shape else value).values()
    return None


def _lacks_hash(kind: type[Any]) -> bool:
    """A type without a hash declares that it is mutable, as the classes of attrs do. Some constants lack it too."""
    return kind.__hash__ is None and not issubclass(kind, (MappingProxyType, enum.Enum, tzinfo))


def _example_of(value: Any) -> str:
    kind = type(value)
    return repr(value) if kind in (list, dict, set) and not value else f"{kind.__name__}(...)"


def _is_class_variable(cls: type[Any], name: str) -> bool:
    """Uses the nearest annotation, which can stand in a base class."""
    for owner in cls.__mro__:
        if name in (annotations := _annotations_of(owner)):
            return _names_class_variable(annotations[name], owner)
    return False


def _annotations_of(owner: type[Any]) -> dict[str, Any]:
    if sys.version_info >= (3, 14):
        from annotationlib import Format, get_annotations

        return get_annotations(owner, format=Format.STRING)
    return inspect.get_annotations(owner)


def _names_class_variable(annotation: Any, owner: type[Any]) -> bool:
    """Resolves only the first name of a postponed annotation, because the others needn't exist at run time."""
    if isinstance(annotation, str):
        last = match[1].rpartition(".")[2] if (match := _LEADING_NAME.match(annotation)) else ""
        return last == "ClassVar" or getattr(sys.modules.get(owner.__module__), last, None) is ClassVar
    if typing.get_origin(annotation) is typing.Annotated:
        annotation = typing.get_args(annotation)[0]
    return annotation is ClassVar or typing.get_origin(annotation) is ClassVar
