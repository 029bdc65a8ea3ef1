"""Keeps the errors that a method has got from its steps and calls, and stores them when the method goes on.

A method that catches an error and then does something else has made a decision. A later attempt must get the error
again: otherwise, the function could succeed this time, and both the step and its fallback would take effect. So an
error is *pending* at first, and is stored before a step with another name begins, and before the method calls another
key. A step that the method has cancelled counts as an error. Unless the step is `independent`, its error is *kept*:
it also outlives a failed attempt, and each execution of an outer function gets it.

A loop that only retries one step has made no such decision, so it stores nothing. For the same reason, an inner step
doesn't store the errors of its outer steps. The pending errors of inner steps end with their outer function.

There are two exceptions:

* If a failed execution has stored or replayed an inner error that isn't kept, its own error is stored before the
  function runs again. Otherwise, a later attempt would get the card's error from the first execution, and pay with the
  wallet, although the second execution has charged the card.
* A cancellation is stored after all other errors of its method or function, because one of them can be its cause, as in
  a `TaskGroup`. Without that error, nothing would cancel the step in a later attempt.

The failure of a call is stored in the same way. If it is still pending when the function of the call's step ends, the
step's own error decides what later attempts do, and the next execution of that function continues the call.
"""

import asyncio
from collections import deque
from collections.abc import Container, Iterable
from dataclasses import dataclass

from limpet._base._step_name import Identity, inner_prefix, outer_steps, quote_name
from limpet._errors import STATE_LIMIT, Refusal, StateError
from limpet._task import Scope, StepRecord, StepStatus, Task

MAX_ERRORS = 1000  # the limit of a node for one call
MAX_ERROR_BYTES = 1 << 20  # of all these errors together


@dataclass(eq=False)
class PendingError:
    record: StepRecord
    problem: str = ""  # why it can't be stored


class KeptErrors:
    def __init__(self, task: Task) -> None:
        self._task = task
        # By the method or function that has got them, and then by the name of the step, or the ID of the call's run.
        self._pending: dict[Scope, dict[str, list[PendingError]]] = {}
        self._unwritten: deque[StepRecord] = deque()  # counts as stored, although a node hasn't confirmed it yet
        self._stored: dict[Identity, list[StepRecord]] = {}  # in their order, without used errors that aren't kept
        # The steps whose latest execution has used an inner error that isn't kept.
        self._with_inner_errors: set[str] = set()
        self._kept_runs: set[str] = set()  # the calls whose failures this attempt has stored
        self.retried_runs: set[str] = set()
        self._writing = asyncio.Lock()
        self._waiters = 0

    # Stored errors

    def add_stored(self, record: StepRecord) -> None:
        self._stored.setdefault(record.identity, []).append(record)

    def find_stored(self, parent: Scope, identity: Identity) -> StepRecord | None:
        """Returns the next error of a step for this execution of its method or outer function."""
        if identity not in self._stored:
            return None
        latest = parent.error_orders.get(identity, 0)
        return next((record for record in self._stored[identity] if record.order > latest), None)

    def has_kept(self, identity: Identity) -> bool:
        return any(record.is_kept for record in self._stored.get(identity, ()))

    def use_stored(self, parent: Scope, used: StepRecord) -> None:
        parent.error_orders[used.identity] = used.order
        if not used.is_kept:
            self._note_unkept(used.name)
        # The execution that has ended with this error has consumed the earlier errors of its inner steps.
        prefix = inner_prefix(used.identity)
        for identity, records in self._stored.items():
            if identity == used.identity or identity[0].startswith(prefix):
                records[:] = [record for record in records if record.is_kept or record.order > used.order]

    def _note_unkept(self, name: str) -> None:
        self._with_inner_errors.update(outer for outer, _ in outer_steps(name))

    # Pending errors

    def add(self, parent: Scope, error: PendingError) -> None:
        record = error.record
        parent.error_orders[record.identity] = record.order
        pending = self._pending.setdefault(parent, {}).setdefault(record.name, [])
        if len(pending) < MAX_ERRORS:
            pending.append(error)
        else:
            pending[0].problem = f"a call can have only {MAX_ERRORS} errors"

    def add_failed_call(self, parent: Scope, run_id: str, description: str) -> None:
        if parent.is_open:
            record = StepRecord(run_id, 1, StepStatus.CALL_FAILED, error=description, order=1)
            self._pending.setdefault(parent, {}).setdefault(run_id, [PendingError(record)])

    def retry_calls(self, run_ids: Iterable[str]) -> None:
        """Lets a step's next execution continue these failed calls. A node ignores a call whose failure is stored."""
        for run_id in run_ids:
            if run_id not in self.retried_runs and run_id not in self._kept_runs:
                self.retried_runs.add(run_id)
                self._unwritten.append(StepRecord(run_id, 1, StepStatus.CALL_RETRIED, order=1))

    def begin_execution(self, name: str) -> None:
        self._with_inner_errors.discard(name)

    def end_execution(self, scope: Scope) -> None:
        self._pending.pop(scope, None)

    def pop_pending(self, parent: Scope, name: str) -> list[PendingError]:
        by_name = self._pending.get(parent, {})
        errors = by_name.pop(name, [])
        if not by_name:
            self._pending.pop(parent, None)
        return errors

    def has_pending(self, parent: Scope) -> bool:
        return parent in self._pending

    # Storing

    def pass_errors(self, path: str, *, is_step: bool) -> None:
        """Selects the errors for `write`. `path` is the name of the step that begins, or the prefix of a call's step.

        No step can begin in a method or function that has failed, so the inner steps of others don't pass its errors.
        """
        if not self._pending:
            return
        retried = {name for name, _ in outer_steps(path)}
        if is_step and path not in self._with_inner_errors:
            retried.add(path)
        for parent in [parent for parent in self._pending if not parent.has_failed]:
            by_name = self._pending[parent]
            names = [name for name in by_name if name not in retried]
            if any(_has_cancellation(by_name[name]) for name in names):
                names = sorted(by_name, key=lambda name: _has_cancellation(by_name[name]))
            for name in names:
                self.pass_error(parent, name)

    def pass_error(self, parent: Scope, name: str) -> None:
        """Selects the pending errors of one step or call for `write`."""
        for error in self.pop_pending(parent, name):
            record = error.record
            if error.problem:
                raise refuse_error(record, error.problem)
            self.write_later(record)
            if record.is_kept:
                self.add_stored(record)
            elif record.status == StepStatus.CALL_FAILED:
                self._kept_runs.add(record.name)
            else:
                self._note_unkept(record.name)

    def write_later(self, record: StepRecord) -> None:
        self._unwritten.append(record)

    @property
    def is_settled(self) -> bool:
        """Reports whether no error is pending or on its way to a node."""
        return not (self._pending or self.must_write)

    @property
    def must_write(self) -> bool:
        """Calls must not overtake the calls that wait for `write`."""
        return bool(self._waiters or self._unwritten)

    def has_unwritten(self, names: Container[str]) -> bool:
        return any(record.name in names for record in self._unwritten)

    async def write(self) -> None:
        """Stores the selected errors. Callers return in the order in which they have come."""
        self._waiters += 1
        try:
            async with self._writing:
                for _ in range(len(self._unwritten)):  # a parallel branch can add errors without end
                    if self._task.is_cancelled:
                        return
                    try:
                        await self._task.put_step(self._unwritten[0])
                    except StateError as error:
                        raise refuse_error(self._unwritten[0], str(error)) from None
                    if not self._task.is_cancelled:  # the node may have answered that the attempt is over
                        self._unwritten.popleft()
        finally:
            self._waiters -= 1

    def forget(self, parent: Scope, names: Container[str]) -> None:
        """Lets a failed attempt end the errors of these steps. Call `write` afterwards."""
        for name, errors in self._pending.get(parent, {}).items():
            for error in errors if name in names else ():
                error.record = error.record._replace(is_kept=False)
        for (name, _), records in self._stored.items():
            if name in names:
                self._unwritten += [record._replace(is_kept=False) for record in records if record.is_kept]
                records[:] = [record for record in records if not record.is_kept]
                self._note_unkept(name)


def _has_cancellation(errors: list[PendingError]) -> bool:
    return any(error.record.status == StepStatus.CANCELLED for error in errors)


def refuse_error(record: StepRecord, problem: str) -> Refusal:
    is_call = record.status == StepStatus.CALL_FAILED
    subject = f"the failure of the run {record.name}" if is_call else f"the error of the step {quote_name(record.name)}"
    return Refusal(
        f"{subject} can't be stored, so a later attempt could take another path: {problem}. "
        "Catch errors inside the function of a step and return a value, or continue in another call",
        STATE_LIMIT,
    )
