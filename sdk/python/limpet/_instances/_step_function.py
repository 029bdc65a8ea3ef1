"""Finds the type that the function of a step returns, and calls the function."""

import asyncio
import functools
import inspect
import types
import typing
import weakref
from collections.abc import Callable
from typing import Any

from limpet._call import RemoteMethod
from limpet._declare import signature_of
from limpet._state._step_type import StepType, step_type_of
from limpet._threads import finish, start_thread

_types: weakref.WeakKeyDictionary[Callable[..., Any], StepType] = weakref.WeakKeyDictionary()


class ReturnedAfterCancel(BaseException):
    """The step was cancelled, but Python can't stop a thread, and the function has returned a value."""

    def __init__(self, value: Any, cancellation: asyncio.CancelledError) -> None:
        self.value = value
        self.cancellation = cancellation


def find_result_type(function: Callable[..., Any]) -> StepType:
    """Returns the type in the function's annotation, or else Any. It raises `TypeError` if the type can't be used."""
    target = _find_target(function)
    if isinstance(target, RemoteMethod):
        return step_type_of(target.method.result_annotation)
    if isinstance(target, type):
        return step_type_of(target)
    if not isinstance(target, types.FunctionType):
        return step_type_of(_read_annotation(target))
    if target.__name__ == "<lambda>":
        return step_type_of(Any)
    if (found := _types.get(target)) is None:
        found = _types[target] = step_type_of(_read_annotation(target))
    return found


async def call_function(function: Callable[..., Any], arguments: tuple[Any, ...]) -> Any:
    """Calls a function that isn't async in a thread, and awaits its result if that is awaitable."""
    target = _find_target(function)
    if isinstance(target, RemoteMethod) or inspect.iscoroutinefunction(target) or inspect.iscoroutinefunction(function):
        return await function(*arguments)
    thread = start_thread(functools.partial(function, *arguments))
    try:
        result = await finish(thread)
    except asyncio.CancelledError as cancellation:
        if thread.cancelled() or thread.exception():
            raise
        if not inspect.isawaitable(result := thread.result()):
            raise ReturnedAfterCancel(result, cancellation) from None
        if inspect.iscoroutine(result):
            result.close()  # otherwise, Python warns that it was never awaited
        raise
    return await result if inspect.isawaitable(result) else result


def _find_target(function: Any) -> Any:
    """Returns the function behind partial functions, bound methods and callable objects."""
    while True:
        if isinstance(function, functools.partial):
            function = function.func
        elif isinstance(function, types.MethodType):
            function = function.__func__
        elif isinstance(function, types.FunctionType | type | RemoteMethod) or hasattr(function, "__wrapped__"):
            return function
        else:
            call = type(function).__call__
            return call if isinstance(call, types.FunctionType) else function


def _read_annotation(function: Callable[..., Any]) -> Any:
    try:
        annotation = signature_of(function).return_annotation
    except (TypeError, ValueError):  # many built-in functions have no signature
        return Any
    if annotation is inspect.Signature.empty:
        return Any
    # Only the result is evaluated, so that the annotations of the parameters can be anything.
    holder = types.SimpleNamespace(__annotations__={"return": annotation})
    names = {variable.__name__: variable for variable in getattr(function, "__type_params__", ())}
    try:
        module_names = getattr(inspect.unwrap(function), "__globals__", {})
        return typing.get_type_hints(holder, module_names, names, include_extras=True)["return"]
    except (NameError, AttributeError, SyntaxError) as error:
        raise TypeError(f"its module doesn't define {annotation!r}: {error}") from None
