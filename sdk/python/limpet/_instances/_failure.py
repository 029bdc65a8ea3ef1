"""Decides what an exception of a method means for its call."""

import re
from datetime import timedelta
from typing import NamedTuple

from limpet._adapter import _sdk
from limpet._errors import (
    BAD_ARGUMENT,
    CRASH,
    NOTE_MARK,
    STEP_INTERRUPTED,
    AppError,
    BadArgumentError,
    CircleError,
    NonRetryableError,
    RetryAfterError,
    StateError,
    StepInterrupted,
)
from limpet._task import Task


class Failure(NamedTuple):
    code: str
    reason: str
    is_final: bool
    retry_after: timedelta | None = None


def describe(error: BaseException) -> Failure:
    if isinstance(error, AppError | StateError):
        return Failure(error.code, str(error), is_final=True)
    if isinstance(error, BadArgumentError):
        return Failure(BAD_ARGUMENT, str(error), is_final=True)
    if isinstance(error, StepInterrupted):
        return Failure(STEP_INTERRUPTED, str(error), is_final=True)
    sdk = _sdk.adapter_if_used()
    is_final = isinstance(error, (NonRetryableError, sdk.NonRetryableError) if sdk else NonRetryableError)
    has_delay = isinstance(error, (RetryAfterError, sdk.RetryAfterError) if sdk else RetryAfterError)
    return Failure(CRASH, reason_of(error), is_final, getattr(error, "after", None) if has_delay else None)


def describe_attempt(error: BaseException, task: Task) -> Failure:
    """Adds the attempt's advice to the reason. It replaces the advice in the failure of a called key."""
    failure = describe(error)
    if not task.advice or (isinstance(error, AppError) and not task.is_timer):  # callers show this message to users
        return failure
    reason = re.sub(f"\n{NOTE_MARK}.*", "", failure.reason)
    return failure._replace(reason=f"{reason}\n{task.advice}")


def gives_up_changes(error: BaseException) -> bool:
    """Reports whether the error of `Hooks.save` says that no retry can help, as a `NonRetryableError` does.

    Other final errors, such as an `AppError` from a helper that methods use too, must not cost an instance its changes.
    """
    if isinstance(error, AppError) or error.__cause__ is None or isinstance(error.__cause__, CircleError):
        return False
    if isinstance(error.__cause__, StateError):
        return error.__cause__._gives_up_changes
    failure = describe(error.__cause__)
    return failure.is_final and failure.code == CRASH


def drop_tracebacks(error: BaseException) -> None:
    """Cuts the references from a reported error and its causes to the frames and instances of the user's code.

    Frames often refer back to their error, so only the garbage collector would free a model that a failed `load` has
    built. `traceback.clear_frames` is no alternative, because it can end the suspended coroutine of another task.
    """
    pending, seen = [error], set()
    while pending:
        if id(error := pending.pop()) not in seen:
            seen.add(id(error))
            BaseException.with_traceback(error, None)  # an assignment fails for a frozen dataclass
            if type(error) is AttributeError:
                error.obj = None
            members = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
            pending += [one for one in (error.__cause__, error.__context__, *members) if one is not None]


def reason_of(error: BaseException) -> str:
    """Returns the type and the whole message. For a group of exceptions, it adds the reasons of the members."""
    try:
        message = str(error)
    except Exception:
        message = ""
    if isinstance(error, BaseExceptionGroup):
        message += ": " + "; ".join(map(reason_of, error.exceptions))
    return f"{type(error).__name__}: {message}" if message else type(error).__name__
