"""The rules for the calls that a method or step makes to other keys. Workers and fake clusters share them.

Such a call is like a step: it begins only after the errors before it are stored, and its failure is stored when the
method goes on. `_child_keys` explains how a later attempt finds it.
"""

import asyncio
import contextlib
import itertools
from collections.abc import Awaitable, Coroutine
from typing import Any, NamedTuple, TypeVar

from limpet._base._credentials import redact_text
from limpet._call import Request
from limpet._child_keys import claim_key
from limpet._errors import NOT_RECORDED, CallError, RunIsGone
from limpet._instances._step_refusals import check_handle, note_interruption, noting_refusal, raise_if_refused
from limpet._instances._steps import Steps, steps_of
from limpet._task import ChildCall, Scope, StepScope, current_scope, enclosing_steps, method_of

T = TypeVar("T")

_MAX_REASON_CHARACTERS = 300  # 1,000 failures must fit into the errors of a call


class NewChild(NamedTuple):
    """A call that hasn't been sent yet."""

    scope: Scope
    workflow: str
    position: int
    key: str
    target: str  # the class and the key
    call: ChildCall


def claim_child(workflow: str, request: Request) -> NewChild | None:
    """Returns None unless the current code belongs to a running method or step."""
    scope = current_scope()
    if scope is None or scope.task is None or scope.is_hook:
        return None
    target = f"{request.cls.name}/{request.input['key']}"
    title = f"{target} {request.method.name}"
    check_handle(scope, f"the call {title}")
    if not scope.is_open:
        if not request.method.options.shared:
            _raise_if_attempt_has_failed(scope, title)
            if step := next((one for one in enclosing_steps(scope) if one.has_failed), None):
                raise _refuse_leftover(title, f"the step {step.title}")
        return None
    key, is_repeated = claim_key(scope, position := scope.next_position(), workflow, request)
    earlier = scope.task.earlier_children.get((workflow.lower(), key))
    step_id = scope.step_id if isinstance(scope, StepScope) else ""
    call = ChildCall(title, earlier, step_id, is_repeated, bool(request.method.options.shared))
    return NewChild(scope, workflow, scope.first_child_index + position, key, target, call)


def prepare_call(child: NewChild) -> Awaitable[None] | None:
    """Returns the work that the current code must await before it sends the call, if there is any."""
    if not isinstance(steps := method_of(child.scope).steps, Steps):
        return None
    if asyncio.get_running_loop() is not steps.loop:
        return _run_in_loop(steps, _prepare(steps, child))
    return None if _may_begin_now(steps, child) else _prepare(steps, child)


def _may_begin_now(steps: Steps, child: NewChild) -> bool:
    scope = child.scope
    if method_of(scope).refusal or scope.has_failed or child.call.found or child.target in steps.call_lines:
        return False
    return steps.is_settled and not (steps.producers.find_before_call(scope) or steps.unasked.describe_first())


async def _prepare(steps: Steps, child: NewChild) -> None:
    scope, title, earlier = child.scope, child.call.title, child.call.found
    assert scope.task
    if earlier:
        steps.unasked.note_call(earlier)
    if scope.task.is_cancelled:
        return
    async with noting_refusal(scope):
        raise_if_refused(scope)
        if scope.has_failed and steps.errors.has_pending(scope):  # it would keep the error that has failed the attempt
            raise RuntimeError(f"the call {title} has outlived its method or step, which has failed")
        await steps.producers.wait_in_line(steps.producers.find_before_call(scope))
        # New calls of one key keep their order. The others go ahead, because they can lead to the unasked work.
        async with contextlib.nullcontext() if earlier else steps.call_lines.wait(child.target):
            if not earlier and steps.unasked.describe_first():
                is_once = await steps.is_at_most_once(child.workflow)
                if is_once or steps.unasked.cancelled:
                    await steps.unasked.wait(f"the call {title}" if is_once else steps.unasked.cancelled, scope)
            await steps.store_passed_errors(scope.prefix if isinstance(scope, StepScope) else "", is_step=False)
        raise_if_refused(scope)
        if scope.task.is_cancelled:
            raise asyncio.CancelledError
    _raise_if_attempt_has_failed(scope, title)  # the errors before this call may not be stored then


def _raise_if_attempt_has_failed(scope: Scope, title: str) -> None:
    """Ends a parallel branch of a failed method. A retry couldn't find its further calls, and would repeat them."""
    if (method := method_of(scope)).has_failed and not method.is_open:
        raise _refuse_leftover(title, "its method")


def _refuse_leftover(title: str, owner: str) -> RuntimeError:
    return RuntimeError(
        f"the call {title} has outlived {owner}, which has failed or was cancelled, so a retry would repeat it: "
        "wait for all branches, as gather does with return_exceptions=True. Start lasting background work in load, "
        "and in a shared queue use limpet.current_call().run"
    )


def note_start(child: NewChild | None, run_id: str) -> None:
    """Notes a call whose result the method can await later."""
    if child:
        method_of(child.scope).started_calls[run_id] = child.call


def _find_started(run_id: str) -> ChildCall | None:
    scope = current_scope()
    return method_of(scope).started_calls.get(run_id) if scope and scope.is_open else None


async def note_cancel(run_id: str) -> None:
    """A method that cancels its call has given it up, so that counts as receiving its failure."""
    if (scope := current_scope()) and (call := _find_started(run_id)) and not call.is_shared:
        await _note_outcome(scope, call, CallError(run_id, "CANCELLED", ""))


async def receive_outcome(call: ChildCall | None, output: Awaitable[T]) -> T:
    """Awaits the output of a run, and notes that the current method or step has got it."""
    if call is None or (scope := current_scope()) is None:
        return await output

    async def note(failure: CallError | None) -> None:
        _raise_if_attempt_has_failed(scope, call.title)
        await _note_outcome(scope, call, failure)

    try:
        result = await output
    except asyncio.CancelledError:
        note_interruption(scope)
        raise
    except RunIsGone as error:
        if not call.is_repeated:
            raise
        await note(None)
        reason = (
            "an earlier attempt or execution has made this call, and nobody knows any more whether it has completed"
        )
        raise CallError(error.run_id, "FAILED", reason, NOT_RECORDED) from None
    except CallError as error:
        await note(None if error.status == "COMPLETED" else error)
        raise
    await note(None)
    return result


async def receive_started(run_id: str, output: Awaitable[T]) -> T:
    """Like `receive_outcome`, for any run. Cancelling a call that has returned its result is no failure."""
    result = await receive_outcome(_find_started(run_id), output)
    if scope := current_scope():
        method_of(scope).started_calls.pop(run_id, None)
    return result


def _find_owner(receiver: Scope, call: ChildCall) -> Scope:
    """A step can await a call that an outer function or the method has started. The failure is theirs then."""
    scope = receiver
    while isinstance(scope, StepScope) and scope.step_id != call.step_id:
        scope = scope.parent
    return scope if isinstance(scope, StepScope) or not call.step_id else receiver


async def _note_outcome(scope: Scope, call: ChildCall, failure: CallError | None) -> None:
    if not (method_of(scope).is_open and (failure or call.earlier)):
        return
    steps = steps_of(method_of(scope))

    async def note() -> None:
        if scope.is_open and (earlier := call.earlier):
            is_continued = earlier.is_continued or earlier.run_id in steps.errors.retried_runs
            # A call that can't be continued gives its earlier failure.
            if not is_continued or (failure and failure.run_id == earlier.run_id):
                steps.answers.calls[earlier.run_id] = call.title
        if failure:
            reason = redact_text(failure.reason[:_MAX_REASON_CHARACTERS]) or "it was cancelled"
            description = f"{call.title}: {reason}".replace("\0", "\\0").encode(errors="backslashreplace").decode()
            steps.errors.add_failed_call(owner := _find_owner(scope, call), failure.run_id, description)
            if isinstance(owner, StepScope) and owner.step_id == call.step_id and not call.is_shared:
                owner.failed_runs.append(failure.run_id)
            for step in itertools.takewhile(lambda step: step is not owner, enclosing_steps(scope)):
                step.awaited_failures.append((owner, failure.run_id))

    await (note() if asyncio.get_running_loop() is steps.loop else _run_in_loop(steps, note()))


def _run_in_loop(steps: Steps, work: Coroutine[Any, Any, None]) -> Awaitable[None]:
    """`limpet.blocking` makes its calls in another thread, and `Steps` has no locks."""
    return asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, steps.loop))
