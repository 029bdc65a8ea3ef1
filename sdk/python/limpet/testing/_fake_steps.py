"""The steps of one call in a `FakeCluster`, with the rules and limits of a real cluster."""

from typing import NamedTuple

from limpet._base._step_name import quote_name, split_name
from limpet._errors import STATE_LIMIT, StateError
from limpet._instances._kept_errors import MAX_ERROR_BYTES, MAX_ERRORS
from limpet._task import StepRecord, StepStatus

_MAX_CALL_BYTES = 16 << 20  # without errors and streamed text
_MAX_TEXT_BYTES = 8 << 20
_OVERHEAD_BYTES = 200  # of each step


class FakeSteps:
    def __init__(self) -> None:
        self.records: dict[tuple[str, int], StepRecord] = {}
        self.errors: dict[tuple[str, int, int], StepRecord] = {}  # of ordinary steps, by name, count and order
        self.has_at_most_once = False  # true once such a step has begun
        self._bytes = self._text_bytes = 0

    def put(self, record: StepRecord) -> StepRecord | None:
        """Stores a step, unless it has an outcome already. Then it returns that outcome."""
        earlier = self.records.get((record.name, record.number))
        if earlier and earlier.status != StepStatus.STARTED:
            return earlier
        if record.status in (StepStatus.RAISED, StepStatus.UNSTORABLE):
            errors = self.errors | {(record.name, record.number, record.order): record}
            if len(errors) > MAX_ERRORS or sum(map(_size_of, errors.values())) > MAX_ERROR_BYTES:
                problem = f"the steps of a call can have {MAX_ERRORS} errors with {MAX_ERROR_BYTES} bytes together"
                raise StateError(f"the cluster has refused the step {quote_name(record.name)}: {problem}", STATE_LIMIT)
            self.errors = errors
            return None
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

    def load(self) -> list[StepRecord]:
        return [*self.records.values(), *self.errors.values()]

    def forget_raised(self) -> None:
        """Lets the functions that have raised an error run again after a failed attempt."""
        self.errors = {key: record for key, record in self.errors.items() if record.status != StepStatus.RAISED}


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
