"""The steps of one attempt: runs each function once for a call, and gives its stored outcome to all later attempts.

A step is identified by its name and a count. Each attempt counts from 1, and only a stored outcome advances the count.

    load the call's steps --> stored error ----------------------------------------------------+
    (at the first step)   --> stored outcome --> stream its chunks again ----------------------+--> wait for the turn
                          --> stored start (StepInterrupted) ----------------------------------+    --> return or raise
                          --> nothing --> store the kept errors of other steps                 |
                                          --> check the attempt, or store the start --> run --> store

The function runs in a `StepScope`, which gives it a copy of the state, records its chunks, and numbers its calls apart
from the method's calls. Only the current attempt can load or store; an older attempt is cancelled when it tries.
`_step_order` explains the turns, and `_kept_errors` the errors of ordinary steps.

An inner step follows the same path under a longer name; see `_step_name`. Its *parent* is one execution of the outer
function instead of the method. Each execution counts from 1, so the attempt keeps inner outcomes like stored ones,
until their outer step has an outcome. A yielding step follows it in a task of its own; see `_step_producers`.

A function that has returned has taken effect, so its result is never thrown away:

* A method can cancel a step, for example with `asyncio.timeout`, after the function has ended, or although the function
  goes on. The outcome is then pending: a background task stores it, and the next use of the step's name returns it.
* An attempt can fail, time out or be cancelled while steps run. It then accepts no new steps, and waits for the running
  ones while it still has its key. If the attempt is over in the cluster, it sends their results as late results.
* If a result can't be stored, the error about that is stored in its place.
"""

import asyncio
import contextlib
import itertools
import json
import time
import uuid
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from limpet._base import _log
from limpet._base._step_name import Identity, inner_prefix, outer_steps, quote_name, split_name
from limpet._base._values import dump_compactly
from limpet._errors import STATE_LIMIT, ClusterError, NonRetryableError, StateError, StepInterrupted
from limpet._instances._kept_errors import MAX_ERROR_BYTES, KeptErrors
from limpet._instances._step_error import COPY_ADVICE, Children, add_items, encode_error, read_children
from limpet._instances._step_function import ReturnedAfterCancel
from limpet._instances._step_items import StepItems
from limpet._instances._step_order import Place, StepOrder
from limpet._instances._step_producers import Producers
from limpet._instances._step_value import (
    MAX_VALUE_BYTES,
    ResultType,
    advise_to_forget,
    encode_value,
    find_room,
    read_record,
    replay_items,
)
from limpet._task import Scope, StepRecord, StepScope, StepStatus, current_scope, enter_step, record_chunk

MAX_STEPS = 10_000
_MAX_UNUSED_STEPS = 1000  # in a report to a node
_MAX_NAMED_STEPS = 20  # in the warnings of one attempt about unused, refused or cancelled steps
# A function runs only if the cluster has confirmed the attempt within this time.
_CONFIRMED_SECONDS = 0.5
# How long an attempt that ends waits for its running steps, and then for their writes.
_GRACE_SECONDS = 10
# The same, after a stopping worker has cancelled the attempt. The worker must still have time to close the instance.
_STOP_GRACE_SECONDS = 1
_ITEMS_PROBLEM = "its items are too large to be stored with it: catch the error inside the step's function"


class StepOptions(NamedTuple):
    at_most_once: bool
    retry: bool
    independent: bool


async def forget_errors(parent: Scope, names: Iterable[str]) -> None:
    """Lets the cluster forget the errors of steps when the attempt fails. So far, it forgets all errors then."""


def method_of(scope: Scope) -> Scope:
    return scope.method if isinstance(scope, StepScope) else scope


def steps_of(method: Scope) -> "Steps":
    if not isinstance(method.steps, Steps):
        method.steps = Steps(method)
    return method.steps


def _count_at_most_once(scope: Scope) -> None:
    scope.at_most_once_steps += 1
    if isinstance(scope, StepScope):
        _count_at_most_once(scope.parent)


def refuse_outlived(name: str, parent: Scope) -> RuntimeError:
    """Returns the error for a step whose method or outer function has failed or ended."""
    _warn_of_refusal(name, parent)
    return outlived(name, parent)


def outlived(name: str, parent: Scope) -> RuntimeError:
    if isinstance(parent, StepScope):
        return RuntimeError(
            f"the step {split_name(name)[1]!r} is in a task that has outlived the step {parent.title}: "
            "await each inner step before the outer function returns, or start the task in the method"
        )
    return RuntimeError(
        f"the step {name!r} has outlived its method: await each step before the method returns. A queue that calls "
        "share can also run a job as an earlier call: take call = limpet.current_call() in the method, "
        "and use call.step in the job"
    )


def _warn_of_refusal(name: str, parent: Scope) -> None:
    """Nobody sees the refusal itself, because the call has another error, or has been cancelled."""
    task, refused = parent.task, method_of(parent).refused_steps
    if task is None or task.is_abandoned or name in refused or len(refused) >= _MAX_NAMED_STEPS:
        return
    if task.is_cancelled:
        reason = f"its attempt is over, in call {task.call_id}: it has timed out or was cancelled"
    elif isinstance(parent, StepScope):
        reason = f"it has outlived the function of its outer step, in call {task.call_id}"
    elif parent.has_failed:
        reason = f"its attempt is over, in call {task.call_id}: its method has failed"
    else:
        return
    refused.add(name)
    task.warn(f"the step {quote_name(name)} didn't run, because {reason}")


def prepare_call() -> Awaitable[None] | None:
    """Returns the work that the current code must await before it sends a call to another key, if there is any."""
    if not (scope := current_scope()) or not scope.is_open or not isinstance(steps := method_of(scope).steps, Steps):
        return None
    return steps.prepare_call(scope)


@dataclass
class _RunningStep:
    parent: Scope
    name: str
    result_type: ResultType
    is_once: bool
    caller: asyncio.Task[Any] | None = field(default_factory=asyncio.current_task)
    ended: asyncio.Future[None] = field(default_factory=asyncio.Future)
    place: Place | None = None  # set as soon as the step has a result or an error

    @property
    def is_cancelled(self) -> bool:
        return bool(self.caller and self.caller.cancelling())

    @property
    def waits_for_turn(self) -> bool:
        return bool(self.place and self.place.waiter)


@dataclass
class _Ending:
    """How one execution of a function has ended. `result` is the value or the error that the record describes."""

    record: StepRecord
    result: Any
    is_once: bool
    problem: str = ""  # why the error of an ordinary step can't be stored
    needs_write: bool = True
    has_stored_error: bool = False  # true once a node has the error about a result that can't be stored
    earlier: StepRecord | None = None  # the outcome that a node had already
    write: asyncio.Task[None] | None = field(default=None, repr=False)  # only while it is pending

    @property
    def identity(self) -> Identity:
        return self.record.name, self.record.number


class Steps:
    """The steps of one attempt. All names are those on the wire."""

    def __init__(self, method: Scope) -> None:
        assert method.task
        self._method, self._task = method, method.task
        self.loop = method.owner.get_loop() if method.owner else asyncio.get_running_loop()
        self.producers = Producers(self._task)
        self._call_id = uuid.UUID(self._task.call_id)
        self._requested: dict[str, int] = {}  # the highest count that the method has asked for, by name
        self._running: dict[str, _RunningStep] = {}
        self._running_by_parent: dict[int, dict[str, _RunningStep]] = {}  # by the `id` of the scope
        self._order = StepOrder()
        self._kept_errors = KeptErrors(self._task)
        # What earlier attempts have stored, and this attempt hasn't used. Each record has its number in the order.
        self._records: dict[Identity, tuple[float, StepRecord]] = {}
        self._errors: dict[Identity, deque[tuple[float, StepRecord]]] = {}
        self._earlier_steps: dict[Identity, None] = {}  # all steps of earlier attempts that may have taken effect
        self._replayed: set[Identity] = set()  # the steps that were answered without their function
        self._inner_outcomes: dict[str, set[Identity]] = {}  # that `_records` keeps, by the prefix of their outer step
        self._pending: dict[Identity, _Ending] = {}
        self._writes: list[asyncio.Task[None]] = []  # store the pending outcomes
        self._occupied: set[Identity] = set()  # all steps that count for the limit
        self._children: dict[Identity, Children] = {}  # the calls of functions that have left no outcome
        self._confirmed_at: float | None = None  # when the latest successful request was sent; None before the load
        self._asking = asyncio.Lock()
        self._interruptions = 0  # the warnings about functions that the end of the attempt has cancelled

    async def take(
        self, parent: Scope, name: str, run: Callable[[], Awaitable[Any]], result_type: ResultType, options: StepOptions
    ) -> Any:
        """Runs in the scope `parent`."""
        is_once = options.at_most_once
        # A step that only waits for its turn is no longer running, as far as the method can know. Neither is a step
        # that has outlived an earlier execution of the outer function.
        while (previous := self._running.get(name)) and (previous.place or previous.parent is not parent):
            await asyncio.wait([previous.ended])
        step = _RunningStep(parent, name, result_type, is_once)
        await self._refuse_if_ending(step)
        if name in self._running:
            raise RuntimeError(
                f"the step {quote_name(name)} is already running: give parallel steps different names, "
                f"such as {split_name(name)[1] + ':ID'!r}. To retry a step, wait until it has ended, "
                "because another name gets another ID"
            )
        siblings = self._running_by_parent.setdefault(id(parent), {})
        self._running[name] = siblings[name] = step
        count = parent.step_counts.get(name, 0) + 1
        self._requested[name] = max(count, self._requested.get(name, 0))
        identity = name, count
        if is_once:
            _count_at_most_once(parent)
        try:
            if self._confirmed_at is None:
                await self._wait_for_load(step)
            if identity in self._pending:
                return await self._deliver(step, self._pending.pop(identity), is_pending=True)
            if errors := self._errors.get(identity):
                return await self._replay_error(step, errors)
            if identity in self._records:
                return await self._replay(step, *self._records[identity])
            return await self._execute(step, identity, run)
        finally:
            if step.place:
                self._order.leave(step.place)
            del siblings[name]
            if not siblings:
                del self._running_by_parent[id(parent)]
            self._running.pop(name).ended.set_result(None)

    def prepare_call(self, parent: Scope) -> Awaitable[None] | None:
        """Waits for the yielding steps whose loops were left, and stores the errors that the call goes on from.

        In a step, these are all errors except those of that step and its outer steps, which the call may retry.
        """
        is_passed = self._kept_errors.passed_by_call(parent.prefix if isinstance(parent, StepScope) else "")
        producers = self.producers.find_before_call(parent)
        if self._task.is_cancelled or not (producers or self._kept_errors.must_wait(is_passed)):
            return None

        async def store() -> None:
            await self.producers.wait_in_line(producers)
            await self._kept_errors.store(is_passed)
            if self._task.is_cancelled:
                raise asyncio.CancelledError

        if asyncio.get_running_loop() is self.loop:
            return store()
        return asyncio.wrap_future(asyncio.run_coroutine_threadsafe(store(), self.loop))  # for `limpet.blocking`

    # The end of the method, or of an outer function. Its scope must still be open.

    async def end_with_failure(self, parent: Scope, error: BaseException) -> None:
        """Lets the running steps of a failed or cancelled method or function store their outcomes."""
        if parent.has_failed:
            return
        parent.has_failed = True
        try:
            if not isinstance(error, asyncio.CancelledError) and not self._task.is_cancelled:
                await self.producers.finish(parent)
        finally:
            self.producers.cancel(parent)
            await self._wait_briefly([step.ended for step in self._running_in(parent)])

    async def wait_for_writes(self) -> None:
        """Waits for the pending outcomes. They must arrive before the key's next attempt loads its steps."""
        try:
            await self._wait_briefly(self._writes)
        finally:
            for write in self._writes:
                write.cancel()

    def warn_if_running(self, parent: Scope) -> None:
        """Logs one warning if a method or function has returned before a step that it hasn't cancelled."""
        names = [step.name for step in self._running_in(parent) if not (step.is_cancelled or step.waits_for_turn)]
        if names and not self._task.is_cancelled:
            owner = "method" if parent is self._method else "function"
            _log.warning(
                f"a {owner} has returned while its step {quote_name(names[0])} is running, in call {self._call_id}, "
                f"so the step's outcome isn't stored: await the step before the {owner} returns"
            )

    def _running_in(self, parent: Scope) -> list[_RunningStep]:
        return list(self._running_by_parent.get(id(parent), {}).values())

    async def report_unused(self) -> None:
        """Reports the steps of earlier attempts that the method hasn't requested. A failure doesn't fail the call."""
        with contextlib.suppress(ClusterError, NonRetryableError):
            if self._confirmed_at is None:
                await self._confirm()
            unused = [
                (name, count)
                for name, count in self._earlier_steps
                if count > self._requested.get(name, 0) and self._replayed.isdisjoint(outer_steps(name))
            ]
            if not unused or self._task.is_cancelled:
                return
            names = [quote_name(*identity) for identity in unused[:_MAX_NAMED_STEPS]]
            more = f" and {len(unused) - len(names)} more" if len(unused) > len(names) else ""
            self._task.warn(
                f"the call {self._call_id} has left these steps of an earlier attempt unused: "
                f"{', '.join(names)}{more}; check whether their effects were repeated under other names",
                is_for_call=False,  # the node writes this line
            )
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

    async def _replay(self, step: _RunningStep, number: float, record: StepRecord) -> Any:
        step.place = self._order.line_up(number)
        identity = record.name, record.number
        self._replayed.add(identity)
        if record.status == StepStatus.STARTED:
            await self._wait_for_turn(step)
            outer, own = split_name(step.name)
            raise StepInterrupted(own, self._id_of(identity), *([quote_name(step.name)] if outer else []))
        unsent = step.parent.unsent_chunks
        if step.name not in unsent:
            unsent[step.name] = iter(json.loads(record.streamed or "[]"))
        for chunk in unsent[step.name]:  # `stream` accepts a chunk before it waits
            await self._stream_again(step.parent, chunk)
        await self._wait_for_turn(step)
        self._advance(step, number, record)
        return read_record(record, step.result_type, self._method)

    async def _stream_again(self, parent: Scope, chunk: Any) -> None:
        if chunk is None:
            record_chunk(parent, None)
            self._task.drop_text()
        else:
            record_chunk(parent, encoded := dump_compactly(chunk))
            await self._task.stream(*((chunk, False) if isinstance(chunk, str) else (encoded, True)))

    async def _replay_error(self, step: _RunningStep, errors: deque[tuple[float, StepRecord]]) -> Any:
        number, record = errors[0]
        identity = record.name, record.number
        step.place = self._order.line_up(number)
        self._replayed.add(identity)
        await self._wait_for_turn(step)
        errors.popleft()  # a step that has lost a race leaves the error to the next use of its name
        self._kept_errors.note_stored(record.name)
        self._children |= read_children(record.value, identity)
        # The execution that has ended with this error has consumed the earlier errors of its inner steps.
        prefix = inner_prefix(identity)
        for (name, _), inner_errors in self._errors.items():
            while name.startswith(prefix) and inner_errors and inner_errors[0][0] < number:
                inner_errors.popleft()
        return read_record(record, step.result_type, self._method)

    # Steps whose functions run in this attempt

    async def _execute(self, step: _RunningStep, identity: Identity, run: Callable[[], Awaitable[Any]]) -> Any:
        (name, count), is_once = identity, step.is_once
        is_passed = self._kept_errors.passed_by_step(name)
        if self._kept_errors.must_wait(is_passed):
            await self._kept_errors.store(is_passed)
        if not is_once and time.monotonic() - (self._confirmed_at or 0) > _CONFIRMED_SECONDS:
            await self._confirm()
        await self._refuse_if_ending(step)  # while this step was waiting for a node
        if identity not in self._occupied and len(self._occupied) >= MAX_STEPS:
            advice = "a call can't have more; continue in another call, for example with a timer"
            raise StateError(f"the step {quote_name(name)} would come after {MAX_STEPS} steps: {advice}", STATE_LIMIT)
        self._occupied.add(identity)
        if is_once:
            start = StepRecord(name, count, StepStatus.STARTED)
            earlier = await self._put(start)
            self._records[identity] = self._order.highest + 0.5, earlier or start
            await self._stop_if_over(step)
            if earlier:
                return await self._replay(step, *self._records[identity])
        try:
            ending, cancellation = await self._run_function(step, identity, run)
        except BaseException:
            if not is_once:
                self._occupied.remove(identity)
                self._warn_if_interrupted(name)
            raise
        if cancellation:
            self._keep_pending(ending)
            raise cancellation
        return await self._deliver(step, ending, is_pending=False)

    def _warn_if_interrupted(self, name: str) -> None:
        """Names an ordinary step whose function has ended without a result because its attempt is over."""
        if self._task.is_cancelled and not self._task.is_abandoned and self._interruptions < _MAX_NAMED_STEPS:
            self._interruptions += 1
            self._task.warn(
                f"the function of the step {quote_name(name)} was cancelled, because its attempt has timed out or was "
                f"cancelled, in call {self._call_id}. It may have taken effect, and a later attempt runs it again: "
                "pass limpet.step_id() as an idempotency key, or give the method a longer timeout"
            )

    async def _run_function(
        self, step: _RunningStep, identity: Identity, run: Callable[[], Awaitable[Any]]
    ) -> tuple[_Ending, asyncio.CancelledError | None]:
        """Also returns the step's cancellation if the function has returned a value in spite of it."""
        name, is_once, began = step.name, step.is_once, time.monotonic()
        result: Any
        cancellation = None
        self._kept_errors.begin_execution(name)
        with self._open_scope(step, identity) as scope:
            find_change = self._watch_state(scope)
            try:
                result, status = await self._run_with_inner_steps(scope, run), StepStatus.DONE
            except ReturnedAfterCancel as late:
                result, status, cancellation = late.value, StepStatus.DONE, late.cancellation
            except Exception as error:
                result, status = error, StepStatus.FAILED
        duration_us = round((time.monotonic() - began) * 1e6)
        if status == StepStatus.FAILED or not step.parent.is_open:
            await self._stop_if_over(step)
        record = StepRecord(*identity, status, duration_us=duration_us, order=self._order.next_number())
        try:
            if changed := find_change():
                raise StateError(
                    f"the step {scope.title} has changed {changed}, which a later attempt would skip: "
                    "return the value from the step, and change the state in the method"
                ) from (result if status == StepStatus.FAILED else None)
            if status == StepStatus.FAILED and not is_once:
                return self._end_with_error(record, StepStatus.RAISED, result, step.result_type), None
            if status == StepStatus.DONE:
                value, result = encode_value(name, result, step.result_type)
                record = record._replace(value=value)
            else:
                record = self._describe_failure(record, result, step.result_type)
        except StateError as error:
            if status == StepStatus.DONE and not is_once:
                return self._end_with_error(record, StepStatus.UNSTORABLE, error), cancellation
            await self._stop_if_over(step)
            if cancellation:
                raise cancellation from None
            raise
        self._kept_errors.drop(name)
        record = record._replace(streamed=scope.text.as_json(find_room(record, self._task.max_message)))
        return _Ending(record, result, is_once), cancellation

    async def _run_with_inner_steps(self, scope: StepScope, run: Callable[[], Awaitable[Any]]) -> Any:
        """Ends a function's inner steps as `Hooks.run_method` ends the steps of a method."""
        try:
            result = await run()
            try:
                await self.producers.finish(scope)
            except asyncio.CancelledError as cancellation:
                with contextlib.suppress(asyncio.CancelledError):
                    await self.end_with_failure(scope, cancellation)
                raise ReturnedAfterCancel(result, cancellation) from None
        except (ReturnedAfterCancel, GeneratorExit):
            raise
        except BaseException as error:
            await self.end_with_failure(scope, error)
            raise
        self.warn_if_running(scope)
        return result

    def _describe_failure(self, record: StepRecord, error: Exception, result_type: ResultType) -> StepRecord:
        """Completes the record of an error with `at_most_once`. Only the first attempt can know what the copy lacks."""
        value, reason, missing = encode_error(error)
        record = record._replace(value=value, error=reason)
        if not (with_items := self._add_items(record, result_type, MAX_VALUE_BYTES)):
            missing = ", ".join(filter(None, [missing, "the items before it"]))
        if missing:
            self._task.warn(
                f"the step {quote_name(record.name)} has raised {type(error).__name__}, in call {self._call_id}; "
                f"later attempts get a copy that lacks {missing}: {COPY_ADVICE}"
            )
        return with_items or record

    def _end_with_error(
        self, record: StepRecord, status: StepStatus, error: Exception, result_type: ResultType | None = None
    ) -> _Ending:
        """Describes an execution of an ordinary step that leaves no outcome."""
        identity = record.name, record.number
        self._occupied.discard(identity)
        prefix = inner_prefix(identity)
        inner_children = {inner: calls for inner, calls in self._children.items() if inner[0].startswith(prefix)}
        value, reason, missing = encode_error(error, self._children.get(identity), inner_children)
        problem = missing and f"a copy of its {type(error).__name__} would lack {missing}: {COPY_ADVICE}"
        record = record._replace(status=status, value=value, error=reason, streamed="")
        if not (with_items := self._add_items(record, result_type, MAX_ERROR_BYTES)):
            problem = problem or _ITEMS_PROBLEM
        return _Ending(with_items or record, error, False, problem, needs_write=status == StepStatus.UNSTORABLE)

    def _add_items(self, record: StepRecord, items: ResultType | None, limit: int) -> StepRecord | None:
        """Returns the record of an error with the items that came before the error, or None if they don't fit."""
        if not isinstance(items, StepItems) or not items:
            return record
        record = record._replace(value=add_items(record.value, items.as_json()))
        return record if len(record.value.encode()) <= limit and find_room(record, self._task.max_message) > 0 else None

    async def _deliver(self, step: _RunningStep, ending: _Ending, *, is_pending: bool) -> Any:
        """Stores an ending, and returns or raises its result in its turn. After a cancellation, it is pending."""
        result_type = step.result_type
        step.place = self._order.line_up(ending.record.order)
        try:
            await self._store(ending)
            await self._wait_for_turn(step)
        except (asyncio.CancelledError, ClusterError, RuntimeError):
            if step.parent.is_open or ending.record.status != StepStatus.RAISED:
                self._keep_pending(ending)
            raise
        record, earlier = ending.record, ending.earlier
        if record.status == StepStatus.RAISED:
            self._kept_errors.keep(record, ending.problem)
        elif record.status != StepStatus.UNSTORABLE:
            self._advance(step, record.order, earlier or record)
        if earlier and (earlier.status, earlier.value) != (record.status, record.value):
            return read_record(earlier, result_type, self._method)
        if ending.has_stored_error:
            raise advise_to_forget(ending.result, record, self._method)
        if record.status != StepStatus.DONE:
            if is_pending and isinstance(result_type, StepItems):
                replay_items(record, result_type, self._method)
            raise ending.result
        # A later use of the name can have another type.
        return read_record(record, result_type, self._method) if is_pending else ending.result

    async def _store(self, ending: _Ending) -> None:
        """Does nothing after the attempt has ended. A foreground and a background write can run at the same time."""
        while ending.needs_write and not self._task.is_cancelled:
            record = ending.record
            try:
                if record.status != StepStatus.UNSTORABLE:
                    ending.earlier = await self._put(record)
                else:
                    self._kept_errors.note_stored(record.name)
                    await self._put(record)
                    ending.has_stored_error = True
            except StateError as refusal:
                if ending.is_once:
                    raise
                if record.status == StepStatus.DONE:
                    unstorable = self._end_with_error(record, StepStatus.UNSTORABLE, refusal)
                    ending.record, ending.result = unstorable.record, refusal
                    continue
                self._kept_errors.warn(record.name, str(refusal))
            ending.needs_write = self._task.is_cancelled  # the node may have answered that the attempt is over

    def _keep_pending(self, ending: _Ending) -> None:
        self._pending[ending.identity] = ending
        if ending.needs_write and not ending.write and self._method.is_open and not self._task.is_abandoned:
            ending.write = asyncio.create_task(self._write_pending(ending))
            self._writes.append(ending.write)

    async def _write_pending(self, ending: _Ending) -> None:
        with contextlib.suppress(ClusterError, StateError):  # the step raises a refusal if the method takes it again
            await self._store(ending)
            if ending.needs_write and ending.record.status == StepStatus.DONE and not self._task.is_abandoned:
                await self._task.put_late_step(ending.record)

    @contextlib.contextmanager
    def _open_scope(self, step: _RunningStep, identity: Identity) -> Iterator[StepScope]:
        method, parent, step_id = self._method, step.parent, self._id_of(identity)
        first_child = 2**30 + int(step_id[:8], 16) % 2**29  # above the numbers of methods and hooks
        calls, used_positions = self._children.pop(identity, Children(0, {}))
        scope = StepScope(
            method.cls,
            method.key,
            method.task,
            is_hook=False,
            next_child_index=itertools.count(first_child + calls).__next__,
            state=method.state,
            used_positions=used_positions,
            method=method,
            parent=parent,
            title=quote_name(step.name),
            prefix=inner_prefix(identity),
            step_id=step_id,
            first_child_index=first_child,
            is_beside_method=isinstance(step.result_type, StepItems)
            or (isinstance(parent, StepScope) and parent.is_beside_method),
        )
        try:
            with enter_step(scope):
                yield scope
        finally:
            if calls := scope.next_child_index() - first_child:
                self._children[identity] = Children(calls, used_positions)
            self._drop_inner_errors(scope.prefix)

    def _drop_inner_errors(self, prefix: str) -> None:
        self._kept_errors.drop_inside(prefix)
        for identity, ending in list(self._pending.items()):
            if identity[0].startswith(prefix) and ending.record.status == StepStatus.RAISED:
                del self._pending[identity]

    def _watch_state(self, scope: StepScope) -> Callable[[], str | None]:
        """Returns a function that names a field that the step has changed, in its copy or through another reference.

        A change of the real state counts only while the method's own asyncio task is the only one that has used
        `self.state` or taken a step. Another task may have kept a reference, and can change the state at any time.
        """
        if (state := scope.state) is None:
            return lambda: None
        before = state.encode_current() if scope.method.sole_task and not scope.is_beside_method else None

        def find_change() -> str | None:
            if scope.view and (changed := scope.view.find_change()):
                return changed
            return state.find_change_since(before) if before is not None and scope.method.sole_task else None

        return find_change

    # Requests and checks that all steps share

    async def _wait_for_load(self, step: _RunningStep) -> None:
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
        self._order.add_stored(number for number, _ in numbered)
        for number, record in sorted(numbered):
            identity = record.name, record.number
            if record.status in (StepStatus.RAISED, StepStatus.UNSTORABLE):
                self._errors.setdefault(identity, deque()).append((number, record))
            else:
                self._records[identity] = number, record
                self._occupied.add(identity)
            if record.status != StepStatus.RAISED:
                self._earlier_steps[identity] = None

    async def _put(self, record: StepRecord) -> StepRecord | None:
        sent_at = time.monotonic()
        earlier = await self._task.put_step(record)
        self._confirmed_at = max(sent_at, self._confirmed_at or 0)
        return earlier

    async def _wait_for_turn(self, step: _RunningStep) -> None:
        assert step.place
        if not self._task.is_cancelled:
            await self._order.wait(step.place)
        await self._stop_if_over(step)
        self._order.note_handed(step.place, needs_turn=len(self._running) > 1 or step.caller is not self._method.owner)

    async def _refuse_if_ending(self, step: _RunningStep) -> None:
        """Raises an error if no function may begin any more.

        A failed method waits for its running steps, so these can still take inner steps. Otherwise, the refusal could
        become the stored outcome of the outer step.
        """
        if self._task.is_cancelled or step.parent.has_failed or not step.parent.is_open:
            refusal = refuse_outlived(step.name, step.parent)
            await self._stop_if_over(step)
            raise refusal

    async def _stop_if_over(self, step: _RunningStep) -> None:
        if self._task.is_cancelled:
            await asyncio.sleep(0)  # a method that swallows each cancellation must not block the loop
            raise asyncio.CancelledError
        if not step.parent.is_open:
            raise outlived(step.name, step.parent)

    def _advance(self, step: _RunningStep, number: float, outcome: StepRecord) -> None:
        identity, parent = (outcome.name, outcome.number), step.parent
        parent.step_counts[step.name] = outcome.number
        parent.unsent_chunks.pop(step.name, None)
        self._children.pop(identity, None)
        for inner in self._inner_outcomes.pop(inner_prefix(identity), ()):
            del self._records[inner]
        if isinstance(parent, StepScope):
            self._records[identity] = number, outcome
            self._inner_outcomes.setdefault(parent.prefix, set()).add(identity)
        else:
            self._records.pop(identity, None)

    def _id_of(self, identity: Identity) -> str:
        return str(uuid.uuid5(self._call_id, f"{identity[1]}:{identity[0]}"))
