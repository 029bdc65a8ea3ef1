"""Keeps the errors that ordinary steps have raised to their method, and stores them when the method goes on.

A method that catches an error and then does something else has made a decision. A later attempt must get the error
again: otherwise, the function could succeed this time, and both the step and its fallback would take effect. So the
errors are stored before a step with another name begins, and before the method calls another key.

A loop that only retries one step has made no such decision, so it stores nothing. For the same reason, an inner step
doesn't store the errors of its outer steps. The errors of inner steps matter only until their outer function ends.

There is one exception: if a failed execution has stored or replayed an inner error, its own error is stored before the
function runs again. Otherwise, a later attempt would get the card's error from the first execution, and pay with the
wallet, although the second execution has charged the card.
"""

import asyncio
from collections import deque
from collections.abc import Callable

from limpet._base._step_name import outer_steps, quote_name
from limpet._errors import StateError
from limpet._task import StepRecord, Task

MAX_ERRORS = 1000  # the limit of a node for one call
MAX_ERROR_BYTES = 1 << 20  # of all these errors together
_MAX_WARNINGS = 100

# Accepts the name of a step, and reports whether the code goes on from that step's errors.
IsPassed = Callable[[str], bool]


class KeptErrors:
    def __init__(self, task: Task) -> None:
        self._task = task
        self._records: dict[str, deque[StepRecord]] = {}  # by the name of the step
        self._problems: dict[str, str] = {}  # why an error of the step can't be stored
        self._with_inner_errors: set[str] = set()  # steps whose latest execution has stored or replayed an inner error
        self._warned: set[str] = set()
        self._storing = asyncio.Lock()
        self._waiters = 0

    def keep(self, record: StepRecord, problem: str) -> None:
        """Adds an error. With a `problem`, the attempt warns about the error instead of storing it."""
        records = self._records.setdefault(record.name, deque())
        if len(records) >= MAX_ERRORS:
            problem = f"a call can have only {MAX_ERRORS} errors: retry inside the function"
        if problem:
            self._problems.setdefault(record.name, problem)
        else:
            records.append(record)

    def drop(self, name: str) -> None:
        """Forgets the errors of a step that has got its outcome."""
        if name in self._records:
            self._records.pop(name).clear()
            self._problems.pop(name, None)

    def drop_inside(self, prefix: str) -> None:
        """Forgets the errors of the inner steps of a function that has ended."""
        for name in [name for name in self._records if name.startswith(prefix)]:
            self.drop(name)

    def begin_execution(self, name: str) -> None:
        self._with_inner_errors.discard(name)

    def note_stored(self, name: str) -> None:
        """Notes a stored error for the step's outer steps. Call it before the request, which can store it and fail."""
        self._with_inner_errors.update(outer for outer, _ in outer_steps(name))

    def passed_by_step(self, name: str) -> IsPassed:
        """Selects the errors that must be stored before the function of a step begins."""
        retried = {outer for outer, _ in outer_steps(name)}
        return lambda other: other in self._with_inner_errors if other == name else other not in retried

    def passed_by_call(self, prefix: str) -> IsPassed:
        """Selects the errors that must be stored before a call. `prefix` belongs to the calling step, or is empty."""
        retried = {outer for outer, _ in outer_steps(prefix)}
        return lambda other: other not in retried

    def must_wait(self, is_passed: IsPassed) -> bool:
        """Reports whether a step or a call needs `store`. Calls must not overtake waiting calls."""
        return bool(self._waiters) or any(map(is_passed, list(self._records)))

    async def store(self, is_passed: IsPassed) -> None:
        """Stores the errors of the passed steps. Callers return in the order in which they have come."""
        self._waiters += 1
        try:
            async with self._storing:
                for other in list(filter(is_passed, self._records)):
                    await self._store_errors_of(other)
        finally:
            self._waiters -= 1

    def warn(self, name: str, problem: str) -> None:
        """Warns once for each step that its error isn't stored."""
        if name not in self._warned and len(self._warned) < _MAX_WARNINGS:
            self._warned.add(name)
            self._task.warn(
                f"the error of the step {quote_name(name)} isn't stored, in call {self._task.call_id}, so a later "
                f"attempt runs its function again, and can take another path; {problem}"
            )

    async def _store_errors_of(self, name: str) -> None:
        records = self._records.get(name, deque())
        for _ in range(len(records)):  # a parallel branch can add errors without end, or drop them
            if not records or self._task.is_cancelled:
                return
            self.note_stored(name)
            try:
                await self._task.put_step(records[0])
            except StateError as refusal:
                self.warn(name, str(refusal))
                records.clear()
            if records:
                records.popleft()
        if problem := self._problems.pop(name, ""):
            self.warn(name, problem)
        if not self._records.get(name):
            self._records.pop(name, None)
