"""`limpet.current_call`: a handle for code that runs outside of its call's context.

The free functions find their call in a context variable, which a task inherits from the code that has created it. So
the consumer task of a shared queue runs every job as the call that has started the consumer. No library can notice
that. A handle keeps the whole context in which it was taken, because the published SDK and tracing have variables too.
"""

import asyncio
import contextvars
import functools
import inspect
import types
from collections.abc import Awaitable, Callable, Coroutine, Generator
from typing import Any, ParamSpec, TypeVar, TypeVarTuple, overload

from limpet._base import _log
from limpet._errors import Refusal
from limpet._instances._running_step import StepOptions
from limpet._instances._step_api import FROM_ANNOTATION, step
from limpet._instances._step_producers import enclosing_producers
from limpet._instances._step_refusals import is_inside, misused_handle, outlived
from limpet._instances._yielding_step import Items, YieldingStep
from limpet._task import Scope, StepScope, current_scope, method_of

P = ParamSpec("P")
R = TypeVar("R")
Arguments = TypeVarTuple("Arguments")


def current_call() -> "CurrentCall":
    """Returns a handle for the running call. Take it at the top of a method, and pass it to the jobs of a queue."""
    scope = current_scope()
    if scope is None or not scope.is_open or scope.task is None:
        raise RuntimeError("current_call is available only during a call, load or save")
    return CurrentCall(scope)


class CurrentCall:
    """Stands for the method, step or hook in which `limpet.current_call` has returned it, in any task."""

    def __init__(self, scope: Scope) -> None:
        assert scope.task
        self._scope = scope
        self._method = method_of(scope)
        self._id, self._user = scope.task.call_id, scope.task.user
        self._context = contextvars.copy_context()
        self._has_warned = False

    @property
    def id(self) -> str:
        """The result of `limpet.current_call_id` in this call."""
        return self._id

    @property
    def user(self) -> str | None:
        """The result of `limpet.current_user` in this call."""
        return self._user

    @overload
    async def step(
        self,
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
        self,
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
        self,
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
        self,
        name: str,
        function: Callable[[*Arguments], Any],
        /,
        *arguments: *Arguments,
        at_most_once: bool = False,
        retry: bool = False,
        independent: bool = False,
        returns: object = FROM_ANNOTATION,
    ) -> Any:
        """Like `limpet.step`, for this call."""
        options = {"at_most_once": at_most_once, "retry": retry, "independent": independent}
        return await self._run_step(name, lambda: step(name, function, *arguments, returns=returns, **options))

    @overload
    def yielding_step(
        self,
        name: str,
        function: Callable[[*Arguments], object],
        /,
        *arguments: *Arguments,
        at_most_once: bool = False,
        retry: bool = False,
        independent: bool = False,
        yields: type[R],
    ) -> YieldingStep[R]: ...

    @overload
    def yielding_step(
        self,
        name: str,
        function: Callable[[*Arguments], Items[R]],
        /,
        *arguments: *Arguments,
        at_most_once: bool = False,
        retry: bool = False,
        independent: bool = False,
        yields: object = ...,
    ) -> YieldingStep[R]: ...

    def yielding_step(
        self,
        name: str,
        function: Callable[[*Arguments], Any],
        /,
        *arguments: *Arguments,
        at_most_once: bool = False,
        retry: bool = False,
        independent: bool = False,
        yields: object = FROM_ANNOTATION,
    ) -> YieldingStep[Any]:
        """Like `limpet.yielding_step`, for this call."""
        options = StepOptions(at_most_once, retry, independent)
        return YieldingStep(name, function, arguments, options, yields, functools.partial(self._run_step, name))

    async def _run_step(self, name: str, function: Callable[[], Any]) -> Any:
        try:
            return await self._run(function)
        except asyncio.CancelledError:
            # A step raises this error when its attempt is over. It must not end a consumer task that other calls need.
            task, owner = asyncio.current_task(), self._method.owner
            awaits_cancellation = current_scope() is self._scope and owner and not owner.cancelling()
            if not self._is_over() or awaits_cancellation or (task and task.cancelling()):
                raise
            raise outlived(name, self._method) from None

    @overload
    async def run(self, function: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs) -> R: ...

    @overload
    async def run(self, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...

    async def run(self, function: Callable[P, Any], /, *args: P.args, **kwargs: P.kwargs) -> Any:
        """Runs a function as this call, and awaits its result: `await call.run(Wallet.key(k).charge, 900)`.

        The function's calls of other keys, streamed text, log lines and use of the state belong to this call. It runs
        in the event loop, so pass blocking code as `call.run(limpet.to_thread, function)`.

        After the attempt has failed or was cancelled, it raises `RuntimeError` in all tasks but the method's own. The
        next attempt queues its jobs again, so a job that is left in a queue would repeat their calls. For the same
        reason, the handle of a step raises it after the step's function has failed or was cancelled.
        """
        if not callable(function):
            if asyncio.iscoroutine(function):
                function.close()  # otherwise, Python also warns that it was never awaited
            raise TypeError(
                f"run needs a function, but its first argument has the type {type(function).__name__}: "
                "pass the function and its arguments without calling it, as in call.run(function, argument)"
            )
        if self._is_over():
            raise RuntimeError(
                f"the job has outlived its attempt of the call {self._id}, which has failed or was cancelled"
            )
        if isinstance(self._scope, StepScope) and self._scope.has_failed:
            raise RuntimeError(f"the job has outlived the step {self._scope.title}, which has failed or was cancelled")
        return await self._run(lambda: function(*args, **kwargs))

    def _is_over(self) -> bool:
        """Reports whether the attempt has ended without a result, and the current task isn't the method's own."""
        method = self._method
        has_no_result = method.has_failed or bool(method.task and method.task.is_cancelled)
        return has_no_result and not method.is_hook and asyncio.current_task() is not method.owner

    async def _run(self, function: Callable[[], Any]) -> Any:
        scope, ambient = self._scope, current_scope()

        async def call() -> Any:
            if ambient is not scope and scope.is_open and scope.task:
                scope.task.enter(scope)  # the program may have imported the SDK after it took the handle
            result = function()
            return await result if inspect.isawaitable(result) else result

        # In its own call, the function also keeps the variables that were set after the handle was taken.
        if ambient is scope and scope.is_open:
            return await call()
        context = self._context.copy()
        if producers := enclosing_producers.get():
            context.run(enclosing_producers.set, producers)
        context.run(misused_handle.set, self._find_misuse(ambient))
        try:
            return await _await_in(context, call())
        except Refusal:
            await asyncio.sleep(0)  # a loop that swallows each refusal must not block the worker
            raise

    def _find_misuse(self, ambient: Scope | None) -> StepScope | None:
        """Returns the step for which no step or call may go through this handle now."""
        scope = self._scope
        if isinstance(scope, StepScope) and scope.has_returned and not scope.has_failed:
            return scope
        if not (isinstance(ambient, StepScope) and ambient.is_open and is_inside(ambient, scope)):
            return None
        # Any other task of the loop can be the consumer of a queue, which the function has only started.
        function_task = ambient.function_task
        if function_task and (
            asyncio.current_task() is function_task or asyncio.get_running_loop() is not function_task.get_loop()
        ):
            return ambient
        if not self._has_warned:
            self._has_warned = True
            _log.warning(
                f"a task that the step {ambient.title} has started uses a handle from outside of the step, in call "
                f"{self._id}. If this work belongs to the step, a later attempt skips it: "
                "take the handle inside the step"
            )
        return None


@types.coroutine
def _await_in(context: contextvars.Context, work: Coroutine[Any, Any, R]) -> Generator[Any, Any, R]:
    """Awaits work in another context. A task of its own would delay the work and its cancellation, and reorder both."""
    resume: Callable[[Any], Any] = work.send
    value: Any = None
    while True:
        try:
            awaited = context.run(resume, value)
        except StopIteration as end:
            result: R = end.value
            return result
        try:
            resume, value = work.send, (yield awaited)
        except BaseException as error:
            resume, value = work.throw, error
