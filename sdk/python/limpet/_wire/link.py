"""The link between a worker and its cluster: registration, assignments, heartbeats, reports and the drain."""

import asyncio
import base64
import contextlib
import math
import platform
import threading
import time
import uuid
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from limpet._base import _log
from limpet._base._settings import Settings
from limpet._errors import ClusterError, describe_too_large, mark_error
from limpet._state._lists import NO_LISTS, Lists, ListVersion
from limpet._wire.addresses import Addresses
from limpet._wire.call_stream import Kind
from limpet._wire.companion import Companion, Duties
from limpet._wire.connection import Code, Connection, RpcError
from limpet._wire.level import wait_for_level
from limpet._wire.listener import listen
from limpet._wire.messages import Message, rpc
from limpet._wire.nodes import Nodes
from limpet._wire.text_rounds import TextRounds
from limpet._wire.thread import Mailbox, spawn, wire_loop
from limpet._wire.waits import Waits

START, CANCEL = 0, 1  # types of actions
STARTED, COMPLETED, FAILED = 1, 2, 3  # types of reports

_PYTHON = 2
# Nodes take a version that begins with 0 or 1 for the published SDK 1, and "limpet" for the Go SDK.
_SDK_VERSION = "limpet-library"
_REGISTER_SECONDS = 28  # a node delays a registration until the worker's identity is free
_REFUSALS = (
    Code.FAILED_PRECONDITION,
    Code.UNAUTHENTICATED,
    Code.PERMISSION_DENIED,
    Code.INVALID_ARGUMENT,
    Code.UNIMPLEMENTED,
)
_DRAIN_POLL_SECONDS = 0.1
_LEAVE_SECONDS = 5
_RENEW_SECONDS = 15
_REMEMBERED_ASSIGNMENTS = 10_000
_KEYS_PER_REQUEST = 1000
_MAX_UNSENT_LOGS = 1000
_LOG_WAIT_SECONDS = 2
# A larger completion follows a report of the start, because it may arrive after the delivery timeout.
_SLOW_REPORT_BYTES = 64 << 10
# Every node reads a message of this size, whatever its limit is.
_ALWAYS_ACCEPTED_BYTES = 64 << 10


@dataclass(frozen=True)
class Offer:
    """The name, actions, slots, labels and encoded WorkerClasses with which a worker registers."""

    name: str
    actions: Sequence[str]
    slots: Mapping[str, int]
    labels: Mapping[str, str | int]
    classes: bytes


class Registration(NamedTuple):
    """The gRPC method and the encoded request that register a workflow."""

    method: str
    request: bytes


class Link:
    """Other threads use `post`, or await the coroutines through `on_wire`."""

    def __init__(self, settings: Settings, duties: Duties | None = None) -> None:
        self.nodes = Nodes(Addresses(settings))
        self.worker_id = ""
        self.incarnation = str(uuid.uuid4())
        self.companion = Companion(settings, self.incarnation, duties)
        self.is_listening = False
        self.drain_answered_at = 0.0  # by time.monotonic
        self.loop = wire_loop()
        self.post = Mailbox(self.loop).post
        self.waits = Waits(lambda waits: self.call("ReportWaits", 0, waits=waits))
        self.texts = TextRounds(lambda texts: self.nodes.call("PutTexts", patience=math.inf, texts=texts))
        self._settings = settings
        self._definitions: Sequence[Registration] = ()
        self._seen: tuple[set[object], set[object]] = set(), set()  # the newer and the older assignments
        self._unsent: set[asyncio.Future[None]] = set()  # reports and log lines
        self._latest_logs: dict[str, asyncio.Task[None]] = {}  # the last unsent line of each task run
        self._unsent_logs = 0

    async def call(self, name: str, patience: float, **fields: Any) -> Message:
        """Calls a method that concerns this worker."""
        fields["worker_id"] = self.worker_id
        return await self.nodes.call(name, patience=patience, incarnation=self.incarnation, **fields)

    async def put_workflows(self, definitions: Sequence[Registration]) -> None:
        """Waits for the cluster's level first. It runs again after a restore, which can lower the level."""
        self._definitions = definitions
        await wait_for_level(self.nodes)

        async def put(definition: Registration) -> None:
            await self.nodes.retry(
                lambda connection: self.nodes.call_separately(connection, definition.method, definition.request),
                patience=math.inf,
                try_seconds=_REGISTER_SECONDS,
            )

        await asyncio.gather(*map(put, definitions))

    async def serve(self, offer: Offer, on_open: Callable[[], object], on_action: Callable[[Message], object]) -> None:
        """Registers the worker, and receives its assignments. It returns only by raising the cluster's refusal.

        `on_action` gets one action at a time. It can run in any thread, and must not block.
        """
        receiving = threading.Lock()  # the thread of an earlier stream may still be running

        def opened() -> None:
            self.is_listening = True
            on_open()

        def received(action: Message) -> None:
            with receiving:
                if action.action_type == CANCEL or self._is_new(action):
                    on_action(action)

        async def listen_at(connection: Connection) -> None:
            try:
                await listen(connection, self._settings, (self.worker_id, self.incarnation), opened, received)
            finally:
                self.is_listening = False

        while True:
            await self._register(offer)
            await self.nodes.describe()
            try:
                await self.nodes.retry(listen_at, patience=math.inf)
            except RpcError as error:
                if error.code in _REFUSALS:
                    raise
                _log.warning(f"the stream of tasks has ended, so the worker registers again: {error}")
                await asyncio.sleep(1)
                if error.code == Code.NOT_FOUND:  # after a restore, the cluster can lack the worker's methods too
                    await self.put_workflows(self._definitions)

    def send_later(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Starts work that the worker waits for before it leaves."""
        self._unsent.add(task := spawn(work))
        task.add_done_callback(self._unsent.discard)
        return task

    def send_report(
        self,
        action: Message,
        kind: int,
        payload: str = "",
        times: str = "",
        commit: dict[str, Any] | None = None,
        future: asyncio.Future[None] | None = None,
    ) -> asyncio.Future[None]:
        """Reports a start or a completion.

        Returns `future`, or a new future, which ends when a node has accepted or refused the report.
        Only a report whose first try fails gets a task, which repeats it and handles a refusal.
        """
        if commit is None:
            call_kind, request = Kind.REPORT, self._encode_report(action, kind, payload)
        else:
            call_kind, request = Kind.COMMIT, _encode_commit(action, payload, commit)
        if len(request) > _SLOW_REPORT_BYTES:
            self.send_report(action, STARTED)
        self._unsent.add(sent := future or asyncio.get_running_loop().create_future())

        def finish(_: object = None) -> None:
            self._unsent.discard(sent)
            if not sent.done():
                sent.set_result(None)

        def end_try(answer: Message | None) -> None:
            if answer is not None or sent.cancelled():
                finish()
            elif commit is None:
                self.send_later(self.report(action, kind, payload, times)).add_done_callback(finish)
            else:
                self.send_later(self._commit(action, payload, commit, times)).add_done_callback(finish)

        self.nodes.try_quickly(call_kind, request, times, end_try)
        return sent

    async def report(self, action: Message, kind: int, payload: str = "", times: str = "", **fields: Any) -> None:
        """Repeats a report until a node accepts or refuses it. `times` is the header limpet-call-times."""
        if kind == FAILED and (line := self._latest_logs.get(action.task_run_external_id)):
            await asyncio.wait([line], timeout=_LOG_WAIT_SECONDS)  # nodes refuse lines while a task waits for a retry
        request = self._encode_report(action, kind, payload, **fields)
        try:
            await self.nodes.call_quickly("SendStepActionEvent", Kind.REPORT, request, patience=math.inf, times=times)
        except ClusterError as error:
            if len(request) <= _ALWAYS_ACCEPTED_BYTES:
                _log.warning(f"the cluster has refused a report about the run {action.workflow_run_id}: {error}")
            elif kind == COMPLETED:  # without a report, the attempt would last until its timeout
                reason = mark_error(describe_too_large(len(request), str(error)))
                await self.report(action, FAILED, reason, times, should_not_retry=True)
            else:
                await self.report(action, kind, payload[: _ALWAYS_ACCEPTED_BYTES // 8] + " (cut off)", times, **fields)

    async def load_state(self, task_run_id: str) -> tuple[str, str, dict[str, bytes], Lists]:
        """Returns the version, the cursor, the fields and the lists of a task run's key."""
        answer = await self.call("LoadState", math.inf, task_run_id=task_run_id)  # the call's timeout ends the wait
        return read_state(answer)

    def log(self, task_run_id: str, attempt: int, level: str, line: str) -> None:
        """Stores a log line with a task run. It can be called from any thread, and doesn't wait."""
        line = line[: _ALWAYS_ACCEPTED_BYTES // 4].encode(errors="replace").decode()
        fields = {"task_run_external_id": task_run_id, "task_retry_count": attempt, "level": level, "message": line}
        seconds, nanos = divmod(time.time_ns(), 10**9)
        self.post(self._queue_log, {**fields, "created_at": {"seconds": seconds, "nanos": nanos}})

    async def drain(self, seconds: float, may_give_up: Callable[[], bool]) -> None:
        """Lets the cluster free all keys. It raises `ClusterError` if no node answers.

        While no node answers, it calls `may_give_up` to learn whether there is anything left to wait for.
        """
        deadline = time.monotonic() + seconds
        while True:
            is_last = time.monotonic() >= deadline
            try:
                left_ms = max(1000, round((deadline - time.monotonic()) * 1000))
                answer = await self.call("DrainWorker", 1, deadline_ms=left_ms, reason="the worker is stopping")
                self.drain_answered_at = time.monotonic()
                if answer.drain.drained or is_last:
                    return
            except RpcError as error:
                if error.code != Code.UNAVAILABLE or time.monotonic() >= deadline or may_give_up():
                    raise
            await asyncio.sleep(_DRAIN_POLL_SECONDS)

    async def renew_fence(self, task_run_id: str, fence: int) -> int:
        """Returns a higher fence for the key of a task run."""
        try:
            return int((await self.call("RenewFence", _RENEW_SECONDS, task_run_id=task_run_id, fence=fence)).fence)
        except RpcError as error:
            raise ClusterError(f"can't get a fence for a new instance: {error}") from None

    async def claim_resource(self, space: str, key: str, fence: int, amount: int) -> bool:
        """Returns False if the worker no longer holds the key with this fence. The call's timeout ends the wait."""
        fenced_key = {"space": space, "key": key, "fence": fence}
        return not (await self.call("ClaimResource", math.inf, key=fenced_key, amount=amount)).is_stale

    async def find_stale(self, space: str, fences: dict[str, int]) -> list[str]:
        """Returns the keys that are no longer bound to this worker with the given fence."""
        keys = [{"space": space, "key": key, "fence": fence} for key, fence in fences.items()]
        stale: list[str] = []
        for first in range(0, len(keys), _KEYS_PER_REQUEST):
            answer = await self.call("FindStaleKeys", 3, keys=keys[first : first + _KEYS_PER_REQUEST])
            stale += [item.key for item in answer.keys]
        return stale

    async def find_stale_attempts(self, actions: Sequence[Message]) -> list[str]:
        """Returns the task runs of those assignments whose attempts the cluster has taken from this worker."""
        attempts = [{"task_run_id": one.task_run_external_id, "attempt": one.retry_count} for one in actions]
        stale: list[str] = []
        for first in range(0, len(attempts), _KEYS_PER_REQUEST):
            answer = await self.call("FindStaleAttempts", 0, attempts=attempts[first : first + _KEYS_PER_REQUEST])
            stale += [item.task_run_id for item in answer.attempts]
        return stale

    async def leave(self, *, is_reachable: bool) -> None:
        """Sends the last reports, removes the worker from the cluster, and closes the connection."""
        if is_reachable and self.worker_id:
            if self._unsent:
                await asyncio.wait(self._unsent, timeout=_LEAVE_SECONDS)
            with contextlib.suppress(ClusterError, TimeoutError):  # then the lease expires
                async with asyncio.timeout(_LEAVE_SECONDS):
                    await self.call("Unsubscribe", _LEAVE_SECONDS)
        for task in self._unsent:
            task.cancel()

    def _encode_report(self, action: Message, kind: int, payload: str, **fields: Any) -> bytes:
        event = rpc("SendStepActionEvent").request(
            worker_id=self.worker_id,
            job_run_id=action.job_run_id,
            task_run_external_id=action.task_run_external_id,
            retry_count=action.retry_count,
            event_type=kind,
            event_payload=payload,
            **fields,
        )
        encoded: bytes = event.SerializeToString()
        return encoded

    async def _commit(self, action: Message, output: str, commit: dict[str, Any], times: str) -> None:
        """Like `report`, for the completion of a call of a stored class."""
        request = _encode_commit(action, output, commit)
        try:
            await self.nodes.call_quickly("CommitCall", Kind.COMMIT, request, patience=math.inf, times=times)
        except ClusterError as error:  # without a report, the attempt would last until its timeout
            await self.report(action, FAILED, mark_error(f"the cluster has refused the commit: {error}"), times)

    async def _register(self, offer: Offer) -> None:
        headers = [("limpet-classes-bin", base64.b64encode(offer.classes).decode())] if offer.classes else []
        if name := await self.companion.name():
            headers.append(("limpet-companion", name))
        answer = await self.nodes.call(
            "Register",
            patience=math.inf,
            try_seconds=_REGISTER_SECONDS,
            incarnation=self.incarnation,
            headers=headers,
            worker_name=offer.name,
            actions=offer.actions,
            slot_config=offer.slots,
            labels=dict(_encode_labels(offer.labels)),
            runtime_info={
                "sdk_version": _SDK_VERSION,
                "language": _PYTHON,
                "language_version": platform.python_version(),
                "os": platform.system().lower(),
            },
        )
        self.worker_id = answer.worker_id
        self.companion.set_worker(self.worker_id, self.nodes.address)

    def _is_new(self, action: Message) -> bool:
        """A node repeats an assignment until its start is reported. After a restore, a new one has another job ID."""
        proof = action.job_run_id or action.job_id
        key = action.task_run_external_id, action.retry_count, action.durable_task_invocation_count, proof
        if key in self._seen[0] or key in self._seen[1]:
            return False
        if len(self._seen[0]) >= _REMEMBERED_ASSIGNMENTS:
            self._seen = set(), self._seen[0]
        self._seen[0].add(key)
        return True

    def _queue_log(self, fields: dict[str, Any]) -> None:
        if self._unsent_logs >= _MAX_UNSENT_LOGS:
            _log.warn_once("the program logs faster than the cluster stores the lines; runs will lack some of them")
            return
        self._unsent_logs += 1
        task_run_id = fields["task_run_external_id"]
        self._latest_logs[task_run_id] = self.send_later(self._send_log(fields, self._latest_logs.get(task_run_id)))

    async def _send_log(self, fields: dict[str, Any], previous: asyncio.Task[None] | None) -> None:
        try:
            if previous:
                await asyncio.wait([previous])
            await self.nodes.call("PutLog", patience=_LEAVE_SECONDS, incarnation=self.incarnation, **fields)
        except RpcError as error:
            _log.warn_once(f"can't store log lines in the cluster: {error.code.name}")
        finally:
            self._unsent_logs -= 1
            if self._latest_logs.get(fields["task_run_external_id"]) is asyncio.current_task():
                del self._latest_logs[fields["task_run_external_id"]]


def _encode_commit(action: Message, output: str, commit: dict[str, Any]) -> bytes:
    request = rpc("CommitCall").request(
        task_run_id=action.task_run_external_id,
        attempt=action.retry_count,
        proof=action.job_run_id,
        output=output,
        commit=commit,
    )
    encoded: bytes = request.SerializeToString()
    return encoded


def _encode_labels(labels: Mapping[str, str | int]) -> Iterator[tuple[str, Message]]:
    """Before version 6, protobuf doesn't accept a dict as the value in a map."""
    label = type(rpc("Register").request().labels[""])
    for name, value in labels.items():
        yield name, label(str_value=value) if isinstance(value, str) else label(int_value=value)


def read_state(answer: Message) -> tuple[str, str, dict[str, bytes], Lists]:
    """Returns the version, the cursor, the fields and the lists in a LoadStateResponse."""
    lists = {one.name: ListVersion(one.generation, one.length) for one in answer.lists} or NO_LISTS
    return answer.version, answer.cursor, {field.name: field.value.encode() for field in answer.fields}, lists
