"""The steps of one attempt: runs each function once for a call, and gives its stored outcome to all later attempts.

A step is identified by its name and a count. Each attempt counts from 1, and only a stored outcome advances the count.

    load the call's steps --> stored cancellation --> wait until the method cancels the step again
                          --> stored error ----------------------------------------------------+
                          --> stored outcome --> stream its chunks again ----------------------+--> wait for the turn
                          --> stored start (StepInterrupted) ----------------------------------+    --> return or raise
                          --> nothing --> store the pending errors of other steps              |
                                          --> check the attempt, or store the start --> run --> store

The function runs in a `StepScope`, which gives it a copy of the state, records its chunks, and numbers its calls apart
from the method's calls. Only the current attempt can load or store; an older attempt is cancelled when it tries.
`_step_order` explains the turns, `_kept_errors` the errors and cancellations, and `_unasked` the check before a step
with `at_most_once`. Each attempt gets the copy of an error, so that the first one behaves like the later ones.

An inner step follows the same path under a longer name; see `_step_name`. Its *parent* is one execution of the outer
function instead of the method. Each execution counts from 1, so the attempt keeps inner outcomes like stored ones,
until their outer step has an outcome. A yielding step follows it in a task of its own; see `_step_producers`.

A function that has returned has taken effect, so its result is never thrown away:

* A method can cancel a step, for example with `asyncio.timeout`, after the function has ended, or although the function
  goes on. The outcome is then pending: a background task stores it, and the next use with `retry` returns it.
* A method can return, fail, time out or be cancelled while steps run. It then accepts no new steps, and waits for the
  running ones while it still has its key. If the attempt is over in the cluster, it sends their results late.
* If a result can't be stored, the error about that is stored in its place.

A function stores nothing if it has got a refusal; see `_step_refusals`. Neither does a function that has swallowed the
end of its attempt in an inner step or a call, because its result could hide the outcome of that work.
"""

import asyncio
import contextlib
import functools
import json
import operator
import time
import uuid
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextvars import ContextVar
from typing import Any, NoReturn

from limpet._base._lines import Lines
from limpet._base._step_name import Identity, make_step_id, outer_steps, quote_name, split_name
from limpet._base._values import dump_compactly
from limpet._errors import STATE_LIMIT, ClusterError, NonRetryableError, Refusal, StateError, StepInterrupted
from limpet._instances._advice import StoredAnswers
from limpet._instances._kept_errors import KeptErrors, PendingError, refuse_error
from limpet._instances._running_step import RunningStep, StepOptions
from limpet._instances._step_endings import ITEMS_PROBLEM, Ending, StepEndings
from limpet._instances._step_error import encode_error, has_only_callers
from limpet._instances._step_function import ReturnedAfterCancel
from limpet._instances._step_items import StepItems
from limpet._instances._step_log import StepLog
from limpet._instances._step_order import StepOrder
from limpet._instances._step_producers import Producers
from limpet._instances._step_refusals import (
    check_name,
    note_interruption,
    note_refusal,
    noting_refusal,
    outlived,
    raise_if_refused,
    refuse_outlived,
)
from limpet._instances._step_scopes import StepScopes, watch_state
from limpet._instances._step_value import (
    MAX_VALUE_BYTES,
    ResultType,
    advise_to_forget,
    copy_error,
    encode_value,
    find_room,
    read_record,
    replay_items,
)
from limpet._instances._unasked import Unasked
from limpet._task import Scope, StepRecord, StepScope, StepStatus, enclosing_steps, method_of, record_chunk

MAX_STEPS = 10_000
_MAX_UNUSED_STEPS = 1000  # in a report to a node
# A function runs only if the cluster has confirmed the attempt within this time.
_CONFIRMED_SECONDS = 0.5
# How long an attempt that ends waits for its running steps, and then for their writes.
_GRACE_SECONDS = 10
# The same, after a stopping worker has cancelled the attempt. The worker must still have time to close the instance.
_STOP_GRACE_SECONDS = 1
_CANCEL_POLL_SECONDS = 0.01  # asyncio doesn't report that a task has taken a cancellation back

# For adapters: each function is awaited before a new step with `at_most_once` begins, and its error fails that step.
before_at_most_once: ContextVar[tuple[Callable[[], Awaitable[None]], ...]] = ContextVar("limpet_once", default=())


async def forget_errors(parent: Scope, names: Iterable[str]) -> None:
    """Makes the errors of some steps of a method or function `independent`, so that a retry runs these steps again."""
    if isinstance(steps := method_of(parent).steps, Steps):
        steps.errors.forget(parent, {(parent.prefix if isinstance(parent, StepScope) else "") + name for name in names})
        async with noting_refusal(parent):
            await steps.errors.write()


def steps_of(method: Scope) -> "Steps":
    if not isinstance(method.steps, Steps):
        method.steps = Steps(method)
    return method.steps


class Steps:
    """The steps of one attempt. All names are those on the wire."""

    def __init__(self, method: Scope) -> None:
        assert method.task
        self._method, self._task = method, method.task
        self.loop = method.owner.get_loop() if method.owner else asyncio.get_running_loop()
        self.producers = Producers()
        self.errors = KeptErrors(self._task)
        self.unasked = Unasked(method)
        self.answers = StoredAnswers(method)
        self.call_lines = Lines()  # for the calls that wait before they begin, by the called key
        self._call_id = uuid.UUID(self._task.call_id)
        self._requested: dict[str, int] = {}  # the highest count that the method has asked for, by name
        self._running: dict[str, RunningStep] = {}
        self._running_by_parent: dict[int, dict[str, RunningStep]] = {}  # by the `id` of the scope
        # Each function reports whether somebody is cancelling the task of a running step.
        self._cancel_checks: dict[RunningStep, Callable[[], object]] = {}
        self._order = StepOrder()
        # The outcomes of earlier attempts that this attempt hasn't used. Each record has its number in the order.
        self._records: dict[Identity, tuple[float, StepRecord]] = {}
        self._earlier_steps: dict[Identity, None] = {}  # all steps of earlier attempts that may have taken effect
        self._inner_outcomes: dict[Identity, set[Identity]] = {}  # that `_records` keeps, by their outer step
        self._scopes = StepScopes(method, self.errors, self._call_id)
        self._endings = StepEndings(method, self.errors, self._scopes, self._put)
        self._once_methods: dict[str, bool] = {}  # by workflow
        self._confirmed_at: float | None = None  # when the latest successful request was sent; None before the load
        self._asking = asyncio.Lock()
        self._log = StepLog(method)

    async def load(self) -> None:
        """Runs before a method whose call has stored steps. So no timeout around a step can hide its stored outcome."""
        await self._confirm()

    async def take(
        self,
        parent: Scope,
        name: str,
        run: Callable[[], Awaitable[Any]],
        result_type: ResultType,
        options: StepOptions,
        is_cancelling: Callable[[], object] | None = None,
    ) -> Any:
        """Runs in the scope `parent`. `is_cancelling` reports that the current task is about to be cancelled."""
        step = RunningStep(parent, name, result_type, options)
        try:
            await self._wait_for_earlier_steps(step)
            self._admit(step)
            if step.caller and not step.caller.cancelling():
                self._cancel_checks[step] = is_cancelling or step.caller.cancelling
            try:
                return await self._answer(step, run)
            except BaseException as error:
                self._note_failure(step, error)
                raise
            finally:
                self._dismiss(step)
        except Refusal as refusal:
            note_refusal(parent, refusal)
            await asyncio.sleep(0)  # a loop that swallows each refusal must not block the worker
            raise
        except asyncio.CancelledError:
            note_interruption(parent)
            raise

    async def _wait_for_earlier_steps(self, step: RunningStep) -> None:
        try:
            if not isinstance(step.result_type, StepItems):  # its consumer has waited already
                await self.producers.wait_before(step.parent, step.name)
            # A step that only waits for its turn is no longer running, as far as the method can know. Neither is a step
            # that has outlived an earlier execution of the outer function.
            while (previous := self._running.get(step.name)) and (previous.place or previous.parent is not step.parent):
                await asyncio.wait([previous.ended])
        except asyncio.CancelledError as cancellation:
            if step.name not in self._running:
                self._note_failure(step, cancellation)
            raise
        await self._refuse_if_ending(step, is_new=True)

    def _admit(self, step: RunningStep) -> None:
        parent, name = step.parent, step.name
        if name in self._running:
            own = split_name(name)[1]
            raise RuntimeError(
                f"the step {quote_name(name)} is already running: give parallel steps different names, "
                f"such as {own + ':ID'!r}. To retry a step, wait until it has ended, "
                "because another name gets another ID"
            )
        check_name(name, parent, is_retry=step.options.retry)
        self._running[name] = self._running_by_parent.setdefault(id(parent), {})[name] = step
        self._requested[name] = max(step.identity[1], self._requested.get(name, 0))
        if step.options.at_most_once:
            for scope in self._method, *enclosing_steps(parent):
                scope.at_most_once_steps += 1

    def _dismiss(self, step: RunningStep) -> None:
        if step.place:
            self._order.leave(step.place)
        siblings = self._running_by_parent[id(step.parent)]
        del siblings[step.name], self._running[step.name]
        if not siblings:
            del self._running_by_parent[id(step.parent)]
        self._cancel_checks.pop(step, None)
        step.ended.set_result(None)

    async def _answer(self, step: RunningStep, run: Callable[[], Awaitable[Any]]) -> Any:
        if self._confirmed_at is None:
            await self._wait_for_load(step)
        self.unasked.note_step(identity := step.identity)
        if error := self.errors.find_stored(step.parent, identity):
            return await self._replay_error(step, error)
        if identity in self._endings.pending:
            return await self._deliver(step, self._endings.pending.pop(identity), is_pending=True)
        if identity in self._records:
            return await self._replay(step, *self._records[identity])
        return await self._execute(step, identity, run)

    async def is_at_most_once(self, workflow: str) -> bool:
        if workflow not in self._once_methods:
            self._once_methods[workflow] = await self._task.is_at_most_once(workflow)
        return self._once_methods[workflow]

    # Errors and cancellations

    @property
    def is_settled(self) -> bool:
        """Reports whether a step or call can begin without `store_passed_errors`."""
        return self.errors.is_settled and not any(map(operator.call, self._cancel_checks.values()))

    async def store_passed_errors(self, path: str, *, is_step: bool) -> None:
        """Runs before a step or call begins; see `KeptErrors.pass_errors`."""
        await self._wait_for_cancelled_steps(path)
        self.errors.pass_errors(path, is_step=is_step)
        if self.errors.must_write:
            await self.errors.write()

    async def _wait_for_cancelled_steps(self, path: str) -> None:
        """A method can cancel a task, and go on before the task's step has noticed it.

        A timeout inside a step's function looks the same at first, so only the end of the step tells them apart.
        """
        own, deadline = {path, *(name for name, _ in outer_steps(path))}, self.loop.time() + _GRACE_SECONDS
        while steps := [step for step, check in self._cancel_checks.items() if check()]:
            # Two cancelled functions that clean up would wait for each other.
            if any(step.name in own for step in steps):
                return
            if self.loop.time() >= deadline:
                # A timeout can be around only the innermost step of a task. Its entry is enough for a later attempt.
                # A step that cleans up after the cancellation gets no entry, so it doesn't count.
                innermost = {one.caller: one for one in self._running.values() if one.cancellation or one in steps}
                for step in steps:
                    if innermost[step.caller] is step:
                        self._note_cancellation(step)
                    self._cancel_checks.pop(step, None)
                return
            await asyncio.wait([step.ended for step in steps], timeout=_CANCEL_POLL_SECONDS)

    def _note_failure(self, step: RunningStep, error: BaseException) -> None:
        failed = step.parent.failed_steps
        failed[step.name] = step.options.at_most_once or failed.get(step.name, False)
        if isinstance(error, asyncio.CancelledError) and step.is_cancelled:
            self._note_cancellation(step)

    def _note_cancellation(self, step: RunningStep) -> None:
        """Notes that the method has cancelled a step. A second call adds the step's latest calls and items."""
        parent, identity = step.parent, step.identity
        self._cancel_checks.pop(step, None)
        if self._task.is_cancelled or parent.has_failed or not parent.is_open:
            return
        if not step.cancellation and (stored := self.errors.find_stored(parent, identity)):
            if stored.status == StepStatus.CANCELLED:  # a step that has lost a race leaves other errors to its next use
                self._use_stored_error(step, stored)
            return
        order = step.cancellation.record.order if step.cancellation else self._order.next_number()
        record = StepRecord(*identity, StepStatus.CANCELLED, order=order, is_kept=not step.options.independent)
        ending = self._endings.end_with_error(
            record, asyncio.CancelledError("the method has cancelled the step"), step.result_type
        )
        if step.cancellation:
            is_kept = step.cancellation.record.is_kept
            step.cancellation.record, step.cancellation.problem = (
                ending.record._replace(is_kept=is_kept),
                ending.problem,
            )
        else:
            step.cancellation = self._add_error(step, ending)

    def _add_error(self, step: RunningStep, ending: Ending) -> PendingError:
        self.errors.add(step.parent, error := PendingError(ending.record, ending.problem))
        return error

    # The end of the method, or of an outer function. Its scope must still be open.

    async def end_with_result(self, parent: Scope) -> None:
        """Waits for the running steps. It raises the error of a yielding step whose loop was left."""
        lost_error = await self.producers.finish(parent)
        parent.has_returned = True
        if id(parent) in self._running_by_parent:
            await self._wait_for_steps(parent)
            if (running := self._running_in(parent)) and not self._task.is_cancelled:
                self._log.warn_of_outliving(running[0], _GRACE_SECONDS)
        if lost_error:
            raise lost_error

    async def end_with_failure(self, parent: Scope, error: BaseException) -> None:
        """Lets the running steps of a failed or cancelled method or function store their outcomes."""
        if parent.has_failed:
            return
        parent.has_failed = True
        self.unasked.note_failure()
        try:
            if not isinstance(error, asyncio.CancelledError) and not self._task.is_cancelled:
                self._end_repeated_cancellations(parent)
                await self.producers.finish(parent)
        finally:
            self.producers.cancel(parent)
            await self._wait_for_steps(parent)

    async def _wait_for_steps(self, parent: Scope) -> None:
        self._end_repeated_cancellations(parent)
        await self._wait_briefly([step.ended for step in self._running_in(parent)])

    def _end_repeated_cancellations(self, parent: Scope) -> None:
        for step in self._running_in(parent):
            if step.repeated_cancellation:
                step.repeated_cancellation.cancel()

    async def wait_for_writes(self) -> None:
        """Waits for the pending outcomes. They must arrive before the key's next attempt loads its steps."""
        try:
            await self._wait_briefly(self._endings.writes)
        finally:
            for write in self._endings.writes:
                write.cancel()

    def explain_failure(self) -> None:
        """Names the stored answers that a failed attempt has got, because all later attempts get them too."""
        if not self._task.is_abandoned and (advice := self.answers.explain()):
            self._task.advice = advice
            self._task.warn(f"an attempt of the call {self._call_id} has ended without a result. {advice}")

    def _running_in(self, parent: Scope) -> list[RunningStep]:
        return list(self._running_by_parent.get(id(parent), {}).values())

    async def report_unused(self) -> None:
        """Reports the steps of earlier attempts that the method hasn't requested. A failure doesn't fail the call."""
        with contextlib.suppress(ClusterError, NonRetryableError):
            unused = [
                (name, count)
                for name, count in self._earlier_steps
                if count > self._requested.get(name, 0) and self.unasked.answered.isdisjoint(outer_steps(name))
            ]
            if not unused or self._task.is_cancelled:
                return
            self._log.warn_of_unused(unused)
            await self._task.report_unused_steps(unused[:_MAX_UNUSED_STEPS])

    async def _wait_briefly(self, work: Sequence[asyncio.Future[None]]) -> None:
        """Raises a cancellation only after the wait, because an attempt that times out must store its results too."""
        began, cancellation = self.loop.time(), None
        while (unfinished := [one for one in work if not one.done()]) and not self._task.is_abandoned:
            grace = _STOP_GRACE_SECONDS if self._method.is_stopping() and self._task.is_cancelled else _GRACE_SECONDS
            if (seconds := began + grace - self.loop.time()) <= 0:
                break
            try:
                await asyncio.wait(unfinished, timeout=seconds)
            except asyncio.CancelledError as error:
                cancellation = error
        if cancellation:
            raise cancellation

    # Steps of earlier attempts

    async def _replay(self, step: RunningStep, number: float, record: StepRecord) -> Any:
        step.place = self._order.line_up(number)
        self.unasked.note_answer(identity := record.identity)
        if record.status == StepStatus.STARTED:
            await self._wait_for_turn(step)
            step.parent.failed_steps[step.name] = True
            outer, own = split_name(step.name)
            raise StepInterrupted(own, self._id_of(identity), *([quote_name(step.name)] if outer else []))
        unsent = step.parent.unsent_chunks
        if step.name not in unsent:
            unsent[step.name] = iter(json.loads(record.streamed or "[]"))
        for chunk in unsent[step.name]:  # `stream` accepts a chunk before it waits
            await self._stream_again(step.parent, chunk)
        await self._wait_for_turn(step)
        self._advance(step, number, record)
        if record.status == StepStatus.FAILED:
            self.answers.errors[identity] = True
        return read_record(record, step.result_type, self._method)

    async def _stream_again(self, parent: Scope, chunk: Any) -> None:
        if chunk is None:
            record_chunk(parent, None)
            self._task.drop_text()
        else:
            record_chunk(parent, encoded := dump_compactly(chunk))
            await self._task.stream(*((chunk, False) if isinstance(chunk, str) else (encoded, True)))

    async def _replay_error(self, step: RunningStep, record: StepRecord) -> Any:
        self.unasked.note_answer(record.identity)
        if record.status == StepStatus.CANCELLED:
            await self._wait_for_cancellation(step, record)
        step.place = self._order.line_up(record.order)
        await self._wait_for_turn(step)
        self._use_stored_error(step, record)
        return read_record(record, step.result_type, self._method)

    def _use_stored_error(self, step: RunningStep, record: StepRecord) -> None:
        self.unasked.note_answer(record.identity)
        self.errors.use_stored(step.parent, record)
        if record.is_kept and record.status != StepStatus.UNSTORABLE:  # that error has its own advice
            self.answers.errors[record.identity] = step.options.at_most_once
        self._scopes.restore_calls(record)

    async def _wait_for_cancellation(self, step: RunningStep, record: StepRecord) -> NoReturn:
        if isinstance(step.result_type, StepItems):
            replay_items(record, step.result_type, self._method)
        with self._log.wait_for_cancellation(record):
            step.repeated_cancellation = self.loop.create_future()
            await step.repeated_cancellation
        raise asyncio.CancelledError

    # Steps whose functions run in this attempt

    async def _execute(self, step: RunningStep, identity: Identity, run: Callable[[], Awaitable[Any]]) -> Any:
        (name, count), is_once = identity, step.options.at_most_once
        must_wait = is_once or (self.unasked.cancelled and not self.unasked.is_inside(identity, self._id_of(identity)))
        if must_wait and self.unasked.describe_first():
            title = f"the step {quote_name(name, count)}" if is_once else self.unasked.cancelled
            await self.unasked.wait(title, step.parent)
            await self._refuse_if_ending(step)
        for prepare in before_at_most_once.get() if is_once else ():
            await prepare()
        if children := self._scopes.calls_of(identity):
            self.errors.retry_calls(children.failed_runs)
        if not self.is_settled:
            await self.store_passed_errors(name, is_step=True)
        if not is_once and time.monotonic() - (self._confirmed_at or 0) > _CONFIRMED_SECONDS:
            await self._confirm()
        await self._refuse_if_ending(step)  # while this step was waiting for a node
        if identity not in self._endings.occupied and len(self._endings.occupied) >= MAX_STEPS:
            advice = "a call can't have more; continue in another call, for example with a timer"
            raise StateError(f"the step {quote_name(name)} would come after {MAX_STEPS} steps: {advice}", STATE_LIMIT)
        self._endings.occupied.add(identity)
        if is_once:
            start = StepRecord(name, count, StepStatus.STARTED)
            # A cancelled request can still store the start, and then the function must not run in a later execution.
            self._records[identity] = self._order.highest + 0.5, start
            earlier = await self._put(start)
            self._records[identity] = self._order.highest + 0.5, earlier or start
            await self._stop_if_over(step)
            if earlier:
                return await self._replay(step, *self._records[identity])
        try:
            ending, cancellation = await self._run_function(step, identity, run)
        except BaseException:
            if not is_once:
                self._endings.occupied.discard(identity)
                self._log.warn_if_interrupted(name)
            raise
        if cancellation:
            self._endings.keep_pending(ending)
            raise cancellation
        return await self._deliver(step, ending, is_pending=False)

    async def _run_function(
        self, step: RunningStep, identity: Identity, run: Callable[[], Awaitable[Any]]
    ) -> tuple[Ending, asyncio.CancelledError | None]:
        """Also returns the step's cancellation if the function has returned a value in spite of it."""
        name, is_once, began = step.name, step.options.at_most_once, time.monotonic()
        result: Any
        cancellation = None
        self.errors.begin_execution(name)
        scope = self._scopes.create(step, identity, functools.partial(self._note_cancellation, step))
        try:
            with scope:
                find_change = watch_state(scope)
                try:
                    result, status = await self._run_with_inner_steps(scope, run), StepStatus.DONE
                except ReturnedAfterCancel as late:
                    result, status, cancellation = late.value, StepStatus.DONE, late.cancellation
                except (Exception, asyncio.CancelledError) as error:
                    # The function can also get a CancelledError from a task that it awaits.
                    if not isinstance(error, Exception) and (step.is_cancelled or self._task.is_cancelled):
                        raise
                    result, status = error, StepStatus.FAILED
        finally:
            self._scopes.end(scope)
        duration_us = round((time.monotonic() - began) * 1e6)
        if scope.refusal or isinstance(result, Refusal):
            if cancellation:
                raise cancellation
            raise_if_refused(self._method)
        if scope.is_interrupted:
            raise asyncio.CancelledError
        if status == StepStatus.FAILED:
            self._log.log_original(scope, result)
        if status == StepStatus.FAILED or not step.parent.is_open:
            await self._stop_if_over(step)
        record = StepRecord(*identity, status, duration_us=duration_us, order=self._order.next_number())
        is_outcome = status == StepStatus.DONE or is_once
        follows_errors = is_outcome and self._endings.pass_errors_before(record, scope, self._order.next_number)
        try:
            if changed := find_change():
                raise StateError(
                    f"the step {scope.title} has changed {changed}, which a later attempt would skip: "
                    "return the value from the step, and change the state in the method"
                )
            if status == StepStatus.DONE:
                value, result = encode_value(name, result, step.result_type)
                record = record._replace(value=value)
        except StateError as error:
            if status == StepStatus.DONE and not is_once:
                return self._endings.end_with_error(record._replace(status=StepStatus.UNSTORABLE), error), cancellation
            if is_once:
                await self._stop_if_over(step)
                raise cancellation or error from None
            result = error
        if status == StepStatus.FAILED and not is_once:
            record = record._replace(status=StepStatus.RAISED, is_kept=not step.options.independent)
            return self._endings.end_with_error(record, result, step.result_type), None
        if status == StepStatus.FAILED:
            value, reason = encode_error(result, None, self._scopes.calls_inside(identity))
            record = record._replace(value=value, error=reason)
            if not (with_items := self._endings.add_items(record, step.result_type, MAX_VALUE_BYTES)):
                raise refuse_error(record, ITEMS_PROBLEM)
            record, result = with_items, None
        record = record._replace(streamed=scope.text.as_json(find_room(record, self._task.max_message)))
        awaited_runs = [run_id for _, run_id in scope.awaited_failures]
        return Ending(record, result, is_once, follows_errors=follows_errors, awaited_runs=awaited_runs), cancellation

    async def _run_with_inner_steps(self, scope: StepScope, run: Callable[[], Awaitable[Any]]) -> Any:
        """Ends a function's inner steps as `run_with_steps` ends the steps of a method."""
        try:
            result = await run()
            try:
                await self.end_with_result(scope)
            except asyncio.CancelledError as cancellation:
                with contextlib.suppress(asyncio.CancelledError):
                    await self.end_with_failure(scope, cancellation)
                raise ReturnedAfterCancel(result, cancellation) from None
        except (ReturnedAfterCancel, GeneratorExit):
            raise
        except BaseException as error:
            await self.end_with_failure(scope, error)
            raise
        return result

    async def _deliver(self, step: RunningStep, ending: Ending, *, is_pending: bool) -> Any:
        """Stores an ending, and returns or raises its result in its turn. After a cancellation, a result is pending."""
        result_type = step.result_type
        step.place = self._order.line_up(ending.record.order)
        try:
            await self._endings.store(ending)
            await self._wait_for_turn(step)
        except (asyncio.CancelledError, ClusterError, RuntimeError):
            if ending.record.status != StepStatus.RAISED:
                self._endings.keep_pending(ending)
            raise
        record = ending.earlier or ending.record
        if record.status == StepStatus.UNSTORABLE:
            self.errors.add_stored(record)
            self.errors.use_stored(step.parent, record)
            raise advise_to_forget(ending.result, record, self._method)
        if record.status == StepStatus.RAISED:
            self._add_error(step, ending)
        else:
            self._advance(step, ending.record.order, record)
        # A later use of the name can have another type.
        is_own = not is_pending and (record.status, record.value) == (ending.record.status, ending.record.value)
        if is_own and record.status == StepStatus.DONE:
            return ending.result
        if is_own:  # the loop of a yielding step has its items already
            raise copy_error(record)
        return read_record(record, result_type, self._method)

    # Requests and checks that all steps share

    async def _wait_for_load(self, step: RunningStep) -> None:
        self._order.begin_load()
        try:
            await self._confirm()
        finally:
            self._order.end_load()
        await self._stop_if_over(step)

    async def _confirm(self) -> None:
        """Loads the steps, or after that only checks the attempt. Parallel steps share one request."""
        known = self._confirmed_at
        async with self._asking:
            if self._confirmed_at == known and not self._task.is_cancelled:
                sent_at = time.monotonic()
                if records := await self._task.load_steps(only_check=known is not None):
                    self._add_stored(records)
                self._confirmed_at = max(sent_at, self._confirmed_at or 0)

    def _add_stored(self, records: list[StepRecord]) -> None:
        # Stored outcomes can lack their number, and then come first. An interrupted function hadn't ended when the
        # others did, so it must not win a race against them.
        last = max(record.order for record in records) + 0.5
        numbered = [
            (last if record.status == StepStatus.STARTED else record.order or position - len(records), record)
            for position, record in enumerate(records)
        ]
        # No step waits for the turn of a cancellation.
        self._order.add_stored((number for number, one in numbered if one.status != StepStatus.CANCELLED), int(last))
        self.unasked.add_stored(records, self._id_of)
        for number, record in sorted(numbered):
            identity = record.identity
            if not record.is_error:
                self._records[identity] = number, record
                self._endings.occupied.add(identity)
            elif not has_only_callers(record.value):
                self.errors.add_stored(record)
            if record.status not in (StepStatus.RAISED, StepStatus.CANCELLED):
                self._earlier_steps[identity] = None

    async def _put(self, record: StepRecord) -> StepRecord | None:
        sent_at = time.monotonic()
        earlier = await self._task.put_step(record)
        self._confirmed_at = max(sent_at, self._confirmed_at or 0)
        return earlier

    async def _wait_for_turn(self, step: RunningStep) -> None:
        assert step.place
        if not self._task.is_cancelled:
            await self._order.wait(step.place)
        await self._stop_if_over(step)
        self._order.note_handed(step.place, needs_turn=len(self._running) > 1 or step.caller is not self._method.owner)

    async def _refuse_if_ending(self, step: RunningStep, *, is_new: bool = False) -> None:
        """Raises an error if no function may begin any more.

        A method that has ended waits for its running steps, so these can still take inner steps. Otherwise, this error
        could become the stored outcome of the outer step.
        """
        parent = step.parent
        if self._task.is_cancelled or parent.has_failed or not parent.is_open or (is_new and parent.has_returned):
            error = refuse_outlived(step.name, parent)
            if self._task.is_cancelled:
                await self._stop_if_over(step)
            raise error
        raise_if_refused(self._method)

    async def _stop_if_over(self, step: RunningStep) -> None:
        if self._task.is_cancelled:
            await asyncio.sleep(0)  # a method that swallows each cancellation must not block the loop
            raise asyncio.CancelledError
        if not step.parent.is_open:
            raise outlived(step.name, step.parent)

    def _advance(self, step: RunningStep, number: float, outcome: StepRecord) -> None:
        identity, parent = outcome.identity, step.parent
        self.errors.pop_pending(parent, step.name)
        if outcome.status == StepStatus.FAILED:
            parent.failed_steps[step.name] = True
        else:
            parent.failed_steps.pop(step.name, None)
        parent.step_counts[step.name] = outcome.number
        parent.unsent_chunks.pop(step.name, None)
        self._scopes.drop_calls(identity)
        for inner in self._inner_outcomes.pop(identity, ()):
            del self._records[inner]
        if isinstance(parent, StepScope):
            self._records[identity] = number, outcome
            self._inner_outcomes.setdefault(parent.identity, set()).add(identity)
        else:
            self._records.pop(identity, None)

    def _id_of(self, identity: Identity) -> str:
        return make_step_id(self._call_id, identity)
