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
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from limpet._base import _log
from limpet._base._values import dump_compactly
from limpet._errors import STATE_LIMIT, ClusterError, NonRetryableError, StateError, StepInterrupted
from limpet._instances._kept_errors import KeptErrors
from limpet._instances._step_error import COPY_ADVICE, Children, encode_error, read_children
from limpet._instances._step_function import ReturnedAfterCancel
from limpet._instances._step_order import Place, StepOrder
from limpet._instances._step_value import advise_to_forget, check_size, encode_value, read_record
from limpet._state._step_type import StepType
from limpet._task import Scope, StepRecord, StepScope, StepStatus, current_scope, enter_step

Identity = tuple[str, int]  # the name and the count of a step

MAX_STEPS = 10_000
_MAX_UNUSED_STEPS = 1000  # in a report to a node
_MAX_NAMED_STEPS = 20  # in the warnings of one attempt about unused, refused or cancelled steps
# A function runs only if the cluster has confirmed the attempt within this time.
_CONFIRMED_SECONDS = 0.5
# How long an attempt that ends waits for its running steps, and then for their writes.
_GRACE_SECONDS = 10
# The same, after a stopping worker has cancelled the attempt. The worker must still have time to close the instance.
_STOP_GRACE_SECONDS = 1


def steps_of(method: Scope) -> "Steps":
    if not isinstance(method.steps, Steps):
        method.steps = Steps(method)
    return method.steps


def refuse_outlived(name: str, method: Scope) -> RuntimeError:
    """Returns the error for a step whose method has failed or ended."""
    _warn_of_refusal(name, method)
    return outlived(name)


def outlived(name: str) -> RuntimeError:
    return RuntimeError(
        f"the step {name!r} has outlived its method: await each step before the method returns. A queue that calls "
        "share can also run a job as an earlier call: take call = limpet.current_call() in the method, "
        "and use call.step in the job"
    )


def _warn_of_refusal(name: str, method: Scope) -> None:
    """Nobody sees the refusal itself, because the call has another error, or has been cancelled."""
    task, refused = method.task, method.refused_steps
    if task is None or task.is_abandoned or name in refused or len(refused) >= _MAX_NAMED_STEPS:
        return
    if task.is_cancelled or method.has_failed:
        refused.add(name)
        reason = "it has timed out or was cancelled" if task.is_cancelled else "its method has failed"
        task.warn(f"the step {name!r} didn't run, because its attempt is over, in call {task.call_id}: {reason}")


def store_errors_before_call() -> Awaitable[None] | None:
    """Returns the work that the current code must await before it sends a call to another key, if there is any."""
    scope = current_scope()
    steps = scope.steps if scope and scope.is_open else None
    return steps.store_errors_before_call() if isinstance(steps, Steps) else None


@dataclass
class _RunningStep:
    caller: asyncio.Task[Any] | None
    ended: asyncio.Future[None]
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
    """The steps of one attempt. `take` runs in the scope of the attempt's method."""

    def __init__(self, method: Scope) -> None:
        assert method.task
        self._method, self._task = method, method.task
        self._loop = method.owner.get_loop() if method.owner else asyncio.get_running_loop()
        self._call_id = uuid.UUID(self._task.call_id)
        self._counts: dict[str, int] = {}  # the outcomes that this attempt has used, by name
        self._requested: dict[str, int] = {}  # the highest count that the method has asked for, by name
        self._running: dict[str, _RunningStep] = {}
        self._order = StepOrder()
        self._kept_errors = KeptErrors(self._task)
        # What earlier attempts have stored, and this attempt hasn't used. Each record has its number in the order.
        self._records: dict[Identity, tuple[float, StepRecord]] = {}
        self._errors: dict[Identity, deque[tuple[float, StepRecord]]] = {}
        self._earlier_steps: dict[Identity, None] = {}  # all steps of earlier attempts that may have taken effect
        self._pending: dict[Identity, _Ending] = {}
        self._writes: list[asyncio.Task[None]] = []  # store the pending outcomes
        self._unsent_chunks: dict[Identity, Iterator[Any]] = {}  # of the replays that have begun
        self._occupied: set[Identity] = set()  # all steps that count for the limit
        self._children: dict[Identity, Children] = {}  # the calls of functions that have left no outcome
        self._confirmed_at: float | None = None  # when the latest successful request was sent; None before the load
        self._asking = asyncio.Lock()
        self._interruptions = 0  # the warnings about functions that the end of the attempt has cancelled

    async def take(self, name: str, run: Callable[[], Awaitable[Any]], result_type: StepType, is_once: bool) -> Any:
        # A step that only waits for its turn is no longer running, as far as the method can know.
        while (previous := self._running.get(name)) and previous.place:
            await asyncio.wait([previous.ended])
        await self._refuse_if_ending(name)
        if name in self._running:
            raise RuntimeError(
                f"the step {name!r} is already running: give parallel steps different names, "
                f"such as {name + ':ID'!r}. To retry a step, wait until it has ended, "
                "because another name gets another ID"
            )
        step = self._running[name] = _RunningStep(asyncio.current_task(), asyncio.Future())
        count = self._requested[name] = self._counts.get(name, 0) + 1
        identity = name, count
        try:
            if self._confirmed_at is None:
                await self._wait_for_load(name)
            if identity in self._pending:
                return await self._deliver(step, self._pending.pop(identity), result_type, is_pending=True)
            if errors := self._errors.get(identity):
                return await self._replay_error(step, errors, result_type)
            if identity in self._records:
                return await self._replay(step, *self._records[identity], result_type)
            return await self._execute(step, identity, run, result_type, is_once)
        finally:
            if step.place:
                self._order.leave(step.place)
            self._running.pop(name).ended.set_result(None)

    def store_errors_before_call(self) -> Awaitable[None] | None:
        if self._task.is_cancelled or not self._kept_errors.must_wait(None):
            return None

        async def store() -> None:
            await self._kept_errors.store(None)
            if self._task.is_cancelled:
                raise asyncio.CancelledError

        if asyncio.get_running_loop() is self._loop:
            return store()
        return asyncio.wrap_future(asyncio.run_coroutine_threadsafe(store(), self._loop))  # for `limpet.blocking`

    # The end of the attempt

    async def wait_for_running(self, is_stopping: bool) -> None:
        """Lets the running steps of a failed or cancelled method store their outcomes. Its scope must still be open."""
        if not self._method.has_failed:
            self._method.has_failed = True
            await self._wait_briefly([step.ended for step in self._running.values()], is_stopping)

    async def wait_for_writes(self, is_stopping: bool) -> None:
        """Waits for the pending outcomes. They must arrive before the key's next attempt loads its steps."""
        try:
            await self._wait_briefly(self._writes, is_stopping)
        finally:
            for write in self._writes:
                write.cancel()

    def warn_if_running(self) -> None:
        """Logs one warning if the method has returned before a step that it hasn't cancelled."""
        names = [name for name, step in self._running.items() if not (step.is_cancelled or step.waits_for_turn)]
        if names and not self._task.is_cancelled:
            _log.warning(
                f"a method has returned while its step {names[0]!r} is running, in call {self._call_id}, "
                "so the step's outcome isn't stored: await the step before the method returns"
            )

    async def report_unused(self) -> None:
        """Reports the steps of earlier attempts that the method hasn't requested. A failure doesn't fail the call."""
        with contextlib.suppress(ClusterError, NonRetryableError):
            if self._confirmed_at is None:
                await self._confirm()
            unused = [(name, count) for name, count in self._earlier_steps if count > self._requested.get(name, 0)]
            if not unused or self._task.is_cancelled:
                return
            names = [
                repr(name) + (f" (count {count})" if count > 1 else "") for name, count in unused[:_MAX_NAMED_STEPS]
            ]
            more = f" and {len(unused) - len(names)} more" if len(unused) > len(names) else ""
            self._task.warn(
                f"the call {self._call_id} has left these steps of an earlier attempt unused: "
                f"{', '.join(names)}{more}; check whether their effects were repeated under other names",
                is_for_call=False,  # the node writes this line
            )
            await self._task.report_unused_steps(unused[:_MAX_UNUSED_STEPS])

    async def _wait_briefly(self, work: Sequence[asyncio.Future[None]], is_stopping: bool) -> None:
        """Raises a cancellation only after the wait, because an attempt that times out must store its results too."""
        began, cancellation = self._loop.time(), None
        while (unfinished := [one for one in work if not one.done()]) and not self._task.is_abandoned:
            grace = _STOP_GRACE_SECONDS if is_stopping and self._task.is_cancelled else _GRACE_SECONDS
            if (seconds := began + grace - self._loop.time()) <= 0:
                break
            try:
                await asyncio.wait(unfinished, timeout=seconds)
            except asyncio.CancelledError as error:
                cancellation = error
        if cancellation:
            raise cancellation

    # Steps of earlier attempts

    async def _replay(self, step: _RunningStep, number: float, record: StepRecord, result_type: StepType) -> Any:
        step.place = self._order.line_up(number)
        identity = record.name, record.number
        if record.status == StepStatus.STARTED:
            await self._wait_for_turn(step, record.name)
            raise StepInterrupted(record.name, self._id_of(identity))
        if identity not in self._unsent_chunks:
            self._unsent_chunks[identity] = iter(json.loads(record.streamed or "[]"))
        for chunk in self._unsent_chunks[identity]:  # `stream` accepts a chunk before it waits
            is_json = not isinstance(chunk, str)
            await self._task.stream(dump_compactly(chunk) if is_json else chunk, is_json)
        await self._wait_for_turn(step, record.name)
        self._advance(identity)
        return read_record(record, result_type, self._method)

    async def _replay_error(
        self, step: _RunningStep, errors: deque[tuple[float, StepRecord]], result_type: StepType
    ) -> Any:
        number, record = errors[0]
        step.place = self._order.line_up(number)
        await self._wait_for_turn(step, record.name)
        errors.popleft()  # a step that has lost a race leaves the error to the next use of its name
        if children := read_children(record.value):
            self._children[record.name, record.number] = children
        return read_record(record, result_type, self._method)

    # Steps whose functions run in this attempt

    async def _execute(
        self,
        step: _RunningStep,
        identity: Identity,
        run: Callable[[], Awaitable[Any]],
        result_type: StepType,
        is_once: bool,
    ) -> Any:
        name, count = identity
        if self._kept_errors.must_wait(name):
            await self._kept_errors.store(name)
        if not is_once and time.monotonic() - (self._confirmed_at or 0) > _CONFIRMED_SECONDS:
            await self._confirm()
        await self._refuse_if_ending(name)  # while this step was waiting for a node
        if identity not in self._occupied and len(self._occupied) >= MAX_STEPS:
            advice = "a call can't have more; continue in another call, for example with a timer"
            raise StateError(f"the step {name!r} would come after {MAX_STEPS} steps: {advice}", STATE_LIMIT)
        self._occupied.add(identity)
        if is_once:
            start = StepRecord(name, count, StepStatus.STARTED)
            earlier = await self._put(start)
            await self._stop_if_over(name)
            self._records[identity] = self._order.highest + 0.5, earlier or start
            if earlier:
                return await self._replay(step, *self._records[identity], result_type)
        try:
            ending, cancellation = await self._run_function(identity, run, result_type, is_once)
        except BaseException:
            if not is_once:
                self._occupied.remove(identity)
                self._warn_if_interrupted(name)
            raise
        if cancellation:
            self._keep_pending(ending)
            raise cancellation
        return await self._deliver(step, ending, result_type, is_pending=False)

    def _warn_if_interrupted(self, name: str) -> None:
        """Names an ordinary step whose function has ended without a result because its attempt is over."""
        if self._task.is_cancelled and not self._task.is_abandoned and self._interruptions < _MAX_NAMED_STEPS:
            self._interruptions += 1
            self._task.warn(
                f"the function of the step {name!r} was cancelled, because its attempt has timed out or was cancelled, "
                f"in call {self._call_id}. It may have taken effect, and a later attempt runs it again: "
                "pass limpet.step_id() as an idempotency key, or give the method a longer timeout"
            )

    async def _run_function(
        self, identity: Identity, run: Callable[[], Awaitable[Any]], result_type: StepType, is_once: bool
    ) -> tuple[_Ending, asyncio.CancelledError | None]:
        """Also returns the step's cancellation if the function has returned a value in spite of it."""
        name, began = identity[0], time.monotonic()
        result: Any
        cancellation = None
        with self._open_scope(identity) as scope:
            find_change = self._watch_state(scope)
            try:
                result, status = await run(), StepStatus.DONE
            except ReturnedAfterCancel as late:
                result, status, cancellation = late.value, StepStatus.DONE, late.cancellation
            except Exception as error:
                result, status, scope.has_failed = error, StepStatus.FAILED, True
            except BaseException:
                scope.has_failed = True
                raise
        duration_us = round((time.monotonic() - began) * 1e6)
        if status == StepStatus.FAILED or not self._method.is_open:
            await self._stop_if_over(name)
        streamed = f"[{','.join(scope.chunks)}]" if scope.chunks else ""
        record = StepRecord(*identity, status, "", "", streamed, duration_us, self._order.next_number())
        try:
            if changed := find_change():
                raise StateError(
                    f"the step {name!r} has changed {changed}, which a later attempt would skip: "
                    "return the value from the step, and change the state in the method"
                ) from (result if status == StepStatus.FAILED else None)
            if status == StepStatus.FAILED and not is_once:
                return self._end_with_error(record, StepStatus.RAISED, result), None
            if status == StepStatus.DONE:
                value, result = encode_value(name, result, result_type)
                record = record._replace(value=value)
            else:
                record = self._describe_failure(record, result)
            check_size(record)
        except StateError as error:
            if status == StepStatus.DONE and not is_once:
                return self._end_with_error(record, StepStatus.UNSTORABLE, error), cancellation
            await self._stop_if_over(name)
            if cancellation:
                raise cancellation from None
            raise
        self._kept_errors.drop(name)
        return _Ending(record, result, is_once), cancellation

    def _describe_failure(self, record: StepRecord, error: Exception) -> StepRecord:
        """Completes the record of an error with `at_most_once`. Only the first attempt can know what the copy lacks."""
        value, reason, missing = encode_error(error)
        if missing:
            self._task.warn(
                f"the step {record.name!r} has raised {type(error).__name__}, in call {self._call_id}; "
                f"later attempts get a copy that lacks {missing}: {COPY_ADVICE}"
            )
        return record._replace(value=value, error=reason)

    def _end_with_error(self, record: StepRecord, status: StepStatus, error: Exception) -> _Ending:
        """Describes an execution of an ordinary step that leaves no outcome."""
        identity = record.name, record.number
        self._occupied.discard(identity)
        value, reason, missing = encode_error(error, self._children.get(identity))
        problem = missing and f"a copy of its {type(error).__name__} would lack {missing}: {COPY_ADVICE}"
        record = record._replace(status=status, value=value, error=reason, streamed="")
        return _Ending(record, error, False, problem, needs_write=status == StepStatus.UNSTORABLE)

    async def _deliver(self, step: _RunningStep, ending: _Ending, result_type: StepType, *, is_pending: bool) -> Any:
        """Stores an ending, and returns or raises its result in its turn. After a cancellation, it is pending."""
        name = ending.record.name
        step.place = self._order.line_up(ending.record.order)
        try:
            await self._store(ending)
            await self._wait_for_turn(step, name)
        except (asyncio.CancelledError, ClusterError):
            self._keep_pending(ending)
            raise
        record, earlier = ending.record, ending.earlier
        if record.status == StepStatus.RAISED:
            self._kept_errors.keep(record, ending.problem)
        elif record.status != StepStatus.UNSTORABLE:
            self._advance(ending.identity)
        if earlier and (earlier.status, earlier.value) != (record.status, record.value):
            return read_record(earlier, result_type, self._method)
        if ending.has_stored_error:
            raise advise_to_forget(ending.result, record, self._method)
        if record.status != StepStatus.DONE:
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
                elif self._task.stores_errors:
                    await self._put(record)
                    ending.has_stored_error = True
                else:
                    self._kept_errors.warn(record.name, "the nodes are too old for that: upgrade them")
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
    def _open_scope(self, identity: Identity) -> Iterator[StepScope]:
        method, step_id = self._method, self._id_of(identity)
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
            name=identity[0],
            step_id=step_id,
            first_child_index=first_child,
        )
        try:
            with enter_step(scope):
                yield scope
        finally:
            if calls := scope.next_child_index() - first_child:
                self._children[identity] = Children(calls, used_positions)

    def _watch_state(self, scope: StepScope) -> Callable[[], str | None]:
        """Returns a function that names a field that the step has changed, in its copy or through another reference.

        A change of the real state counts only while the method's own asyncio task is the only one that has used
        `self.state` or taken a step. Another task may have kept a reference, and can change the state at any time.
        """
        if (state := scope.state) is None:
            return lambda: None
        before = state.encode_current() if scope.method.sole_task else None

        def find_change() -> str | None:
            if scope.view and (changed := scope.view.find_change()):
                return changed
            return state.find_change_since(before) if before is not None and scope.method.sole_task else None

        return find_change

    # Requests and checks that all steps share

    async def _wait_for_load(self, name: str) -> None:
        self._order.begin_load()
        try:
            await self._confirm()
        finally:
            self._order.end_load()
        await self._stop_if_over(name)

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
        # The outcomes of release 0.3.0 have no number, and come first. An interrupted function hadn't ended when the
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

    async def _wait_for_turn(self, step: _RunningStep, name: str) -> None:
        assert step.place
        if not self._task.is_cancelled:
            await self._order.wait(step.place)
        await self._stop_if_over(name)
        self._order.note_handed(step.place, needs_turn=len(self._running) > 1 or step.caller is not self._method.owner)

    async def _refuse_if_ending(self, name: str) -> None:
        """Raises an error if no function may begin any more."""
        if self._task.is_cancelled or self._method.has_failed or not self._method.is_open:
            refusal = refuse_outlived(name, self._method)
            await self._stop_if_over(name)
            raise refusal

    async def _stop_if_over(self, name: str) -> None:
        if self._task.is_cancelled:
            await asyncio.sleep(0)  # a method that swallows each cancellation must not block the loop
            raise asyncio.CancelledError
        if not self._method.is_open:
            raise outlived(name)

    def _advance(self, identity: Identity) -> None:
        self._counts[identity[0]] = identity[1]
        self._records.pop(identity, None)
        self._unsent_chunks.pop(identity, None)
        self._children.pop(identity, None)

    def _id_of(self, identity: Identity) -> str:
        return str(uuid.uuid5(self._call_id, f"{identity[1]}:{identity[0]}"))
