"""Resolves the type variables of generic base classes."""

import types
import typing
from typing import Any, TypeVar

TypeArguments = dict[Any, Any]


def arguments_of(cls: type[Any], ancestor: type[Any]) -> TypeArguments:
    """Returns the types that a class has chosen for the type variables of an ancestor."""
    found: TypeArguments = {}
    for base in vars(cls).get("__orig_bases__", cls.__bases__):
        origin = typing.get_origin(base) or base
        if ancestor in getattr(origin, "__mro__", ()):
            given = dict(zip(getattr(origin, "__parameters__", ()), typing.get_args(base), strict=False))
            if origin is not ancestor:
                given = {name: substitute(value, given) for name, value in arguments_of(origin, ancestor).items()}
            found = given | {name: value for name, value in found.items() if not isinstance(value, TypeVar)}
    return found


def substitute(annotation: Any, arguments: TypeArguments) -> Any:
    """Replaces the type variables at any depth of an annotation."""
    if isinstance(annotation, TypeVar):
        chosen = arguments.get(annotation, annotation)
        return annotation if isinstance(chosen, typing.ForwardRef) else chosen
    origin, old = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is types.UnionType:
        origin = typing.Union
    elif origin is None:  # a generic model of pydantic is a class, also with arguments
        origin, old = annotation, getattr(annotation, "__pydantic_generic_metadata__", {}).get("parameters", ())
    new = tuple(substitute(part, arguments) for part in old)
    return annotation if new == old else origin[new]
