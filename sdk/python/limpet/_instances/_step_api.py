"""`limpet.step` and `limpet.step_id`: they check their arguments, and find their attempt. `_steps` does the work."""

import asyncio
from collections.abc import AsyncIterable, Awaitable, Callable, Iterator
from typing import Any, TypeVar, TypeVarTuple, overload

from limpet._base import _options
from limpet._base._step_name import MAX_DEPTH, outer_steps, quote_name
from limpet._instances._running_step import StepOptions
from limpet._instances._step_function import call_function, find_result_type, is_generator
from limpet._instances._step_refusals import check_handle, misused_handle, refuse_outlived
from limpet._instances._steps import Steps, steps_of
from limpet._state._step_type import step_type_of
from limpet._task import Scope, StepScope, current_scope, method_of

R = TypeVar("R")
Arguments = TypeVarTuple("Arguments")


class _FromAnnotation:
    def __repr__(self) -> str:
        return "<the function's annotation>"


FROM_ANNOTATION = _FromAnnotation()


@overload
async def step(
    name: str,
    function: Callable[[*Arguments], object],
    /,
    *arguments: *Arguments,
    at_most_once: bool = False,
    retry: bool = False,
    independent: bool = False,
    returns: type[R],
) -> R: ...


@overload
async def step(
    name: str,
    function: Callable[[*Arguments], Awaitable[R]],
    /,
    *arguments: *Arguments,
    at_most_once: bool = False,
    retry: bool = False,
    independent: bool = False,
    returns: object = ...,
) -> R: ...


@overload
async def step(
    name: str,
    function: Callable[[*Arguments], R],
    /,
    *arguments: *Arguments,
    at_most_once: bool = False,
    retry: bool = False,
    independent: bool = False,
    returns: object = ...,
) -> R: ...


async def step(
    name: str,
    function: Callable[[*Arguments], Any],
    /,
    *arguments: *Arguments,
    at_most_once: bool = False,
    retry: bool = False,
    independent: bool = False,
    returns: object = FROM_ANNOTATION,
) -> Any:
    """Runs a function, stores its result with the call, and returns it: `await limpet.step("plan", ask_model, text)`.

    Once `step` has returned, the function never runs again for this call, and later attempts get an equal value. Its
    type comes from `returns` or the function's annotation. Without both, the value must be plain JSON. A function that
    isn't async runs in a thread. It can read the state, stream and call other keys, but can't change its own key.

    Steps are found by name, and a repeated name is counted. In a loop over different things, put their IDs into the
    names. The function runs again if the worker dies before the result is stored; pass `limpet.step_id()` to other
    services as an idempotency key.

    If the function raises an error, the method gets a copy, and the worker's log has the original. Once another step or
    call has begun, all later attempts get this copy too. With `independent`, a failed attempt forgets it instead. The
    same holds for a step that the method has cancelled: a later attempt waits until it cancels the step again.
    Using the name of a failed step again fails the call, unless `retry` says that it is the same work. The
    function then finds its earlier inner steps and calls, and continues a failed call. Shared methods are called anew.

    With `at_most_once`, the function never runs again: later attempts get its result, its error, or `StepInterrupted`.
    If the method ends while steps run, the attempt waits up to 10 seconds for them. Behind a queue that several calls
    share, use `limpet.current_call().step`.

    A step in the function is an inner step. Its name belongs to the outer step, and it keeps its outcome if the outer
    function runs again. Up to 8 steps can be inside each other.

    A call can have 10,000 steps with 16 MiB together. A step can have a value of 3 MiB, and replays 2 MiB of text.
    """
    options = StepOptions(at_most_once, retry, independent)
    check_arguments("step", name, function, options)
    steps, parent, name = find_place(name)
    try:
        result_type = find_result_type(function) if returns is FROM_ANNOTATION else step_type_of(returns)
    except TypeError as error:
        _refuse_generator(name, function)
        raise TypeError(
            f"the step {quote_name(name)} can't use the type of its value: {error}. "
            "Return plain data, such as a dict, or pass a type that pydantic supports as returns="
        ) from None
    if not result_type.can_convert:  # a type with its own code can read a generator
        _refuse_generator(name, function)

    async def take() -> Any:
        return await steps.take(parent, name, lambda: call_function(function, arguments), result_type, options)

    if isinstance(parent, StepScope) and asyncio.get_running_loop() is not steps.loop:
        # Blocking functions take their inner steps with `asyncio.run`, in parallel threads, and `Steps` has no locks.
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(take(), steps.loop))
    return await take()


def check_arguments(form: str, name: str, function: object, options: StepOptions) -> None:
    _options.text("the name of the step", name)
    _options.boolean("at_most_once", options.at_most_once)
    _options.boolean("retry", options.retry)
    _options.boolean("independent", options.independent)
    if options.at_most_once and (options.retry or options.independent):
        raise ValueError(
            f"the step {name!r} has at_most_once and {'retry' if options.retry else 'independent'}, but such a step "
            "never runs again after an error: remove one of these options"
        )
    if not callable(function):
        if asyncio.iscoroutine(function):
            function.close()  # otherwise, Python also warns that it was never awaited
        form = "yielding_step" if isinstance(function, AsyncIterable | Iterator) else form
        raise TypeError(
            f"the step {name!r} needs a function, but its second argument has the type {type(function).__name__}: "
            f"pass the function and its arguments without calling it, as in limpet.{form}({name!r}, function, argument)"
        )


def _refuse_generator(name: str, function: Callable[..., Any]) -> None:
    if is_generator(function):
        raise TypeError(
            f"the function of the step {quote_name(name)} is a generator: "
            "use `async for item in limpet.yielding_step(name, function)`, which stores its items"
        ) from None


def step_id() -> str:
    """Returns a UUID for the step whose function is running. It is the same in all attempts of the call."""
    scope = current_scope()
    if not isinstance(scope, StepScope) or not scope.is_open:
        raise RuntimeError("step_id is available only in the function of a step: call it there")
    return scope.step_id


def find_place(name: str) -> tuple[Steps, Scope, str]:
    """Returns the steps of the current attempt, the method or function that takes a step, and its name on the wire."""
    scope = current_scope()
    if scope is None:
        problem = "is outside of a method: take steps in the methods of a class, and test them with a FakeCluster"
    elif scope.is_hook or scope.task is None:
        problem = "is in a hook: take it in a method, or call the function directly"
    elif scope.is_shared:
        problem = "is in a shared method: take it in a method that isn't shared, or call the function directly"
    elif isinstance(scope, StepScope) and len(outer_steps(scope.prefix)) >= MAX_DEPTH:
        problem = f"in {scope.title} is too deep: up to {MAX_DEPTH} steps can be inside each other"
    else:
        name = scope.prefix + name if isinstance(scope, StepScope) else name
        if misused_handle.get():
            check_handle(scope, f"the step {quote_name(name)}")
        if not scope.is_open:
            raise refuse_outlived(name, scope)
        scope.note_current_task()
        return steps_of(method_of(scope)), scope, name
    raise RuntimeError(f"the step {name!r} {problem}")
