"""Finds the type that the function of a step returns or yields, and calls the function."""

import asyncio
import contextlib
import functools
import inspect
import threading
import types
import typing
import weakref
from collections.abc import AsyncIterable, Awaitable, Callable, Iterable, Mapping
from typing import Any

from pydantic import BaseModel

from limpet._call import RemoteMethod
from limpet._declare import signature_of
from limpet._state._step_type import StepType, step_type_of
from limpet._task import StepScope, current_scope
from limpet._threads import finish, start_thread

_types: weakref.WeakKeyDictionary[Callable[..., Any], StepType] = weakref.WeakKeyDictionary()


class ReturnedAfterCancel(BaseException):
    """The step was cancelled, but its function has returned a value, for example because Python can't stop a thread."""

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


def find_item_type(function: Callable[..., Any]) -> StepType:
    """Like `find_result_type`, for the items in an annotation such as `AsyncIterator[Item]`."""
    target = _find_target(function)
    annotation = target.method.result_annotation if isinstance(target, RemoteMethod) else _read_annotation(target)
    item_types = _item_types_of(annotation)
    return step_type_of(item_types[0] if len(item_types) == 1 else Any)


def _item_types_of(annotation: Any) -> list[Any]:
    """Looks into unions, because clients annotate one function for both forms, as in `Answer | AsyncStream[Chunk]`."""
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if origin in (typing.Union, types.UnionType):
        return [item_type for member in arguments for item_type in _item_types_of(member)]
    if origin is typing.Annotated:
        return _item_types_of(arguments[0])
    if not isinstance(origin, type) or not arguments:
        return []
    if issubclass(origin, AsyncIterable | Iterable) and not issubclass(origin, asyncio.Future):
        return [arguments[0]]
    return _item_types_of(arguments[-1]) if issubclass(origin, Awaitable) else []


def is_generator(function: Callable[..., Any]) -> bool:
    target = _find_target(function)
    return inspect.isasyncgenfunction(target) or inspect.isgeneratorfunction(target)


async def iterate_function(
    function: Callable[..., Any], arguments: tuple[Any, ...], accept: Callable[[Any], bool]
) -> None:
    """Passes each item of a function's result to `accept`, until that returns False."""
    try:
        source = function(*arguments) if is_generator(function) else await call_function(function, arguments)
    except ReturnedAfterCancel as late:  # nobody has read its items
        await _close(late.value)
        raise late.cancellation from None
    if isinstance(source, AsyncIterable):
        await _iterate_in_loop(source, accept)
    elif isinstance(source, Iterable) and not isinstance(source, str | bytes | bytearray | Mapping | BaseModel):
        await _iterate_in_thread(source, accept)
    else:
        raise TypeError(
            f"the function of a yielding step has returned a {type(source).__name__}: it must be a generator, "
            "or return a stream of items. For a single value, use limpet.step"
        )


async def _iterate_in_loop(source: AsyncIterable[Any], accept: Callable[[Any], bool]) -> None:
    iterator, has_ended = aiter(source), False
    try:
        async for item in iterator:
            if not accept(item):
                return
            await asyncio.sleep(0)  # the loop gets the item now, even if the function never waits
        has_ended = True
    finally:
        if not has_ended:
            await _close(iterator)
            if source is not iterator:
                await _close(source)


async def _iterate_in_thread(source: Iterable[Any], accept: Callable[[Any], bool]) -> None:
    """A cancellation stops the thread at its next item. If there is none, the result is complete, and is stored."""
    is_cancelled = threading.Event()

    def iterate() -> bool:
        for item in source:
            if is_cancelled.is_set() or not accept(item):
                with contextlib.suppress(Exception):
                    getattr(source, "close", lambda: None)()
                return False
        return True

    thread = start_thread(iterate)
    try:
        await asyncio.shield(thread)
    except asyncio.CancelledError as cancellation:
        is_cancelled.set()
        _note_cancellation()
        with contextlib.suppress(Exception, asyncio.CancelledError):
            await finish(thread)
        if not thread.cancelled() and not thread.exception() and thread.result():
            raise ReturnedAfterCancel(None, cancellation) from None
        raise


async def _close(stream: Any) -> None:
    """Ends a stream that wasn't read to its end. It hides errors, because the step already has one."""
    with contextlib.suppress(Exception):
        if inspect.isawaitable(closing := (getattr(stream, "aclose", None) or stream.close)()):
            await closing


async def call_function(function: Callable[..., Any], arguments: tuple[Any, ...]) -> Any:
    """Calls a function that isn't async in a thread, and awaits its result if that is awaitable."""
    target = _find_target(function)
    if isinstance(target, RemoteMethod) or inspect.iscoroutinefunction(target) or inspect.iscoroutinefunction(function):
        return await function(*arguments)
    thread = start_thread(functools.partial(function, *arguments))
    try:
        result = await asyncio.shield(thread)
    except asyncio.CancelledError as cancellation:
        _note_cancellation()
        with contextlib.suppress(Exception, asyncio.CancelledError):
            await finish(thread)
        if thread.cancelled() or thread.exception():
            raise
        if not inspect.isawaitable(result := thread.result()):
            raise ReturnedAfterCancel(result, cancellation) from None
        if inspect.iscoroutine(result):
            result.close()  # otherwise, Python warns that it was never awaited
        raise
    return await result if inspect.isawaitable(result) else result


def _note_cancellation() -> None:
    """The method can go on while the thread of a cancelled step still runs."""
    if isinstance(scope := current_scope(), StepScope) and scope.function_task and scope.function_task.cancelling():
        scope.on_cancel()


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
