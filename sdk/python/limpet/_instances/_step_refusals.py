"""The errors for steps and calls that must not begin.

A `Refusal` fails the call, even if the method catches it. No further step or call of the attempt begins, and a function
that has got it stores nothing, because that outcome would outlive the cure. A step that merely comes after the end of
its method or function gets a `RuntimeError`.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from contextvars import ContextVar

from limpet._base._step_name import quote_name, split_name
from limpet._errors import STEP_REFUSED, Refusal
from limpet._task import Scope, StepScope, method_of

_MAX_LATE_STEPS = 20  # in the warnings of one attempt

# The step whose function has used a handle from outside, or whose own handle is used after its function has returned.
misused_handle: ContextVar[StepScope | None] = ContextVar("limpet_misused_handle", default=None)


def note_refusal(scope: Scope, refusal: Refusal) -> Refusal:
    """Notes that a method or function gets a refusal. The first one is the failure of the call."""
    method = method_of(scope)
    method.refusal = method.refusal or refusal
    scope.refusal = scope.refusal or refusal
    return refusal


@contextlib.asynccontextmanager
async def noting_refusal(scope: Scope) -> AsyncIterator[None]:
    try:
        yield
    except Refusal as refusal:
        note_refusal(scope, refusal)
        await asyncio.sleep(0)  # a loop that swallows each refusal must not block the worker
        raise
    except asyncio.CancelledError:
        note_interruption(scope)
        raise


def note_interruption(scope: Scope) -> None:
    """Notes that a function gets a cancellation from a step or call. See `StepScope.is_interrupted`."""
    if isinstance(scope, StepScope) and scope.task and scope.task.is_cancelled and not scope.has_returned:
        scope.is_interrupted = True


def raise_if_refused(scope: Scope) -> None:
    if refusal := method_of(scope).refusal:
        raise Refusal(str(refusal), refusal.code)


def check_name(name: str, parent: Scope, *, is_retry: bool) -> None:
    """Refuses the name of a failed step. The new use would get that step's ID, and in a later attempt its outcome."""
    if (was_once := parent.failed_steps.get(name)) is None or (is_retry and not was_once):
        return
    same_work = "If this is the same work, pass retry=True, and the step keeps its ID"
    if was_once:
        same_work = "A step with at_most_once never runs again, not even with retry=True: check whether it took effect"
    raise Refusal(
        f"the step {quote_name(name)} has failed, and its name is used again. {same_work}. "
        f"If this is other work, put an ID into the name, as in {split_name(name)[1] + ':ID'!r}",
        STEP_REFUSED,
    )


def refuse_outlived(name: str, parent: Scope) -> Exception:
    """Returns the error for a step whose method or outer function has failed or ended.

    After a failure, parallel branches often reach their next steps, so only a function that has returned is a fault.
    """
    if isinstance(parent, StepScope) and parent.has_returned and not parent.has_failed and parent.method.is_open:
        return note_refusal(parent.method, Refusal(str(outlived(name, parent)), STEP_REFUSED))
    _warn_of_late_step(name, parent)
    return outlived(name, parent)


def outlived(name: str, parent: Scope) -> RuntimeError:
    if isinstance(parent, StepScope):
        return RuntimeError(
            f"the step {split_name(name)[1]!r} is in a task that has outlived the step {parent.title}: "
            "await each inner step before the outer function returns, or start the task in the method"
        )
    return RuntimeError(
        f"the step {name!r} has outlived its method: await each step before the method returns. A queue that calls "
        "share can also run a job as an earlier call: take call = limpet.current_call() in the method, "
        "and use call.step in the job"
    )


def _warn_of_late_step(name: str, parent: Scope) -> None:
    """Nobody sees the step's error, because the call has another error, or has been cancelled."""
    task, refused = parent.task, method_of(parent).refused_steps
    if task is None or task.is_abandoned or name in refused or len(refused) >= _MAX_LATE_STEPS:
        return
    if task.is_cancelled:
        reason = f"its attempt is over, in call {task.call_id}: it has timed out or was cancelled"
    elif isinstance(parent, StepScope):
        reason = f"it has outlived the function of its outer step, in call {task.call_id}"
    elif parent.has_failed:
        reason = f"its attempt is over, in call {task.call_id}: its method has failed"
    else:
        return
    refused.add(name)
    task.warn(f"the step {quote_name(name)} didn't run, because {reason}")


def check_handle(scope: Scope, title: str) -> None:
    """Refuses a step or call that has come through a handle which would hide it from a later attempt."""
    step = misused_handle.get()
    if step is None or not step.method.is_open or step.method is not method_of(scope):
        return
    if step is scope:
        problem = f"the handle of the step {step.title}, whose function has returned: take the handle in the method"
    elif step.is_open and not is_inside(scope, step):
        problem = f"a handle from outside of the step {step.title}: take the handle inside the step's function"
    else:
        return
    text = f"{title} would be skipped or repeated in a later attempt, because it uses {problem}"
    raise note_refusal(step, Refusal(text, STEP_REFUSED))


def is_inside(scope: Scope, outer: Scope) -> bool:
    """Reports whether a scope is `outer`, or belongs to one of its steps."""
    return scope is outer or (isinstance(scope, StepScope) and is_inside(scope.parent, outer))
