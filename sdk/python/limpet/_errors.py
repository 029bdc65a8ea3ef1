"""The exceptions of the library, and the text with which an error travels through the cluster."""

import json
import re
from collections.abc import Sequence
from datetime import timedelta
from typing import Literal

from limpet._base import _options

BAD_ARGUMENT = "limpet.bad_argument"
BAD_STATE = "limpet.bad_state"
CANCELLED = "limpet.cancelled"
CIRCLE = "limpet.circle"
CRASH = "limpet.crash"
NO_METHOD = "limpet.no_method"
NOT_RECORDED = "limpet.not_recorded"
NOT_STARTED = "limpet.not_started"
STATE_LIMIT = "limpet.state_limit"
STEP_INTERRUPTED = "limpet.step_interrupted"
STEP_REFUSED = "limpet.step_refused"
TIMEOUT = "limpet.timeout"
WORKER_LOST = "limpet.worker_lost"

NOTE_MARK = "Note from Limpet: "  # begins the line that explains the stored answers of a failed attempt
REPEATS_EFFECT = "may have taken effect, and forgetting it repeats the effect"


class CallError(Exception):
    """The run of a call has failed or was cancelled. `reason` is the error of its last attempt.

    `code` is the code of the method's `AppError`, or one that begins with "limpet.", such as "limpet.timeout".
    If a durable task awaits a method directly, `run_id` is empty, because the SDK doesn't reveal it.
    `status` is "COMPLETED" only with the code "limpet.not_recorded", if the result is no longer known.
    """

    def __init__(
        self, run_id: str, status: Literal["FAILED", "CANCELLED", "COMPLETED"], reason: str, code: str = ""
    ) -> None:
        super().__init__(run_id, status, reason)
        self.run_id = run_id
        self.status = status
        self.reason = reason
        self.code = code or (CANCELLED if status == "CANCELLED" else CRASH)

    def __str__(self) -> str:
        run = f"run {self.run_id}" if self.run_id else "the run"
        if self.status == "COMPLETED":
            return f"{run} has completed: {self.reason}"
        return f"{run} was cancelled" if self.status == "CANCELLED" else f"{run} failed: {self.reason}"


class ClusterError(Exception):
    """The cluster has refused a request, or can't be reached."""


class RunIsGone(ClusterError):
    """The cluster doesn't know a run, or no longer knows it."""

    run_id = ""


class HookError(Exception):
    """`load` or `save` has raised the exception in `__cause__`."""


class NonRetryableError(Exception):
    """Fails a call without further attempts."""


class RetryAfterError(Exception):
    """Fails an attempt, and delays the next one. It uses one of the method's retries."""

    def __init__(self, message: str = "", *, after: _options.Duration) -> None:
        if isinstance(after, str):
            after = _options.delay("after", after)
        if not isinstance(after, timedelta):
            raise TypeError(f'after is {after!r}: must be a timedelta, or a text such as "7s"')
        super().__init__(message)
        self.after = after


class AppError(NonRetryableError):
    """An expected failure of a method. Callers get its code and its message, and the call isn't retried."""

    def __init__(self, code: str, message: str) -> None:
        if not isinstance(code, str) or not re.fullmatch(r"(?!limpet\.)[\w.-]{1,64}", code, re.ASCII):
            raise ValueError(
                f"code is {code!r}: must have 1 to 64 of the characters a-z, A-Z, 0-9, _, . and -, "
                'and not begin with "limpet."'
            )
        super().__init__(code, message)
        self.code = code
        self.message = message

    def __str__(self) -> str:
        return str(self.message)


class BadArgumentError(NonRetryableError):
    """The argument of a call doesn't fit its method."""


class StateError(NonRetryableError):
    """The stored state of a key doesn't fit its type, or a method has made a change that can't be stored."""

    _gives_up_changes = False  # true if no retry of the hook `save` can avoid this error

    def __init__(self, message: str, code: str = BAD_STATE) -> None:
        super().__init__(message)
        self.code = code


class Refusal(StateError):
    """A step or call must not begin. The call fails with this error even if the method catches it."""


class StepError(Exception):
    """The copy of a step's error whose class can't be rebuilt, for example because a function defines the class.

    It has the original's message and plain attributes, and `type(error).__name__` is the name of the original's class.
    It is also an instance of the nearest base class that can be rebuilt.
    """


class StepInterrupted(NonRetryableError):
    """The function of a step with `at_most_once` has begun, but has left no outcome. It may have taken effect.

    `step_id` is the result of `limpet.step_id()` in that function. If the method doesn't catch this error, the call
    fails with the code "limpet.step_interrupted".
    """

    def __init__(self, name: str, step_id: str, *title: str) -> None:
        super().__init__(name, step_id, *title)  # the title of an inner step also names its outer steps
        self.name = name
        self.step_id = step_id

    def __str__(self) -> str:
        title = self.args[2] if self.args[2:] else repr(self.name)
        return (
            f"the step {title} with the ID {self.step_id} was interrupted, and must not run again: "
            f"catch limpet.StepInterrupted, and check its outcome. It {REPEATS_EFFECT}, "
            "so use `limpet step forget` only if it has had no effect"
        )


class CircleError(CallError, NonRetryableError):
    """A method has stopped waiting for a call, because that call could never have begun."""

    def __init__(self, run_id: str, keys: Sequence[str]) -> None:
        reason = (
            f"these keys wait for each other: {' -> '.join(keys)}; "
            "the calls of a key run one at a time, so start one of the calls without waiting for its result"
        )
        super().__init__(run_id, "FAILED", reason, CIRCLE)
        self.args = run_id, list(keys)


def describe_too_large(size: int, limit: str) -> str:
    return f"the result of {size} bytes is too large ({limit}); store large data elsewhere, and return a reference"


def describe_large_argument(size: int, max_message: float) -> str:
    return (
        f"the call has {size} bytes with its argument, but the nodes' setting max-message is {max_message}: "
        "store large data elsewhere and pass a reference, or raise max-message"
    )


def describe_dropped_text(call_id: str, reason: str) -> str:
    return f"the remaining streamed text of the call {call_id} is dropped, and the call goes on: {reason}"


# Package internal/text/taskerror of the node describes this format.
_MARK = "\n    at limpet: code={} bytes={}+{}"
_MARK_PATTERN = re.compile(r"\n    at limpet: code=([\w.-]{1,64}) bytes=(\d{1,9})\+(\d{1,9})\Z")
# Nodes cut off a longer error, and its mark with it.
_MAX_MESSAGE_BYTES = 256 << 10
_MAX_STACK_BYTES = 32 << 10


def mark_error(message: str, code: str = CRASH, stack: str = "") -> str:
    """Returns the text that reports an error to the cluster."""

    def clean(text: str, limit: int) -> str:
        data = text.replace("\0", "\\0").encode(errors="backslashreplace")
        return data[:limit].decode(errors="ignore") + (" (cut off)" if len(data) > limit else "")

    message, stack = clean(message, _MAX_MESSAGE_BYTES), stack and "\n" + clean(stack, _MAX_STACK_BYTES)
    return message + stack + _MARK.format(code, len(message.encode()), len(stack.encode()))


def read_marked_error(run_id: str, text: str) -> CallError | None:
    """Returns the error in a text from `mark_error`, or None for any other text."""
    mark = _MARK_PATTERN.search(text)
    if not mark or len(data := text[: mark.start()].encode()) != int(mark[2]) + int(mark[3]):
        return None
    return CallError(run_id, "FAILED", data[: int(mark[2])].decode(errors="replace"), mark[1])


def guess_error(run_id: str, text: str) -> CallError:
    """Returns the error in the text of a failed run, for the cases in which no node can describe it."""
    if error := read_marked_error(run_id, text):
        return error
    if not text:
        return CallError(run_id, "CANCELLED", "")
    try:  # stored runs of TypeScript workers can have their error as JSON
        message = str(json.loads(text)["message"])
    except (ValueError, LookupError, TypeError):
        message = re.split(r"\n(?:Traceback \(|goroutine \d+ \[)", text)[0].replace("\\\n", "\n")
    codes = {"TIMED_OUT": TIMEOUT, "SCHEDULE_TIMEOUT": NOT_STARTED, "WORKER_LOST": WORKER_LOST, "NO_METHOD": NO_METHOD}
    return CallError(run_id, "FAILED", message, codes.get(text.partition(":")[0], CRASH))
