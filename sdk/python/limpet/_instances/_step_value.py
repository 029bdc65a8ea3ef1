"""Turns the value of a step into its record and back, and explains why that fails."""

import shlex
from typing import Any

from limpet._base._values import find_iterator
from limpet._errors import BAD_STATE, STATE_LIMIT, StateError
from limpet._instances._step_error import read_code, rebuild_error
from limpet._state._read_back import TYPE_ADVICE
from limpet._state._step_type import StepType
from limpet._task import Scope, StepRecord, StepStatus

_MAX_VALUE_BYTES = 1 << 20
_MAX_STREAMED_BYTES = 2 << 20
_PLAIN_ADVICE = "Return plain data, such as a dict, a list or a string"


def encode_value(name: str, value: Any, result_type: StepType) -> tuple[str, Any]:
    """Returns the JSON of a value, and the copy that later attempts will read."""
    # pydantic reads an iterator, such as an HTTP response, to its end. Only a type with its own code can store one.
    if not result_type.can_convert:
        _refuse_iterator(name, value)
    try:
        return result_type.encode(value)
    except StateError as error:
        _refuse_iterator(name, value)  # the error would quote the content
        problem = str(error)
        if result_type.is_any:
            problem = (
                f"{problem.removesuffix(f': {TYPE_ADVICE}')}. {_PLAIN_ADVICE}. For a model, a dataclass, a date or "
                "another type that pydantic supports, annotate the function's result, or pass returns="
            )
        raise StateError(f"the value of the step {name!r} can't be stored exactly: {problem}") from None


def _refuse_iterator(name: str, value: Any) -> None:
    if found := find_iterator(value, "value"):
        raise StateError(
            f"the value of the step {name!r} can't be stored: {found[0]} has the type {type(found[1]).__name__}, "
            f"which is a stream or an iterator. {_PLAIN_ADVICE}, with the parts that the method needs"
        ) from None


def check_size(record: StepRecord) -> None:
    for part, text, limit, advice in [
        ("a value", record.value, _MAX_VALUE_BYTES, "store large data elsewhere, and return a reference"),
        ("streamed chunks", record.streamed, _MAX_STREAMED_BYTES, "stream less, or use several steps"),
    ]:
        if (size := len(text.encode())) > limit:
            problem = f"the step {record.name!r} has {part} of {size} bytes, but the limit is {limit}"
            raise StateError(f"{problem}: {advice}", STATE_LIMIT)


def read_record(record: StepRecord, result_type: StepType, method: Scope) -> Any:
    """Returns the stored value of a step, or raises its stored error."""
    if record.status == StepStatus.DONE:
        try:
            return result_type.decode(record.value)
        except StateError as error:
            raise StateError(
                f"the stored value of the step {record.name!r} doesn't fit its type: {error}; let the type read the "
                f"earlier value, or remove the step with `{_forget_command(record, method)}`: "
                "then its function runs again"
            ) from None
    stored = rebuild_error(record.value, record.error)
    if record.status == StepStatus.UNSTORABLE:
        raise StateError(
            f"{stored}; the function has run in an earlier attempt, and runs again only after you have removed this "
            f"error with `{_forget_command(record, method)}`",
            STATE_LIMIT if read_code(record.value) == STATE_LIMIT else BAD_STATE,
        )
    note = f"stored error of the step {record.name!r} from an earlier attempt; its function didn't run again"
    vars(stored)["__notes__"] = [note]  # add_note fails for a frozen dataclass
    raise stored


def advise_to_forget(error: StateError, record: StepRecord, method: Scope) -> StateError:
    """Returns the error for the attempt that has stored it in the place of a result."""
    return StateError(
        f"{error}; the function has run, so later attempts get this error until you remove it with "
        f"`{_forget_command(record, method)}`",
        error.code,
    )


def _forget_command(record: StepRecord, method: Scope) -> str:
    """A worker doesn't know the name of the timer that has made its call."""
    task, key = method.task, shlex.quote(f"{method.cls.name}/{method.key}")
    assert task
    call = f"--key {key} --timer TIMER" if task.is_timer else f"--run {task.run_id}"
    count = f" --count {record.number}" if record.number > 1 else ""
    return f"limpet step forget {shlex.quote(record.name)} {call}{count}"
