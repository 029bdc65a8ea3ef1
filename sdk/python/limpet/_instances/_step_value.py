"""Turns the value of a step into its record and back, and explains why that fails."""

import json
from collections.abc import AsyncIterable
from typing import Any

from limpet._base._step_name import quote_name
from limpet._base._values import find_iterator
from limpet._errors import BAD_STATE, STATE_LIMIT, StateError
from limpet._instances._advice import forget_command
from limpet._instances._step_error import read_code, read_items, rebuild_error
from limpet._instances._step_items import StepItems
from limpet._state._read_back import without_type_advice
from limpet._state._step_type import StepType, advise_json_form
from limpet._task import Scope, StepRecord, StepStatus

MAX_VALUE_BYTES = 3 << 20
_ENVELOPE_BYTES = 1024  # for the IDs and numbers in a request that stores a step
_PLAIN_ADVICE = "Return plain data, such as a dict, a list or a string"
_SIZE_ADVICE = "store large data elsewhere, and return a reference"

ResultType = StepType | StepItems


def encode_value(name: str, value: Any, result_type: ResultType) -> tuple[str, Any]:
    """Returns the JSON of a step's result, and the copy that later attempts will read."""
    if isinstance(result_type, StepItems):
        if result_type.problem:
            raise result_type.problem
        return result_type.as_json(), None
    text, copy = _encode(f"the value of the step {quote_name(name)}", value, result_type, "returns")
    if (size := len(text.encode())) > MAX_VALUE_BYTES:
        problem = f"the step {quote_name(name)} has a value of {size} bytes, but the limit is {MAX_VALUE_BYTES}"
        raise StateError(f"{problem}: {_SIZE_ADVICE}", STATE_LIMIT)
    return text, copy


def add_item(title: str, item: Any, items: StepItems) -> bool:
    """Passes an item on. If it can't be stored, it notes the error for `encode_value` instead, and returns False."""
    try:
        text, copy = _encode(f"item {len(items)} of the step {title}", item, items.item_type, "yields")
        if (size := items.size + len(text.encode()) + 1) > MAX_VALUE_BYTES:
            problem = f"the step {title} has yielded {size} bytes, but the limit is {MAX_VALUE_BYTES}"
            raise StateError(f"{problem}: yield only the parts that the method needs", STATE_LIMIT)
    except StateError as error:
        items.problem = error
        return False
    items.add(text, copy)
    return True


def _encode(subject: str, value: Any, value_type: StepType, option: str) -> tuple[str, Any]:
    # pydantic reads an iterator, such as an HTTP response, to its end. Only a type with its own code can store one.
    if not value_type.can_convert:
        _refuse_iterator(subject, find_iterator(value, "value"))
    try:
        return value_type.encode(value)
    except StateError as error:
        # The error would quote the content. An async iterable isn't refused earlier, because a model can be one.
        _refuse_iterator(
            subject, ("value", value) if isinstance(value, AsyncIterable) else find_iterator(value, "value")
        )
        problem = str(error)
        if value_type.is_any:
            problem = (
                f"{without_type_advice(problem).removesuffix('.')}. {_PLAIN_ADVICE}. For a model, a dataclass, a date "
                f"or another type that pydantic supports, annotate the function's result, or pass {option}="
            )
        advice = advise_json_form(value, option.removesuffix("s"))
        raise StateError(f"{subject} can't be stored exactly: {problem}{advice}") from None


def _refuse_iterator(subject: str, found: tuple[str, Any] | None) -> None:
    if found:
        raise StateError(
            f"{subject} can't be stored: {found[0]} has the type {type(found[1]).__name__}, "
            f"which is a stream or an iterator. {_PLAIN_ADVICE}, with the parts that the method needs, "
            "or store the stream's items with limpet.yielding_step"
        ) from None


def find_room(record: StepRecord, max_message: float) -> float:
    """Returns the bytes that a record can still get before its request exceeds the nodes' setting max-message."""
    return max_message - _ENVELOPE_BYTES - sum(len(text.encode()) for text in (record.name, record.value, record.error))


def read_record(record: StepRecord, result_type: ResultType, method: Scope) -> Any:
    """Returns the stored value of a step, or raises its stored error. A yielding step gets its items first."""
    if isinstance(result_type, StepItems):
        replay_items(record, result_type, method)
    if record.status == StepStatus.DONE:
        try:
            return None if isinstance(result_type, StepItems) else result_type.decode(record.value)
        except StateError as error:
            raise _describe_misfit(record, error, method) from None
    if record.status == StepStatus.UNSTORABLE:
        raise StateError(
            f"{rebuild_error(record.value, record.error)}; the function has run in an earlier attempt, and runs again "
            f"only after you have removed this error with {forget_command(record.identity, method)}",
            STATE_LIMIT if read_code(record.value) == STATE_LIMIT else BAD_STATE,
        )
    raise copy_error(record)


def copy_error(record: StepRecord) -> Exception:
    copy = rebuild_error(record.value, record.error)
    note = f"This is the copy of the error of the step {quote_name(record.name)}. The worker's log has the original."
    vars(copy)["__notes__"] = [note]  # add_note fails for a frozen dataclass
    return copy


def replay_items(record: StepRecord, items: StepItems, method: Scope) -> None:
    stored = json.loads(record.value or "null") if record.status == StepStatus.DONE else read_items(record.value)
    if not items.continues_with(stored):
        raise RuntimeError(
            f"an earlier attempt has stored the step {quote_name(record.name)} while its function ran again, so the "
            "loop has got other items than the stored ones: let the call try again, and it gets the stored items"
        )
    try:
        items.add_stored(stored)
    except StateError as error:
        raise _describe_misfit(record, error, method) from None


def _describe_misfit(record: StepRecord, error: StateError, method: Scope) -> StateError:
    return StateError(
        f"the stored value of the step {quote_name(record.name)} doesn't fit its type: {error}; let the type read the "
        f"earlier value, or remove the step with {forget_command(record.identity, method)}: "
        "then its function runs again"
    )


def advise_to_forget(error: StateError, record: StepRecord, method: Scope) -> StateError:
    """Returns the error for the attempt that has stored it in the place of a result."""
    return StateError(
        f"{error}; the function has run, so later attempts get this error until you remove it with "
        f"{forget_command(record.identity, method)}",
        error.code,
    )
