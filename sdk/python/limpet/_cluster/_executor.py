"""Executes the attempts that a worker gets, in the event loop of the user's code.

    node --> listener's thread --> Executor.receive --> mailbox --> Executor._execute --> Instances
    node <-- Assignment <-- mailbox <--------------------------------'

`receive` needs no event loop, and `Assignment` reports from the thread of the connections. So the cluster
learns of a start even while a method blocks the user's loop.

Native code that holds the interpreter's lock freezes that thread too. A node then takes back the attempts whose starts
it hasn't learned, and sends new ones, without end. So a call's later attempts run only when a node has accepted their
start, and so do all attempts for some time after a long freeze. Doing that always would add two requests to each call.
"""

import asyncio
import contextlib
import contextvars
import functools
import threading
import time
import weakref
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

from limpet._adapter import _sdk
from limpet._base import _log, _tracing
from limpet._base._stack import stack_of
from limpet._base._values import dump_compactly, load_quickly
from limpet._declare import Method, PortOptions
from limpet._errors import (
    BAD_STATE,
    CRASH,
    STATE_LIMIT,
    STEP_REFUSED,
    BadArgumentError,
    ClusterError,
    NonRetryableError,
    describe_too_large,
    mark_error,
)
from limpet._instances import _failure
from limpet._instances._hooks import raise_if_cancelled
from limpet._instances._instances import Instances
from limpet._instances._leftovers import FREE_RETRIES
from limpet._state._key_state import Commit
from limpet._state._lists import Lists
from limpet._task import ChildKey, EarlierCalls, LockedFolder, OpenPorts, Scope, StepRecord, current_scope
from limpet._wire import steps, thread
from limpet._wire.assignment import Assignment, DelayedStarts
from limpet._wire.call_stream import Kind
from limpet._wire.link import CANCEL, COMPLETED, FAILED, START, STARTED, Link, read_state
from limpet._wire.lists import load_items
from limpet._wire.messages import Message, rpc

T = TypeVar("T")

# `stream` waits for the cluster after this much text. Each chunk counts as at least a thousandth of it.
_UNCONFIRMED_CHARACTERS = 1 << 20
# With the published SDK, a method can poll its context, and gets this time to return before it is interrupted.
_SDK_GRACE_SECONDS = 1
_FREE_RUN_PRIORITY = 3
_ATTEMPT_CHECK_SECONDS = 5
_FREEZE_SECONDS = 2 * _ATTEMPT_CHECK_SECONDS  # without a regular check
_CAUTIOUS_SECONDS = 60  # after a freeze
_TAKEN_BACK = "the cluster has taken this attempt back"

_worker_loops: weakref.WeakSet[asyncio.AbstractEventLoop] = weakref.WeakSet()


def is_in_worker_loop() -> bool:
    return asyncio._get_running_loop() in _worker_loops


@dataclass(frozen=True)
class Handler:
    """What an action executes: a method, or else the free run of the class."""

    space: str
    instances: Instances
    method: Method | None

    @functools.cached_property
    def workflow(self) -> str:
        return f"{self.space}.{self.method.name.lower()}" if self.method else f"{self.space}-free"

    @property
    def retries(self) -> int:
        return self.method.options.retries if self.method else FREE_RETRIES


class Attempt:
    """Implements `Task`."""

    key = ""
    fence = 0
    stored_version: str | None = None
    cursor = note = advice = ""
    user: str | None = None
    commit: dict[str, Any] | None = None
    has_steps = has_children = is_abandoned = is_last_call = False
    is_warning = False  # true while `warn` writes to the worker's log

    def __init__(self, executor: "Executor", assignment: Assignment, handler: Handler) -> None:
        action = assignment.action
        self.executor = executor
        self.assignment = assignment
        self.handler = handler
        self.method = handler.method
        self.run_id: str = action.workflow_run_id
        self.call_id, self.is_timer = self.run_id, False
        self.task_run_id: str = action.task_run_external_id
        self.times = assignment.times
        self.earlier_calls: EarlierCalls = {}
        self.earlier_children: Mapping[tuple[str, str], ChildKey] = {}
        self.sdk_context: Any = None
        self.task: asyncio.Task[None] | None = None
        self.has_ended = False
        self.has_discarded_text = False
        self._unconfirmed = 0

    @property
    def is_cancelled(self) -> bool:
        return self.assignment.is_cancelled or (self.sdk_context is not None and self.sdk_context.is_cancelled)

    @property
    def max_message(self) -> float:
        return self.executor.link.nodes.max_message

    @property
    def context(self) -> Any:
        _sdk.adapter()
        if (scope := current_scope()) and scope.is_open and scope.task is self:
            self.enter(scope)  # the program may have imported the SDK only now
        return self._get_sdk_context()

    def enter(self, scope: Scope) -> None:
        if _sdk.adapter_if_used():
            self.executor.bridge().enter(self._get_sdk_context(), self.assignment, scope)

    async def stream(self, text: str, is_json: bool) -> None:
        if self.is_cancelled or self.has_ended:
            self.has_discarded_text = True
            return
        self.assignment.add_text(text, is_json)
        self._unconfirmed += max(len(text), _UNCONFIRMED_CHARACTERS // 1000)
        if self._unconfirmed >= _UNCONFIRMED_CHARACTERS:
            await self._confirm_text()
        else:
            await asyncio.sleep(0)  # a loop that only streams must not starve the other keys

    def drop_text(self) -> None:
        if not (self.is_cancelled or self.has_ended):
            self.assignment.drop_text()

    async def check_completion(self, output: dict[str, Any]) -> None:
        self.encode_output(output)
        await self._confirm_text()

    async def renew_fence(self, fence: int) -> int:
        return await thread.on_wire(self.executor.link.renew_fence(self.task_run_id, fence))

    async def load_state(self) -> tuple[str, dict[str, bytes], Lists]:
        version, cursor, fields, lists = await thread.on_wire(self.executor.link.load_state(self.task_run_id))
        self.stored_version, self.cursor = version, cursor
        return version, fields, lists

    def read_sent_state(self) -> tuple[str, dict[str, bytes], Lists] | None:
        if not (encoded := self.assignment.action.stored_state):
            return None
        version, _, fields, lists = read_state(rpc("LoadState").response.FromString(encoded))
        return (version, fields, lists) if version == self.stored_version else None

    async def load_items(self, name: str, generation: str, start: int, limit: int) -> list[bytes] | None:
        loading = load_items(self.executor.link.nodes, self.assignment.action, name, generation, start, limit)
        items = await thread.on_wire(loading)
        if items is None and not self.has_ended:
            self.cancel(_TAKEN_BACK)
        return items

    async def claim_resource(self, fence: int, amount: int) -> bool:
        return await thread.on_wire(self.executor.link.claim_resource(self.handler.space, self.key, fence, amount))

    async def open_folder(self, fence: int, on_lost: Callable[[], object]) -> LockedFolder | None:
        return await self.executor.link.companion.folders.open(self.handler.space, self.key, fence, on_lost)

    async def open_ports(self, fence: int, ports: Mapping[str, PortOptions], folder: LockedFolder | None) -> OpenPorts:
        companion = self.executor.link.companion
        return await companion.ports.open(self.handler.space, self.key, fence, ports, folder.id if folder else 0)

    def attach_commit(self, commit: Commit) -> Callable[[], Awaitable[object]]:
        self.commit, wait = commit.as_message(), self.assignment.report_waiter()
        return lambda: thread.on_wire(wait())

    async def load_steps(self, *, only_check: bool) -> list[StepRecord]:
        loading = steps.load_steps(self.executor.link.nodes, self.assignment.action, only_check=only_check)
        if (answer := await thread.on_wire(loading)) is None:
            if not self.has_ended:
                self.cancel(_TAKEN_BACK)
            return []
        return answer

    async def put_step(self, record: StepRecord) -> StepRecord | None:
        nodes = self.executor.link.nodes
        request = steps.encode_put(nodes, self.assignment.action, record)
        if (answer := await self.executor.try_quickly(Kind.STEP, request)) is not None:
            response = rpc("PutStep").response.FromString(answer.response)
        else:
            response = await thread.on_wire(steps.put_step(nodes, record.name, request))
        if response.is_stale and not self.has_ended:
            self.cancel(_TAKEN_BACK)
        return steps.read_step(response.earlier) if response.HasField("earlier") else None

    async def put_late_step(self, record: StepRecord) -> None:
        link = self.executor.link
        late = {
            "worker_id": link.worker_id,
            "call_id": self.call_id if self.is_timer or self.call_id != self.run_id else "",
        }
        request = steps.encode_put(link.nodes, self.assignment.action, record, late)
        await thread.on_wire(steps.put_step(link.nodes, record.name, request))

    async def put_note(self, note: str) -> None:
        if await thread.on_wire(steps.put_note(self.executor.link.nodes, self.assignment.action, note)):
            self.note = note
        elif not self.has_ended:
            self.cancel(_TAKEN_BACK)

    async def report_unused_steps(self, unused: Sequence[tuple[str, int]], /) -> None:
        await thread.on_wire(steps.report_unused(self.executor.link.nodes, self.assignment.action, unused))

    async def load_child_keys(self) -> list[ChildKey]:
        children = await thread.on_wire(steps.load_child_keys(self.executor.link.nodes, self.assignment.action))
        if children is None:
            self.cancel(_TAKEN_BACK)
        return children or []

    async def is_at_most_once(self, workflow: str) -> bool:
        return await thread.on_wire(steps.is_at_most_once(self.executor.link.nodes, workflow))

    def warn(self, message: str, *, is_for_call: bool = True) -> None:
        # The capture of log lines depends on the program's handlers, and must not send the line a second time.
        self.is_warning = True
        try:
            _log.warning(message)
        finally:
            self.is_warning = False
        if is_for_call:
            self.executor.link.log(self.task_run_id, self.assignment.action.retry_count, "WARN", message)

    def encode_output(self, output: dict[str, Any]) -> str:
        nodes = self.executor.link.nodes
        text = dump_compactly(output)
        if (size := len(text.encode())) > nodes.max_message:
            raise NonRetryableError(describe_too_large(size, f"max-message is {nodes.max_message}"))
        return text

    def watch(self, run_id: str, work: Awaitable[T]) -> Awaitable[T]:
        return self.executor.link.waits.watch(self.task_run_id, f"{self.handler.space}/{self.key}", run_id, work)

    def cancel(self, reason: str) -> None:
        if not self.assignment.is_cancelled:
            self.assignment.is_cancelled = True
            self.interrupt(reason)

    def fail(self, error: Exception) -> None:
        if not self.is_cancelled:
            self.executor._report_failure(self, error)
            self.cancel(str(error))

    def interrupt(self, reason: str) -> None:
        if self.task and not self.handler.instances.is_waiting_for_resource(self):
            detail = f"for the key {self.key!r}" if self.key else "before its start"  # the task reads the key
            _log.info(f"{self.handler.workflow} is cancelled {detail}, in run {self.run_id}: {reason}")
        if self.task and self.sdk_context is not None:
            self.executor.bridge().mark_cancelled(self.sdk_context)
            asyncio.get_running_loop().call_later(_SDK_GRACE_SECONDS, self.task.cancel)
        elif self.task:
            asyncio.get_running_loop().call_soon(self.task.cancel)  # a task that never starts wouldn't clean up

    def _get_sdk_context(self) -> Any:
        if self.sdk_context is None:
            handler = self.handler
            self.sdk_context = self.executor.bridge().create_context(self.assignment, handler.workflow, handler.retries)
        return self.sdk_context

    async def _confirm_text(self) -> None:
        if self._unconfirmed:
            self._unconfirmed = 0
            await thread.on_wire(self.assignment.flush())


class Executor:
    def __init__(self, link: Link, handlers: dict[str, Handler], bridge: Callable[[], Any]) -> None:
        self.link = link
        self.bridge = bridge  # returns the adapter's `Bridge`
        self.tasks: set[asyncio.Task[None]] = set()
        self.shared_tasks: set[asyncio.Task[None]] = set()
        self._handlers = handlers
        self._starts = DelayedStarts(link)
        self._loop = asyncio.get_running_loop()
        self._mailbox = thread.Mailbox(self._loop)
        self._lock = threading.Lock()  # for the next two fields
        self._latest: dict[str, Attempt] = {}  # by task run
        self._has_stopped = False
        self._checked_at = time.monotonic()
        self._cautious_until = 0.0
        self._context = contextvars.copy_context()  # what the program and its lifespan have set
        _worker_loops.add(asyncio.get_running_loop())

    def receive(self, action: Message) -> None:
        """Handles an action. It can be called from any thread."""
        with self._lock:
            self._receive(action)

    def _receive(self, action: Message) -> None:
        earlier = self._latest.get(action.task_run_external_id)
        is_cancellation = action.action_type == CANCEL
        if earlier and not is_cancellation:
            self._cancel(earlier, "a later attempt has arrived")
        elif earlier and earlier.assignment.action.retry_count == action.retry_count:
            self._cancel(earlier, "a cancellation has arrived, usually from its caller or after its timeout")
        handler = self._handlers.get(action.action_id.lower())
        cancels_class_attempt = is_cancellation and (handler or earlier)
        if self._has_stopped or cancels_class_attempt:
            return
        if handler is None:
            if action.action_type == START:
                self.link.post(lambda: self.link.send_later(self.link.report(action, STARTED)))
            self._mailbox.post(self._context.copy().run, lambda: self.bridge().execute(action))
            return
        attempt = Attempt(self, Assignment(self.link, self._starts, action), handler)
        self._latest[attempt.task_run_id] = attempt
        self._mailbox.post(self._start, attempt)

    async def try_quickly(self, kind: Kind, request: bytes) -> Message | None:
        """Awaits `Nodes.try_quickly` from the user's loop. The mailboxes cost far less than `on_wire`."""
        if asyncio.get_running_loop() is not self._loop:
            return None
        waiter: asyncio.Future[Message | None] = self._loop.create_future()

        def wake(answer: Message | None) -> None:
            if not waiter.done():
                waiter.set_result(answer)

        self.link.post(self.link.nodes.try_quickly, kind, request, "", functools.partial(self._mailbox.post, wake))
        return await waiter

    async def cancel_ended_attempts(self) -> None:
        """Asks about the running attempts, because a node doesn't repeat a cancellation that was lost."""
        with self._lock:
            running = {task_run_id: one for task_run_id, one in self._latest.items() if not one.is_cancelled}
        await self._cancel_stale(running)

    async def _cancel_stale(self, running: dict[str, Attempt]) -> None:
        with contextlib.suppress(ClusterError):
            for task_run_id in await self.link.find_stale_attempts([one.assignment.action for one in running.values()]):
                with self._lock:
                    self._cancel(running[task_run_id], _TAKEN_BACK)

    async def check_attempts_regularly(self) -> None:
        """The worker can't rely on a new stream for its checks, because an agent hides the breaks of a stream."""
        while True:
            await asyncio.sleep(_ATTEMPT_CHECK_SECONDS)
            self._notice_freeze()
            self._checked_at = time.monotonic()
            await self.cancel_ended_attempts()

    def _notice_freeze(self) -> bool:
        """Reports whether the process was frozen a short time ago. Either thread can be the first to wake up."""
        if (now := time.monotonic()) - self._checked_at > _FREEZE_SECONDS:
            self._cautious_until = now + _CAUTIOUS_SECONDS
        return now < self._cautious_until

    async def _confirm_start(self, attempt: Attempt) -> None:
        await self.link.report(attempt.assignment.action, STARTED)
        await self._cancel_stale({attempt.task_run_id: attempt})

    async def cancel_all(self) -> None:
        """Cancels all attempts, and accepts no more. It runs in the thread of the connections."""
        with self._lock:
            self._has_stopped = True
            for attempt in self._latest.values():
                self._cancel(attempt, "the worker is stopping")

    def find_log_sink(self) -> _log.Sink | None:
        if scope := current_scope():
            task = scope.task
            if scope.is_open and isinstance(task, Attempt) and task.executor is self and not task.is_warning:
                return functools.partial(self.link.log, task.task_run_id, task.assignment.action.retry_count)
        elif (sdk := _sdk.adapter_if_used()) and (found := sdk.current_attempt(self.link.worker_id)):
            return functools.partial(self.link.log, *found)
        return None

    def _cancel(self, attempt: Attempt, reason: str) -> None:
        if not attempt.assignment.is_cancelled:
            attempt.assignment.is_cancelled = True
            self._mailbox.post(attempt.interrupt, reason)

    def _start(self, attempt: Attempt) -> None:
        method = attempt.handler.method
        tasks = self.shared_tasks if method and method.options.shared else self.tasks
        attempt.task = self._loop.create_task(self._execute(attempt, tasks), context=self._context.copy())
        tasks.add(attempt.task)
        attempt.task.add_done_callback(tasks.discard)

    async def _execute(self, attempt: Attempt, tasks: set[asyncio.Task[None]]) -> None:
        attempt.assignment.begin()
        try:
            if attempt.method and (attempt.assignment.action.retry_count or self._notice_freeze()):
                await thread.on_wire(self._confirm_start(attempt))
                raise_if_cancelled(attempt)
            output = await self._run(attempt)
            attempt.assignment.finish(None if attempt.has_discarded_text else COMPLETED, output, attempt.commit)
        except GeneratorExit:
            raise
        except BaseException as error:
            if attempt.is_cancelled:
                attempt.assignment.finish(None)
            else:
                self._report_failure(attempt, error)
            _failure.drop_tracebacks(error)
        if attempt.task:  # saves a turn of the loop; the callback is for tasks that are eager or never start
            attempt.task.remove_done_callback(tasks.discard)
            tasks.discard(attempt.task)
        attempt.has_ended, attempt.task, attempt.commit = True, None, None
        with self._lock:
            if self._latest.get(attempt.task_run_id) is attempt:
                del self._latest[attempt.task_run_id]

    async def _run(self, attempt: Attempt) -> str:
        action, handler = attempt.assignment.action, attempt.handler
        try:
            run_input = load_quickly(action.action_payload)["input"]
        except (ValueError, RecursionError) as error:
            raise BadArgumentError(f"can't read the input of {handler.workflow}: {error}") from None
        metadata = load_quickly(action.additional_metadata or "{}")
        if not handler.method and not _is_free_run(action, run_input, handler.space):
            raise NonRetryableError(f"only the cluster can start {handler.workflow}: use `limpet key release` instead")
        key, fence = (
            (metadata.get("limpet.pin.key"), metadata.get("limpet.pin.fence"))
            if handler.method
            else (run_input.get("key"), run_input.get("fence"))
        )
        if key is None or fence is None:
            raise NonRetryableError("the task has no fence: a class needs a Limpet cluster, and the key strategy HARD")
        attempt.key, attempt.fence = key, int(fence)
        if call_id := metadata.get("limpet.pin.call"):  # a continued call has it too, but only a timer has no parent
            attempt.call_id, attempt.is_timer = call_id, not action.parent_workflow_run_id
        attempt.stored_version = metadata.get("limpet.pin.version")
        attempt.cursor, attempt.user = metadata.get("limpet.pin.cursor", ""), metadata.get("limpet.pin.user") or None
        attempt.has_steps, attempt.has_children = "limpet.pin.steps" in metadata, "limpet.pin.children" in metadata
        attempt.is_last_call, attempt.note = "limpet.pin.last" in metadata, metadata.get("limpet.pin.note", "")
        attributes = {"limpet.run_id": attempt.run_id, "limpet.key": key}
        with _tracing.span(handler.workflow, metadata, attributes, is_recorded=handler.instances.is_recorded):
            if handler.method:
                return attempt.encode_output(await handler.instances.call(handler.method, run_input, attempt))
            await handler.instances.free(attempt, run_input["reason"])
            return "{}"

    def _report_failure(self, attempt: Attempt, error: BaseException) -> None:
        failure = _failure.describe_attempt(error, attempt)
        stack = stack_of(error) if failure.code == CRASH else ""
        if failure.code in (CRASH, BAD_STATE, STATE_LIMIT, STEP_REFUSED):  # the class's author must act, not the caller
            title = f"{attempt.handler.workflow} has failed for the key {attempt.key!r}, in run {attempt.run_id}"
            _log.warning(f"{title}\n{stack or failure.reason}")
        attempt.times.note_failure()
        fields: dict[str, Any] = {"should_not_retry": failure.is_final}
        if failure.retry_after is not None:
            fields["retry_after_ms"] = max(0, round(failure.retry_after.total_seconds() * 1000))
        attempt.assignment.finish(FAILED, mark_error(failure.reason, failure.code, stack), **fields)


def _is_free_run(action: Message, run_input: Any, space: str) -> bool:
    """Stored data can have queued runs of the free workflow that a client has triggered. These lack this form."""
    return (
        action.priority == _FREE_RUN_PRIORITY
        and isinstance(run_input, dict)
        and run_input.get("space") == space
        and all(isinstance(run_input.get(name), str) for name in ("key", "fence", "reason"))
    )
