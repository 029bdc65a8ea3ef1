"""Completes the record with which a step's function has ended, and stores it, also after a cancellation."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from limpet._base._step_name import Identity
from limpet._errors import ClusterError, StateError
from limpet._instances._kept_errors import MAX_ERROR_BYTES, KeptErrors, refuse_error
from limpet._instances._step_error import add_items, encode_callers, encode_error
from limpet._instances._step_items import StepItems
from limpet._instances._step_scopes import StepScopes
from limpet._instances._step_value import ResultType, find_room
from limpet._task import Scope, StepRecord, StepScope, StepStatus

ITEMS_PROBLEM = "its items are too large to be stored with it"
_CALLERS_REASON = "it has called another key, and had no result when its outer function returned"


@dataclass
class Ending:
    """How one execution of a function has ended. `result` is its value, or the reason why that can't be stored."""

    record: StepRecord
    result: Any
    is_once: bool
    problem: str = ""  # why the error of an ordinary step can't be stored
    needs_write: bool = True
    follows_errors: bool = False  # true if the selected errors must be stored first
    awaited_runs: Sequence[str] = ()  # the failed calls that the function has only awaited
    earlier: StepRecord | None = None  # the outcome that a node had already
    write: asyncio.Task[None] | None = field(default=None, repr=False)  # only while it is pending


class StepEndings:
    """`put` stores a record, and returns the outcome that a node had already."""

    def __init__(
        self,
        method: Scope,
        errors: KeptErrors,
        scopes: StepScopes,
        put: Callable[[StepRecord], Awaitable[StepRecord | None]],
    ) -> None:
        assert method.task
        self._method, self._task, self._errors, self._scopes, self._put = method, method.task, errors, scopes, put
        self.pending: dict[Identity, Ending] = {}  # the results that a cancellation has kept from the method
        self.writes: list[asyncio.Task[None]] = []  # store the pending outcomes
        self.occupied: set[Identity] = set()  # all steps that count for the limit

    def end_with_error(self, record: StepRecord, error: BaseException, result_type: ResultType | None = None) -> Ending:
        """Completes the record of an execution that leaves no outcome."""
        identity, is_unstorable = record.identity, record.status == StepStatus.UNSTORABLE
        if record.status != StepStatus.CANCELLED:
            self.occupied.discard(identity)
        value, reason = encode_error(error, self._scopes.calls_of(identity), self._scopes.calls_inside(identity))
        record = record._replace(value=value, error=reason, streamed="", is_kept=record.is_kept or is_unstorable)
        with_items = self.add_items(record, result_type, MAX_ERROR_BYTES)
        problem = "" if with_items else ITEMS_PROBLEM
        return Ending(with_items or record, error if is_unstorable else None, False, problem, is_unstorable)

    def pass_errors_before(self, outcome: StepRecord, scope: StepScope, next_order: Callable[[], int]) -> bool:
        """Selects the errors on which an outcome depends, and reports whether there are any.

        These are the failures of the calls that the function has only awaited. And `_unasked` must know each inner step
        that has made calls, so one further entry names those that have no kept error.
        """
        for owner, run_id in scope.awaited_failures:
            self._errors.pass_error(owner, run_id)
        callers = self._scopes.calls_inside(outcome.identity) if outcome.status == StepStatus.DONE else {}
        if unknown := [step for step in callers if not self._errors.has_kept(step)]:
            entry = StepRecord(*unknown[0], StepStatus.RAISED, encode_callers(unknown), _CALLERS_REASON)
            self._errors.write_later(entry._replace(order=next_order(), is_kept=True))
        return bool(scope.awaited_failures or callers)

    def add_items(self, record: StepRecord, items: ResultType | None, limit: int) -> StepRecord | None:
        """Returns the record of an error with the items that came before the error, or None if they don't fit."""
        if not isinstance(items, StepItems) or not items:
            return record
        record = record._replace(value=add_items(record.value, items.as_json()))
        return record if len(record.value.encode()) <= limit and find_room(record, self._task.max_message) > 0 else None

    async def store(self, ending: Ending) -> None:
        """Does nothing after the attempt has ended. A foreground and a background write can run at the same time."""
        while ending.needs_write and not self._task.is_cancelled:
            record = ending.record
            if ending.follows_errors:
                await self._errors.write()
            try:
                earlier = await self._put(record)
                ending.earlier = None if record.is_error else earlier
            except StateError as error:
                if record.status != StepStatus.DONE:
                    raise refuse_error(record, str(error)) from None
                if ending.is_once:
                    raise
                unstorable = self.end_with_error(record._replace(status=StepStatus.UNSTORABLE), error)
                ending.record, ending.result = unstorable.record, error
                continue
            ending.needs_write = self._task.is_cancelled  # the node may have answered that the attempt is over

    def keep_pending(self, ending: Ending) -> None:
        self.pending[ending.record.identity] = ending
        if ending.needs_write and not ending.write and self._method.is_open and not self._task.is_abandoned:
            ending.write = asyncio.create_task(self._write_pending(ending))
            self.writes.append(ending.write)

    async def _write_pending(self, ending: Ending) -> None:
        with contextlib.suppress(ClusterError, StateError):  # the step raises a refusal if the method takes it again
            await self.store(ending)
            if self._errors.has_unwritten(ending.awaited_runs):
                return  # a retry continues these calls, so it must not get a result that reports their failure
            if ending.needs_write and ending.record.status == StepStatus.DONE and not self._task.is_abandoned:
                await self._task.put_late_step(ending.record)
