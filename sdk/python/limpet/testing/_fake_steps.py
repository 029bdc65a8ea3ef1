"""The steps of one call in a `FakeCluster`, with the rules and limits of a real cluster."""

import uuid
from pathlib import Path
from typing import NamedTuple

from limpet._base._step_name import make_step_id, quote_name, split_name
from limpet._errors import STATE_LIMIT, StateError
from limpet._instances._kept_errors import MAX_ERROR_BYTES, MAX_ERRORS
from limpet._task import StepRecord, StepStatus

_MAX_CALL_BYTES = 16 << 20  # without errors and streamed text
_MAX_TEXT_BYTES = 8 << 20
_OVERHEAD_BYTES = 200  # of each step


class FakeSteps:
    def __init__(self) -> None:
        self.records: dict[tuple[str, int], StepRecord] = {}
        self.errors: dict[tuple[str, int, int], StepRecord] = {}  # by name, count and order
        self.has_at_most_once = False  # true once such a step has begun
        self.folder: Path | None = None  # the key's folder when the first start or outcome was stored
        self._bytes = self._text_bytes = self._error_bytes = 0

    def put(self, record: StepRecord) -> StepRecord | None:
        """Stores a step, unless it has an outcome already. Then it returns that outcome."""
        if record.is_error:
            self._put_error(record)
            return None
        earlier = self.records.get(record.identity)
        if earlier and earlier.status != StepStatus.STARTED:
            return earlier
        record = record._replace(is_at_most_once=bool(earlier) or record.status == StepStatus.STARTED)
        size = self._bytes + _size_of(record) - (_size_of(earlier) if earlier else 0)
        if size > _MAX_CALL_BYTES:
            problem = f"the steps of the call would have {size} bytes, but the limit is {_MAX_CALL_BYTES}"
            raise StateError(f"the cluster has refused the step {quote_name(record.name)}: {problem}", STATE_LIMIT)
        if record.streamed and self._text_bytes + len(record.streamed.encode()) > _MAX_TEXT_BYTES:
            record = record._replace(streamed="[null]")
        self._text_bytes += len(record.streamed.encode())
        self.records[record.name, record.number], self._bytes = record, size
        self.has_at_most_once |= record.status == StepStatus.STARTED
        return None

    def _put_error(self, record: StepRecord) -> None:
        if earlier := self.errors.get(key := (record.name, record.number, record.order)):
            self.errors[key] = earlier._replace(is_kept=earlier.is_kept and record.is_kept)
            return
        if len(self.errors) >= MAX_ERRORS or self._error_bytes + _size_of(record) > MAX_ERROR_BYTES:
            problem = f"the steps of a call can have {MAX_ERRORS} errors with {MAX_ERROR_BYTES} bytes together"
            raise StateError(f"the cluster has refused the step {quote_name(record.name)}: {problem}", STATE_LIMIT)
        self.errors[key] = record
        self._error_bytes += _size_of(record)

    def load(self) -> list[StepRecord]:
        errors = (record for record in self.errors.values() if record.status != StepStatus.CALL_FAILED)
        return [*self.records.values(), *errors]

    def keeps_failure_of(self, run_id: str) -> bool:
        """Reports whether the method has gone on after the failure of a call that it has made."""
        return (error := self.errors.get((run_id, 1, 1))) is not None and error.status == StepStatus.CALL_FAILED

    def find_ended_step_ids(self, call_id: str) -> set[str]:
        """Returns the IDs of the steps that have an outcome."""
        return {
            make_step_id(uuid.UUID(call_id), identity)
            for identity, one in self.records.items()
            if one.status != StepStatus.STARTED
        }

    def forget_unkept_errors(self) -> None:
        """Lets the functions of these steps run again after a failed attempt."""
        forgettable = StepStatus.RAISED, StepStatus.CANCELLED
        self.errors = {key: one for key, one in self.errors.items() if one.is_kept or one.status not in forgettable}
        self._error_bytes = sum(map(_size_of, self.errors.values()))


def _size_of(record: StepRecord) -> int:
    return _OVERHEAD_BYTES + sum(len(text.encode()) for text in (record.name, record.value, record.error))


class PlannedKill(NamedTuple):
    """The arguments of `FakeCluster.kill_worker_after_step`."""

    name: str | None
    number: int
    is_stored: bool

    def matches(self, record: StepRecord) -> bool:
        is_chosen = self.name is None or (self.name, self.number) == (split_name(record.name)[1], record.number)
        return is_chosen and record.status in (StepStatus.DONE, StepStatus.FAILED)

    def describe_miss(self) -> str:
        step = "step" if self.name is None else f"step {self.name!r} with the count {self.number}"
        return (
            f"kill_worker_after_step has killed no worker, because no {step} had an outcome to store: "
            "check the name, and plan the kill before the call"
        )
