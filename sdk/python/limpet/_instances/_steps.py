"""`limpet.step`: runs a function once for a call, and gives its stored outcome to all later attempts.

A step is identified by its name and a count. Each attempt counts from 1, and only a stored outcome advances the count.

    load the call's steps --> stored outcome --> stream its chunks again --------------------------> return or raise
    (at the first step)   --> stored start ----> raise StepInterrupted
                          --> nothing ---------> check the attempt, or store the start --> run --> store --> return

The function runs in a `StepScope`, which gives it a copy of the state, records its chunks, and numbers its calls apart
from the method's calls. Only the current attempt can load or store; an older attempt is cancelled when it tries.

A method can cancel a step, for example with `asyncio.timeout`, after the function has ended. The outcome is then
pending: a background task stores it, and the next use of the step's name returns it without running the function.

A method can fail while steps run, for example in `asyncio.gather`. The attempt then waits for the steps with
`at_most_once`, because no later attempt could run them again. It accepts no new steps meanwhile.
"""

import asyncio
import contextlib
import itertools
import json
import time
import uuid
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, NamedTuple, TypeVar, TypeVarTuple, overload

from limpet._base import _log, _options
from limpet._base._values import dump_compactly
from limpet._errors import STATE_LIMIT, ClusterError, StateError, StepInterrupted
from limpet._instances._step_error import encode_error, rebuild_error
from limpet._instances._step_function import call_function, find_result_type
from limpet._state._read_back import TYPE_ADVICE
from limpet._state._step_type import StepType, step_type_of
from limpet._task import Scope, StepRecord, StepScope, StepStatus, Task, current_scope, enter_step

R = TypeVar("R")
Arguments = TypeVarTuple("Arguments")

MAX_STEPS = 10_000
_MAX_VALUE_BYTES = 1 << 20
_MAX_STREAMED_BYTES = 2 << 20
# A function runs only if the cluster has confirmed the attempt within this time.
_CONFIRMED_SECONDS = 0.5
# How long a failed method waits for its running steps with `at_most_once`.
_GRACE_SECONDS = 10


class _FromAnnotation:
    def __repr__(self) -> str:
        return "<the function's annotation>"


FROM_ANNOTATION = _FromAnnotation()


@overload
async def step(
    name: str,
    function: Callable[[*Arguments], object],
    /,
    *arguments: *Arguments,
    at_most_once: bool = False,
    returns: type[R],
) -> R: ...


@overload
async def step(
    name: str,
    function: Callable[[*Arguments], Awaitable[R]],
    /,
    *arguments: *Arguments,
    at_most_once: bool = False,
    returns: object = ...,
) -> R: ...


@overload
async def step(
    name: str,
    function: Callable[[*Arguments], R],
    /,
    *arguments: *Arguments,
    at_most_once: bool = False,
    returns: object = ...,
) -> R: ...


async def step(
    name: str,
    function: Callable[[*Arguments], Any],
    /,
    *arguments: *Arguments,
    at_most_once: bool = False,
    returns: object = FROM_ANNOTATION,
) -> Any:
    """Runs a function, stores its result with the call, and returns it: `await limpet.step("plan", ask_model, text)`.

    Once `step` has returned, the function never runs again for this call, and later attempts get an equal value. Its
    type comes from `returns` or the function's annotation. Without both, the value must be plain JSON. A function that
    isn't async runs in a thread. It can read the state, stream and call other keys, but can't change its own key.

    Steps are found by name, and a repeated name is counted. In a loop over different things, put their IDs into the
    names. An error isn't stored, so the step can run again. It also runs again if the worker dies before the result is
    stored; pass `limpet.step_id()` to other services as an idempotency key.

    With `at_most_once`, the function never runs again: later attempts get its result, its error, or `StepInterrupted`.
    If the method fails while such a step runs, the attempt waits up to 10 seconds for the step.

    A call can have 10,000 steps with 16 MiB together. A step can have a value of 1 MiB, and stream 2 MiB.
    """
    name = _options.text("the name of the step", name)
    _options.boolean("at_most_once", at_most_once)
    if not callable(function):
        if asyncio.iscoroutine(function):
            function.close()  # otherwise, Python also warns that it was never awaited
        raise TypeError(
            f"the step {name!r} needs a function, but its second argument has the type {type(function).__name__}: "
            f"pass the function and its arguments without calling it, as in limpet.step({name!r}, function, argument)"
        )
    steps = _current_steps(name)
    try:
        result_type = find_result_type(function) if returns is FROM_ANNOTATION else step_type_of(returns)
    except TypeError as error:
        raise TypeError(f"the step {name!r} needs another type for its value: pass it as returns=; {error}") from None
    return await steps.take(name, lambda: call_function(function, arguments), result_type, at_most_once)


def step_id() -> str:
    """Returns a UUID for the step whose function is running. It is the same in all attempts of the call."""
    scope = current_scope()
    if not isinstance(scope, StepScope) or not scope.is_open:
        raise RuntimeError("step_id is available only in the function of a step: call it there")
    return scope.step_id


def _current_steps(name: str) -> "Steps":
    scope = current_scope()
    if scope is None:
        problem = "is outside of a method: take steps in the methods of a class, and test them with a FakeCluster"
    elif scope.is_hook or scope.task is None:
        problem = "is in a hook: take it in a method, or call the function directly"
    elif scope.is_shared:
        problem = "is in a shared method: take it in a method that isn't shared, or call the function directly"
    elif isinstance(scope, StepScope) and not scope.is_open:
        problem = f"is in a task that has outlived the step {scope.name!r}: start the task in the method"
    elif isinstance(scope, StepScope):
        problem = f"is inside the step {scope.name!r}: call the function directly, or take both steps in the method"
    elif not scope.is_open:
        raise _outlived(name)
    else:
        scope.note_current_task()
        if not isinstance(scope.steps, Steps):
            scope.steps = Steps(scope.task)
        return scope.steps
    raise RuntimeError(f"the step {name!r} {problem}")


def _outlived(name: str) -> RuntimeError:
    return RuntimeError(f"the step {name!r} has outlived its method: await each step before the method returns")


class _RunningStep(NamedTuple):
    is_once: bool
    caller: asyncio.Task[Any] | None
    ended: asyncio.Future[None]

    @property
    def is_cancelled(self) -> bool:
        return bool(self.caller and self.caller.cancelling())


class Steps:
    """The steps of one attempt. `take` runs in the scope of the attempt's method."""

    def __init__(self, task: Task) -> None:
        self._task = task
        self._call_id = uuid.UUID(task.call_id)
        self._counts: dict[str, int] = {}  # the outcomes that this attempt has used, by name
        self._running: dict[str, _RunningStep] = {}
        self._has_method_failed = False
        self._records: dict[tuple[str, int], StepRecord] = {}  # stored steps whose outcomes this attempt hasn't used
        self._pending: dict[tuple[str, int], tuple[StepRecord, Any]] = {}  # with the function's value or error
        self._writes: dict[tuple[str, int], asyncio.Task[None]] = {}  # store the pending outcomes
        self._unsent_chunks: dict[tuple[str, int], Iterator[Any]] = {}  # of the replays that have begun
        self._occupied: set[tuple[str, int]] = set()  # all steps that count for the limit
        self._next_children: dict[str, int] = {}  # by step ID, if the step's function has left no outcome
        self._confirmed_at: float | None = None  # when the latest successful request was sent; None before the load
        self._asking = asyncio.Lock()

    async def take(self, name: str, run: Callable[[], Awaitable[Any]], result_type: StepType, is_once: bool) -> Any:
        await self._stop_if_over(name)
        if self._has_method_failed:
            raise _outlived(name)
        if name in self._running:
            raise RuntimeError(
                f"the step {name!r} is already running: give parallel steps different names, "
                f"such as {name + ':ID'!r}. To retry a step, wait until it has ended, "
                "because another name gets another ID"
            )
        self._running[name] = _RunningStep(is_once, asyncio.current_task(), asyncio.Future())
        identity = name, self._counts.get(name, 0) + 1
        try:
            if self._confirmed_at is None:
                await self._confirm(name)
            if identity in self._pending:
                record, result = self._pending[identity]
                if record.status == StepStatus.DONE:
                    result = _read_outcome(record, result_type)  # this use of the name can have another type
                return await self._store_outcome(record, result, result_type)
            if identity in self._records:
                return await self._replay(self._records[identity], result_type)
            return await self._execute(*identity, run, result_type, is_once)
        finally:
            self._running.pop(name).ended.set_result(None)

    async def wait_after_error(self) -> None:
        """Lets the running steps with `at_most_once` store their outcomes. The method's scope must still be open."""
        self._has_method_failed = True
        ends = [step.ended for step in self._running.values() if step.is_once]
        if ends and not self._task.is_cancelled:
            await asyncio.wait(ends, timeout=_GRACE_SECONDS)

    def warn_if_running(self) -> None:
        """Logs one warning if the method has returned before a step that it hasn't cancelled."""
        names = [name for name, step in self._running.items() if not step.is_cancelled]
        if names and not self._task.is_cancelled:
            _log.warning(
                f"a method has returned while its step {names[0]!r} is running, in call {self._call_id}, "
                "so the step's outcome isn't stored: await the step before the method returns"
            )

    async def wait_for_writes(self) -> None:
        """Waits a limited time for the pending outcomes. The cluster refuses them after the attempt has ended."""
        if self._writes and not self._task.is_cancelled:
            await asyncio.wait(self._writes.values(), timeout=_GRACE_SECONDS)

    def cancel_writes(self) -> None:
        for write in self._writes.values():
            write.cancel()

    async def _replay(self, record: StepRecord, result_type: StepType) -> Any:
        if record.status == StepStatus.STARTED:
            raise StepInterrupted(record.name, self._id_of(record.name, record.number))
        identity = record.name, record.number
        if identity not in self._unsent_chunks:
            self._unsent_chunks[identity] = iter(json.loads(record.streamed or "[]"))
        for chunk in self._unsent_chunks[identity]:  # `stream` accepts a chunk before it waits
            is_json = not isinstance(chunk, str)
            await self._task.stream(dump_compactly(chunk) if is_json else chunk, is_json)
        await self._stop_if_over(record.name)
        self._advance(record)
        return _read_outcome(record, result_type)

    async def _execute(
        self, name: str, count: int, run: Callable[[], Awaitable[Any]], result_type: StepType, is_once: bool
    ) -> Any:
        if not is_once and time.monotonic() - (self._confirmed_at or 0) > _CONFIRMED_SECONDS:
            await self._confirm(name)
        if self._has_method_failed:  # while this step was waiting for a node
            raise _outlived(name)
        identity = name, count
        if identity not in self._occupied and len(self._occupied) >= MAX_STEPS:
            advice = "a call can't have more; continue in another call, for example with a timer"
            raise StateError(f"the step {name!r} would come after {MAX_STEPS} steps: {advice}", STATE_LIMIT)
        self._occupied.add(identity)
        if is_once:
            start = StepRecord(name, count, StepStatus.STARTED)
            earlier = await self._put(start)
            self._records[identity] = earlier or start
            if earlier:
                return await self._replay(earlier, result_type)
        try:
            record, result = await self._run_function(name, count, run, result_type, is_once)
        except BaseException:
            if not is_once:
                self._occupied.remove(identity)
            raise
        return await self._store_outcome(record, result, result_type)

    async def _store_outcome(self, record: StepRecord, result: Any, result_type: StepType) -> Any:
        """Stores an outcome, and returns or raises its result. After a cancellation, the outcome is pending."""
        identity = record.name, record.number
        self._pending.pop(identity, None)
        try:
            earlier = await self._put(record)
        except asyncio.CancelledError:
            self._pending[identity] = record, result
            if identity not in self._writes and _method_scope().is_open and not self._task.is_cancelled:
                self._writes[identity] = asyncio.create_task(self._write_pending(record))
            raise
        self._advance(record)
        if earlier and (earlier.status, earlier.value) != (record.status, record.value):
            return _read_outcome(earlier, result_type)
        if record.status == StepStatus.FAILED:
            raise result
        return result

    async def _write_pending(self, record: StepRecord) -> None:
        with contextlib.suppress(ClusterError, StateError):  # the step raises a refusal if the method takes it again
            await self._task.put_step(record)

    async def _run_function(
        self, name: str, count: int, run: Callable[[], Awaitable[Any]], result_type: StepType, is_once: bool
    ) -> tuple[StepRecord, Any]:
        """Returns the outcome to store, and the value or the error that it describes."""
        began = time.monotonic()
        result: Any
        with self._open_scope(name, count) as scope:
            find_change = self._watch_state(scope)
            try:
                result, status = await run(), StepStatus.DONE
            except Exception as error:
                result, status = error, StepStatus.FAILED
        duration_us = round((time.monotonic() - began) * 1e6)
        await self._stop_if_over(name)
        if changed := find_change():
            raise StateError(
                f"the step {name!r} has changed {changed}, which a later attempt would skip: "
                "return the value from the step, and change the state in the method"
            ) from (result if status == StepStatus.FAILED else None)
        if status == StepStatus.DONE:
            reason, (value, result) = "", _encode_value(name, result, result_type)
        elif is_once:
            value, reason = encode_error(result)
        else:
            raise result
        streamed = f"[{','.join(scope.chunks)}]" if scope.chunks else ""
        _check_size(name, "a value", value, _MAX_VALUE_BYTES, "store large data elsewhere, and return a reference")
        _check_size(name, "streamed chunks", streamed, _MAX_STREAMED_BYTES, "stream less, or use several steps")
        return StepRecord(name, count, status, value, reason, streamed, duration_us), result

    @contextlib.contextmanager
    def _open_scope(self, name: str, count: int) -> Iterator[StepScope]:
        method, step_id = _method_scope(), self._id_of(name, count)
        first_child = 2**30 + int(step_id[:8], 16) % 2**29  # above the numbers of methods and hooks
        scope = StepScope(
            method.cls,
            method.key,
            method.task,
            is_hook=False,
            next_child_index=itertools.count(self._next_children.pop(step_id, first_child)).__next__,
            state=method.state,
            method=method,
            name=name,
            step_id=step_id,
            first_child_index=first_child,
        )
        try:
            with enter_step(scope):
                yield scope
        finally:
            if (next_child := scope.next_child_index()) != first_child:
                self._next_children[step_id] = next_child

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

    async def _confirm(self, name: str) -> None:
        """Loads the steps, or after that only checks the attempt. Parallel steps share one request."""
        known = self._confirmed_at
        async with self._asking:
            if self._confirmed_at == known and not self._task.is_cancelled:
                sent_at = time.monotonic()
                for record in await self._task.load_steps(only_check=known is not None):
                    self._records[record.name, record.number] = record
                    self._occupied.add((record.name, record.number))
                self._confirmed_at = max(sent_at, self._confirmed_at or 0)
        await self._stop_if_over(name)

    async def _put(self, record: StepRecord) -> StepRecord | None:
        sent_at = time.monotonic()
        earlier = await self._task.put_step(record)
        await self._stop_if_over(record.name)
        self._confirmed_at = max(sent_at, self._confirmed_at or 0)
        return earlier

    async def _stop_if_over(self, name: str) -> None:
        if self._task.is_cancelled:
            await asyncio.sleep(0)  # a method that swallows each cancellation must not block the loop
            raise asyncio.CancelledError
        if not _method_scope().is_open:
            raise _outlived(name)

    def _advance(self, record: StepRecord) -> None:
        self._counts[record.name] = record.number
        self._records.pop((record.name, record.number), None)
        self._unsent_chunks.pop((record.name, record.number), None)

    def _id_of(self, name: str, count: int) -> str:
        return str(uuid.uuid5(self._call_id, f"{count}:{name}"))


def _method_scope() -> Scope:
    scope = current_scope()
    assert scope
    return scope


def _encode_value(name: str, value: Any, result_type: StepType) -> tuple[str, Any]:
    try:
        return result_type.encode(value)
    except StateError as error:
        if not result_type.is_any:
            raise StateError(f"the value of the step {name!r} can't be stored exactly: {error}") from None
        raise StateError(
            f"annotate the function's result, or pass returns=. Without a type, the step {name!r} can store only "
            f"plain JSON: {str(error).removesuffix(f': {TYPE_ADVICE}')}"
        ) from None


def _read_outcome(record: StepRecord, result_type: StepType) -> Any:
    if record.status == StepStatus.FAILED:
        stored = rebuild_error(record.value, record.error)
        stored.add_note(
            f"stored error of the step {record.name!r} from an earlier attempt; its function didn't run again"
        )
        raise stored
    try:
        return result_type.decode(record.value)
    except StateError as error:
        raise StateError(
            f"the stored value of the step {record.name!r} doesn't fit its type: {error}; "
            "let the type read the earlier value, or rename the step so that it runs again"
        ) from None


def _check_size(name: str, part: str, text: str, limit: int, advice: str) -> None:
    if (size := len(text.encode())) > limit:
        raise StateError(
            f"the step {name!r} has {part} of {size} bytes, but the limit is {limit}: {advice}", STATE_LIMIT
        )
