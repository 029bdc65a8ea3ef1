"""Carries calls to a real cluster."""

import asyncio
import concurrent.futures
import contextlib
import json
import math
import time
import uuid
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Hashable, Iterator
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Any, TypeVar

from limpet._adapter import _sdk
from limpet._base import _tracing
from limpet._base._settings import Settings
from limpet._call import CallEntry, Feed, Request, TicketRequest, UrlRequest
from limpet._child_keys import hash_call
from limpet._cluster._executor import Attempt
from limpet._declare import Class
from limpet._errors import (
    BAD_ARGUMENT,
    CallError,
    CircleError,
    ClusterError,
    RunIsGone,
    describe_large_argument,
    guess_error,
    read_marked_error,
)
from limpet._instances._child_calls import (
    NewChild,
    claim_child,
    note_cancel,
    note_start,
    prepare_call,
    receive_outcome,
    receive_started,
)
from limpet._task import Chunk, InstanceInfo, current_scope
from limpet._wire import thread
from limpet._wire.addresses import Addresses
from limpet._wire.call_stream import Kind
from limpet._wire.connection import Code, RpcError
from limpet._wire.level import describe_old_node
from limpet._wire.messages import Message, rpc
from limpet._wire.nodes import Nodes
from limpet._wire.results import PATIENCE_SECONDS, Results, TextReader, cannot_wait
from limpet._wire.watcher import Watcher

T = TypeVar("T")

# A web request should fail soon if the cluster is down. A task can wait, but nodes forget request IDs after 2 minutes.
_START_SECONDS = 15
_CHILD_START_SECONDS = 90
_SMALL_TRIGGER_BYTES = 4 << 20
# The streams of text and of watchers on one connection. Proxies allow about 100 streams, and calls need some too.
_READERS = 80

# Awaits the end of a run on behalf of the current method, if there is one.
Watch = Callable[[str, Awaitable[Any]], Awaitable[Any]]


@dataclass(frozen=True)
class Parent:
    """The task whose child a call is."""

    run_id: str
    task_run_id: str
    child_index: int
    child_key: str


@dataclass(frozen=True)
class _Trigger:
    line: Hashable  # the class and the key; a shared call has a line of its own
    request: bytes
    idempotency_key: str | None
    deadline: float


class ClusterTransport:
    """Its methods run in the caller's loop and context, and leave the network to `_Client`."""

    def __init__(self, settings: Settings, sdk_client: Callable[[], Any]) -> None:
        self._settings = settings
        self._sdk_client = sdk_client
        self._clients: dict[asyncio.AbstractEventLoop, _Client] = {}  # a forked process has a new loop

    def loop(self) -> asyncio.AbstractEventLoop:
        return thread.wire_loop()

    async def call(self, request: Request) -> dict[str, Any]:
        if sdk := _adapter_in_durable_task():
            return dict(await sdk.call_as_step(self._sdk_client(), request))
        trigger, child = await self._prepare(request)
        return await receive_outcome(
            child.call if child else None, thread.on_wire(self._client().call(trigger, _current_watch()))
        )

    async def start(self, request: Request) -> str:
        if sdk := _adapter_in_durable_task():
            return str(await sdk.start_as_step(self._sdk_client(), request))
        trigger, child = await self._prepare(request)
        run_id, _ = await thread.on_wire(self._client().start(trigger, awaits=False))
        note_start(child, run_id)
        return run_id

    async def check_run(self, run_id: str, request: Request) -> None:
        run = await thread.on_wire(self._client().ask("GetCall", run_id=run_id))
        if (run.workflow, run.key) != (self._workflow_of(request), request.input["key"]):
            raise ClusterError(f"the run {run_id} is not a call of {request.method.title} for this key")

    async def output(self, run_id: str) -> dict[str, Any]:
        return await receive_started(run_id, thread.on_wire(self._client().output(run_id, b"", _current_watch())))

    async def instance(self, run_id: str) -> InstanceInfo | None:
        return await thread.on_wire(self._client().instance(run_id, _current_watch()))

    async def cancel(self, run_id: str) -> None:
        await note_cancel(run_id)
        await thread.on_wire(self._client().ask("CancelTasks", external_ids=[run_id]))

    async def chunks(self, run_id: str, latest_attempt: bool) -> AsyncGenerator[Chunk, None]:
        received: asyncio.Queue[Chunk | None] = asyncio.Queue()
        post = thread.Mailbox(asyncio.get_running_loop()).post
        reader = TextReader(run_id, lambda chunk: post(received.put_nowait, chunk), latest_attempt)
        reading = thread.submit(self._client().read_text(run_id, reader, _current_watch()))
        reading.add_done_callback(lambda _: post(received.put_nowait, None))
        try:
            while chunk := await received.get():
                yield chunk
            reading.result()
        finally:
            reading.cancel()

    async def list_calls(self, cls: Class, key: str) -> list[CallEntry]:
        calls: list[CallEntry] = []
        space, after = self._settings.qualify(cls.name), ""
        while True:
            page = await thread.on_wire(self._client().ask("ListCalls", space=space, key=key, after=after))
            for one in page.calls:
                created = datetime.fromtimestamp(one.created_unix_ms / 1000, UTC)
                calls.append(CallEntry(one.run_id, one.method, one.is_running, one.user, one.input, created))
            if not (after := page.next):
                return calls

    async def read_state(self, cls: Class, key: str) -> dict[str, bytes] | None:
        answer = await thread.on_wire(self._client().ask("GetState", space=self._settings.qualify(cls.name), key=key))
        return {one.name: one.value.encode() for one in answer.stored.fields} if answer.HasField("stored") else None

    async def read_list(self, cls: Class, key: str, name: str, start: int, limit: int) -> tuple[list[bytes], int, str]:
        space = self._settings.qualify(cls.name)
        asking = self._client().ask("ReadList", space=space, key=key, list=name, start=start, limit=limit)
        page = await thread.on_wire(asking)
        return [item.encode() for item in page.items], page.length, page.generation

    async def delete_key(self, cls: Class, key: str) -> bool:
        headers = [("limpet-request-id", str(uuid.uuid4()))]  # a repeated request must not delete newer data
        space = self._settings.qualify(cls.name)
        answer = await thread.on_wire(self._client().ask("DeleteStoredKeys", headers=headers, space=space, keys=[key]))
        return bool(answer.deleted)

    async def list_keys(self, cls: Class, prefix: str, after: str, limit: int) -> list[str]:
        keys: list[str] = []
        while True:  # a node can end a page early
            fields = {"space": self._settings.qualify(cls.name), "prefix": prefix, "after": after}
            page = await thread.on_wire(self._client().ask("ListStates", limit=limit - len(keys), **fields))
            keys += [one.key for one in page.keys]
            if not (after := page.next) or len(keys) == limit:
                return keys

    def watch(self, cls: Class, key: str, after: str, with_calls: bool) -> Feed:
        return _Feed(self._client(), Watcher(self._settings.qualify(cls.name), key, after, with_calls))

    async def create_ticket(self, cls: Class, request: TicketRequest) -> str:
        asking = self._client().ask("CreateTicket", space=self._settings.qualify(cls.name), **request._asdict())
        return str((await thread.on_wire(asking)).ticket)

    async def create_url(self, cls: Class, request: UrlRequest) -> str:
        asking = self._client().ask("CreateUrl", space=self._settings.qualify(cls.name), **request._asdict())
        return str((await thread.on_wire(asking)).url)

    def _client(self) -> "_Client":
        loop = thread.wire_loop()
        if loop not in self._clients:
            self._clients.setdefault(loop, _Client(self._settings))
        return self._clients[loop]

    def _workflow_of(self, request: Request) -> str:
        return self._settings.qualify(request.cls.workflow_name(request.method))

    async def _prepare(self, request: Request) -> tuple[_Trigger, NewChild | None]:
        child = claim_child(self._workflow_of(request), request) if _is_in_worker() else None
        trigger = self._trigger(request, child)  # first, so that the call stays a child if its method ends meanwhile
        if child and (preparing := prepare_call(child)):
            await preparing  # a yielding step can take longer than the deadline
            return replace(trigger, deadline=time.monotonic() + _CHILD_START_SECONDS), child
        return trigger, child

    def _trigger(self, request: Request, child: NewChild | None) -> _Trigger:
        # The ID is in the metadata and not in a header, because an agent gives each try a header of its own.
        metadata = {"limpet.request_id": str(uuid.uuid4()), **_tracing.current_metadata(), **request.metadata}
        message = rpc("TriggerWorkflow").request(
            name=self._workflow_of(request),
            input=json.dumps(request.input, ensure_ascii=False, separators=(",", ":")),
            additional_metadata=json.dumps(metadata),
        )
        if parent := _current_parent(request, child):
            message.parent_id, message.parent_task_run_external_id = parent.run_id, parent.task_run_id
            message.child_index, message.child_key = parent.child_index, parent.child_key
        deadline = time.monotonic() + (_CHILD_START_SECONDS if parent else _START_SECONDS)
        line = object() if request.method.options.shared else (request.cls.name, request.input["key"])
        return _Trigger(line, message.SerializeToString(), request.idempotency_key, deadline)


class _Feed:
    """Implements `Feed` for the caller's loop."""

    def __init__(self, client: "_Client", watcher: Watcher) -> None:
        self.updates = watcher.updates
        self._client = client
        self._watcher = watcher
        self._reading: concurrent.futures.Future[None] | None = None

    async def open(self) -> None:
        loop = thread.wire_loop()
        self._reading = thread.submit(self._client.read_updates(self._watcher))
        self._reading.add_done_callback(lambda _: loop.call_soon_threadsafe(self._watcher.end))
        await thread.on_wire(self._watcher.wait(for_update=False))
        if not self._watcher.has_started:
            self._raise_error()

    async def wait(self) -> None:
        await thread.on_wire(self._watcher.wait(for_update=True))
        if not self.updates:
            self._raise_error()

    def close(self) -> None:
        if self._reading:
            self._reading.cancel()

    def _raise_error(self) -> None:
        if self._reading and self._reading.done() and not self._reading.cancelled():
            try:
                self._reading.result()
            except ClusterError as error:
                raise ClusterError(f"can't watch {self._watcher.title}: {error}") from None


def _adapter_in_durable_task() -> Any:
    sdk = _sdk.adapter_if_used()
    return sdk if sdk and sdk.is_in_durable_task() else None


def _is_in_worker() -> bool:
    return (scope := current_scope()) is not None and isinstance(scope.task, Attempt)


def _current_attempt() -> Attempt | None:
    """Returns the attempt whose method or hook is running. Work that has outlived them is an ordinary caller."""
    scope = current_scope()
    if scope is None or not scope.is_open or not isinstance(scope.task, Attempt):
        return None
    return None if scope.is_hook and scope.task.is_cancelled else scope.task


def _current_parent(request: Request, child: NewChild | None) -> Parent | None:
    """Without the child key, only the position of a call would count, and an attempt could get another call's run."""
    if scope := current_scope():
        if (attempt := _current_attempt()) is None:
            return None
        # Only some attempts run a hook, so its calls are always new.
        index, key = (child.position, child.key) if child else (scope.next_position(), f"hook-{uuid.uuid4()}")
        return Parent(attempt.run_id, attempt.task_run_id, index, key)
    sdk = _sdk.adapter_if_used()
    if found := sdk and sdk.current_task():
        run_id, task_run_id, index = found
        return Parent(run_id, task_run_id, index, f"{index}-{hash_call(request)}")
    return None


def _current_watch() -> Watch:
    attempt = _current_attempt()
    return attempt.watch if attempt else lambda _, work: work


class _Client:
    """The state of a caller in the thread of the connections."""

    def __init__(self, settings: Settings) -> None:
        self._addresses = Addresses(settings)
        self._nodes = Nodes(self._addresses)
        self._readers = {self._nodes: 0}  # the open streams of text and of watchers, by connection
        self._results = Results(self._nodes)
        # The newest unanswered trigger of each key. Concurrent triggers could overtake each other.
        self._lines: dict[Hashable, asyncio.Task[tuple[str, bytes]]] = {}
        self._accepted_at = 0.0

    async def call(self, trigger: _Trigger, watch: Watch) -> dict[str, Any]:
        run_id, result = await self.start(trigger, awaits=True)
        try:
            return await self.output(run_id, result, watch)
        except CircleError:
            await self.ask("CancelTasks", external_ids=[run_id])  # the call must not run after its caller has failed
            raise

    async def start(self, trigger: _Trigger, *, awaits: bool) -> tuple[str, bytes]:
        """Returns the ID of the run. If the caller awaits a short run, it also returns its encoded result."""
        is_wanted = True

        async def send(previous: asyncio.Task[Any] | None) -> tuple[str, bytes]:
            try:
                if previous:
                    await asyncio.wait([previous])
                # The answer to TRIGGER_AND_WAIT can come late, which would delay the next trigger of the key.
                waits = awaits and self._lines[trigger.line] is sending
                return await self._send(trigger, waits) if is_wanted else ("", b"")
            finally:
                if self._lines[trigger.line] is sending:
                    del self._lines[trigger.line]

        sending = self._lines[trigger.line] = thread.spawn(send(self._lines.get(trigger.line)))
        sending.add_done_callback(lambda _: sending.exception())  # the caller may be gone
        try:
            return await asyncio.shield(sending)
        finally:
            is_wanted = False

    async def output(self, run_id: str, result: bytes, watch: Watch) -> dict[str, Any]:
        if result:
            event = rpc("SubscribeToWorkflowRuns").response.FromString(result)
        else:
            event = await watch(run_id, self._results.wait(run_id))
        task = event.results[0]
        if task.HasField("error"):
            raise read_marked_error(run_id, task.error) or await self._describe_failure(run_id, task.error)
        return dict(json.loads(task.output or "{}"))

    async def instance(self, run_id: str, watch: Watch) -> InstanceInfo | None:
        await watch(run_id, self._results.wait(run_id))
        run = await self.ask("GetCall", run_id=run_id)
        if run.instance_id:
            return InstanceInfo(run.instance_id, run.is_new_instance)
        is_workers_error = run.code == BAD_ARGUMENT or (run.code and not run.code.startswith("limpet."))
        if run.status == "COMPLETED" or is_workers_error:
            raise ClusterError(f"the cluster doesn't know the instance of the run {run_id}")
        return None

    async def read_text(self, run_id: str, reader: TextReader, watch: Watch) -> None:
        try:
            with self._reserve_stream() as nodes:
                await watch(run_id, nodes.retry(reader.read_from, patience=PATIENCE_SECONDS))
        except ClusterError as error:
            raise cannot_wait(run_id, error) from None

    async def read_updates(self, watcher: Watcher) -> None:
        with self._reserve_stream() as nodes:
            await _plain_errors(watcher.read(nodes))

    async def ask(self, name: str, **fields: Any) -> Message:
        return await _plain_errors(self._nodes.call(name, patience=_START_SECONDS, **fields))

    @contextlib.contextmanager
    def _reserve_stream(self) -> Iterator[Nodes]:
        nodes = next((one for one, count in self._readers.items() if count < _READERS), None) or Nodes(self._addresses)
        self._readers[nodes] = self._readers.get(nodes, 0) + 1
        try:
            yield nodes
        finally:
            self._readers[nodes] -= 1

    async def _send(self, trigger: _Trigger, waits: bool) -> tuple[str, bytes]:
        self._results.keep_open()
        answer = await _plain_errors(self._send_until_accepted(trigger, waits))
        self._accepted_at = time.monotonic()
        return answer

    async def _send_until_accepted(self, trigger: _Trigger, waits: bool) -> tuple[str, bytes]:
        began, pause = time.monotonic(), 0.1
        while True:
            # In a long line, the time counts from the latest trigger that the cluster has accepted.
            deadline = max(trigger.deadline, min(self._accepted_at, began) + _START_SECONDS)
            if (patience := deadline - time.monotonic()) <= 0:
                raise ClusterError(f"the cluster has accepted no call for {_START_SECONDS} s; this one was not sent")
            try:
                if trigger.idempotency_key:
                    fields: dict[str, Any] = {"trigger": trigger.request, "idempotency_key": trigger.idempotency_key}
                    return (await self._nodes.call("StartCall", patience=patience, **fields)).run_id, b""
                kind = Kind.TRIGGER_AND_WAIT if waits else Kind.TRIGGER
                run, result = await self._nodes.call_quickly(
                    "TriggerWorkflow", kind, trigger.request, patience=patience
                )
                return run.workflow_run_id, result
            except RpcError as error:
                if error.code == Code.RESOURCE_EXHAUSTED and self._nodes.max_message == math.inf:
                    await self._nodes.describe()
                if error.code == Code.RESOURCE_EXHAUSTED and (size := len(trigger.request)) > self._nodes.max_message:
                    raise RpcError(error.code, describe_large_argument(size, self._nodes.max_message)) from None
                is_overload = error.code == Code.RESOURCE_EXHAUSTED and len(trigger.request) < _SMALL_TRIGGER_BYTES
                if error.code == Code.UNAVAILABLE:
                    raise RpcError(error.code, f"{error.detail}; the call may have started") from None
                if not is_overload or time.monotonic() + pause > deadline:
                    raise
            await asyncio.sleep(pause)
            pause = min(2 * pause, 2)

    async def _describe_failure(self, run_id: str, text: str) -> Exception:
        try:
            run = await self._nodes.call("GetCall", patience=_START_SECONDS, run_id=run_id)
        except RpcError as error:
            if error.code != Code.NOT_FOUND:
                return guess_error(run_id, text)
            gone = RunIsGone(str(error))
            gone.run_id = run_id
            return gone
        if not run.code:  # it has been retried, or its result is too large for the stream
            return guess_error(run_id, text)
        return CallError(run_id, run.status, run.error, run.code)


async def _plain_errors(work: Coroutine[Any, Any, T]) -> T:
    try:
        return await work
    except RpcError as error:
        if error.code == Code.UNIMPLEMENTED:
            raise ClusterError(describe_old_node(error.detail)) from None
        raise ClusterError(str(error)) from None
