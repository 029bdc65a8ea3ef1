"""A cluster with one worker, in the memory of the test."""

import asyncio
import base64
import contextlib
import itertools
import json
import time
import uuid
from collections import defaultdict
from collections.abc import AsyncGenerator, Awaitable, Callable, Container, Iterable, Iterator, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, Self, TypeVar, cast

from limpet._app import App
from limpet._base import _amounts, _log, _options
from limpet._base._stack import stack_of
from limpet._base._times import CallTimes
from limpet._base._values import decode_streamed, dump_compactly
from limpet._call import Call, CallEntry, Feed, Request, TicketRequest, UrlRequest, declaration_of
from limpet._child_keys import step_id_in
from limpet._declare import Class, Method, MethodOptions, PortOptions
from limpet._errors import (
    CRASH,
    STEP_REFUSED,
    TIMEOUT,
    WORKER_LOST,
    CallError,
    ClusterError,
    NonRetryableError,
    Refusal,
    StateError,
    describe_dropped_text,
    describe_large_argument,
    describe_too_large,
)
from limpet._instances import _failure, _shared_calls
from limpet._instances._child_calls import (
    NewChild,
    claim_child,
    note_cancel,
    note_start,
    prepare_call,
    receive_outcome,
    receive_started,
)
from limpet._instances._instances import Instances
from limpet._instances._steps import MAX_STEPS
from limpet._state._key_state import Commit
from limpet._state._lists import Lists, ListVersion
from limpet._state._state_type import Fields
from limpet._stored import Done
from limpet._task import (
    ChildKey,
    Chunk,
    EarlierCalls,
    InstanceInfo,
    LockedFolder,
    OpenPorts,
    Scope,
    StepRecord,
    StepStatus,
    Update,
    current_scope,
    is_inside_key,
)
from limpet.testing._fake_events import FakeEvents, FakeFeed
from limpet.testing._fake_folders import FakeDisk
from limpet.testing._fake_pauses import FakePauses
from limpet.testing._fake_ports import FakePorts
from limpet.testing._fake_steps import FakeSteps, PlannedKill
from limpet.testing._fake_store import FakeStore, FakeTimer, Key, Row
from limpet.testing._reloads import is_reload_due

if TYPE_CHECKING:
    from hatchet_sdk import Context

T = TypeVar("T")

# `advance` gives up after this many rounds of timers at one moment.
_MAX_ROUNDS = 10_000
_MAX_MESSAGE_BYTES = 4 << 20  # the default of a node's max-message
_MAX_TEXT_BYTES = 8 << 20  # of one attempt, with one further byte for each chunk
_MAX_TIMER_CALLS = 10_000
_MAX_RETRY_PAUSE = timedelta(days=1)
_FREE_RUN = MethodOptions(retries=3, timeout=timedelta(days=365))  # a cluster tries without end


def _grow_fences() -> Iterator[int]:
    """Like a cluster's fences, these follow the time in microseconds, so a store can outlive a test."""
    fence = 0
    while True:
        fence = max(fence + 1, time.time_ns() // 1000)
        yield fence


_fences = _grow_fences()
_user: ContextVar[str | None] = ContextVar("limpet_fake_user", default=None)


@dataclass
class _Run:
    id: str = field(default_factory=lambda: str(uuid.uuid4()))
    chunks: list[Chunk] = field(default_factory=list)
    dead_chunks: int = 0  # the number of chunks that belong to attempts which are over
    is_running: bool = False
    created: datetime = datetime.min
    changed: asyncio.Event = field(default_factory=asyncio.Event)
    has_destroyed: bool = False
    instance: InstanceInfo | None = None
    user: str | None = None
    method: str = ""  # in lower case; empty for a free run
    shown: list[Update] = field(default_factory=list)  # the updates of the latest attempt, while the call runs
    earlier_call_id: str = ""  # of the timer, or of the failed call that this run continues
    is_timer: bool = False
    timer_began: datetime | None = None
    moves_clock: bool = True  # in its pauses; see `_fake_pauses`
    children: dict[tuple[str, str], ChildKey] = field(default_factory=dict)  # by workflow and child key
    steps: FakeSteps = field(default_factory=FakeSteps)

    @property
    def call_id(self) -> str:
        return self.earlier_call_id or self.id

    def add(self, chunk: Chunk) -> None:
        self.chunks.append(chunk)
        self.changed.set()

    def show(self, events: FakeEvents, kind: Literal["call", "chunk", "end"], **fields: Any) -> None:
        """Sends an update to the key's watchers. They see only calls that have started."""
        if self.method and (kind == "call" or self.shown):
            events.show_call(update := Update(kind, run_id=self.id, method=self.method, **fields))
            if kind != "chunk":
                self.shown.clear()
            if kind != "end":
                self.shown.append(update)

    def restart(self) -> None:
        if self.chunks and not self.chunks[-1].restart:
            self.add(Chunk("", restart=True))
        self.dead_chunks = len(self.chunks)


@dataclass
class _Attempt:
    """Implements `Task`."""

    run: _Run
    key: str
    fence: int
    run_id: str
    given_context: Any
    bound: dict[str, int]  # the fences of the class's keys
    peers: Iterable["_Attempt"]  # the unfinished attempts of all keys
    read_row: Callable[[], Row]
    events: FakeEvents
    stored_version: str | None
    cursor: str
    store_step: Callable[[StepRecord], StepRecord | None]
    open_with_fence: Callable[[int], LockedFolder | None]
    keep_ports: Callable[[FakePorts], object]
    once_workflows: Container[str]
    note: str
    store_note: Callable[[str, str], None]  # accepts the ID of the call, and the note
    user: str | None = field(init=False)
    call_id: str = field(init=False)
    is_timer: bool = field(init=False)
    times: CallTimes = field(default_factory=CallTimes)
    commit: Commit | None = None
    method: Method | None = None
    has_ended: bool = False
    is_cancelled: bool = False
    is_taken_back: bool = False  # true if the call starts again without using a retry, although its worker lives
    is_abandoned: bool = False
    is_last_call: bool = False
    max_message: float = _MAX_MESSAGE_BYTES
    text_bytes: int = 0
    is_dropping_text: bool = False
    earlier_calls: EarlierCalls = field(default_factory=dict)
    earlier_children: Mapping[tuple[str, str], ChildKey] = field(default_factory=dict)
    advice: str = ""
    has_steps: bool = field(init=False)
    has_children: bool = field(init=False)
    future: asyncio.Future[Any] = field(init=False)

    def __post_init__(self) -> None:
        self.user = self.run.user
        self.call_id, self.is_timer = self.run.call_id, self.run.is_timer
        self.has_steps, self.has_children = bool(self.run.steps.load()), bool(self.run.children)

    def cancel(self, reason: str) -> None:
        pass  # the fake cancels each attempt when it takes the attempt back

    def fail(self, error: Exception) -> None:
        pass  # only a lost lock causes this, and the fake has no locks

    @property
    def context(self) -> Any:
        if self.given_context is None:
            raise RuntimeError("a FakeCluster has no context of the SDK: pass a mock as FakeCluster(app, context=...)")
        return self.given_context

    async def stream(self, text: str, is_json: bool) -> None:
        if self.is_cancelled or self.has_ended or self.is_dropping_text:
            return
        self.text_bytes += (size := len(text.encode())) + 1
        if size > self.max_message:
            self.warn(
                describe_dropped_text(self.run_id, f"a chunk has {size} bytes, but max-message is {self.max_message}")
            )
        if size > self.max_message or self.text_bytes > _MAX_TEXT_BYTES:
            self.drop_text()
        else:
            self._add_chunk(Chunk("", value=decode_streamed(text)) if is_json else Chunk(text))

    def drop_text(self) -> None:
        if not (self.is_cancelled or self.has_ended or self.is_dropping_text):
            self.is_dropping_text = True
            self._add_chunk(Chunk("", dropped=True))

    def _add_chunk(self, chunk: Chunk) -> None:
        self.run.add(chunk)
        self.run.show(self.events, "chunk", text=chunk.text, value=chunk.value, dropped=chunk.dropped)

    async def check_completion(self, output: dict[str, Any]) -> None:
        if (size := len(dump_compactly(output).encode())) > _MAX_MESSAGE_BYTES:
            raise NonRetryableError(describe_too_large(size, f"max-message is {_MAX_MESSAGE_BYTES}"))

    async def renew_fence(self, fence: int) -> int:
        if self.bound[self.key] == fence:
            self.bound[self.key] = next(_fences)
            for peer in self.peers:
                if peer.bound is self.bound and peer.key == self.key:
                    peer.run.instance = InstanceInfo(str(self.bound[self.key]), is_new=True)
        return self.bound[self.key]

    async def load_state(self) -> tuple[str, Fields, Lists]:
        row = self.read_row()
        self.stored_version, self.cursor = row.version, self.events.cursor
        lists = {name: ListVersion(generation, len(items)) for name, (generation, items) in row.lists.items()}
        return row.version, row.fields, lists

    def read_sent_state(self) -> None:
        return None

    async def load_items(self, name: str, generation: str, start: int, limit: int) -> list[bytes] | None:
        await asyncio.sleep(0)
        if self.is_cancelled or self.has_ended:
            return None
        stored = self.read_row().get_list(name)
        if stored.generation == generation and start + limit <= len(stored.items):
            return stored.items[start : start + limit]
        if self.method is None:
            raise ClusterError(f"can't read the list {name!r}: it no longer has the items that this instance knows")
        self.is_taken_back = self.is_cancelled = self.future.cancel()
        return None

    async def claim_resource(self, fence: int, amount: int) -> bool:
        return True

    async def open_folder(self, fence: int, on_lost: Callable[[], object]) -> LockedFolder | None:
        return self.open_with_fence(fence)

    async def open_ports(self, fence: int, ports: Mapping[str, PortOptions], folder: LockedFolder | None) -> OpenPorts:
        self.keep_ports(opened := FakePorts(ports))
        return opened

    def attach_commit(self, commit: Commit) -> Callable[[], Awaitable[object]]:
        self.commit = commit
        return lambda: asyncio.sleep(0)  # the next call of the key begins only after the commit

    async def load_steps(self, *, only_check: bool) -> list[StepRecord]:
        await asyncio.sleep(0)  # as with a real cluster, other tasks run meanwhile
        if self.run.steps.folder not in (None, self.read_row().folder) and not (only_check or self.is_cancelled):
            raise Refusal(
                "the key has got a new, empty folder since an earlier attempt has stored a step, so the files of "
                "that step are gone: make a new call, or remove the steps with `limpet step forget`",
                STEP_REFUSED,
            )
        return [] if only_check else self.run.steps.load()

    async def put_step(self, record: StepRecord) -> StepRecord | None:
        await asyncio.sleep(0)
        return None if self.is_cancelled or self.has_ended else self.store_step(record)

    async def put_late_step(self, record: StepRecord) -> None:
        await asyncio.sleep(0)
        if not self.is_abandoned:  # otherwise, the next attempt can have begun; until then, it waits for the key
            self.store_step(record)

    async def put_note(self, note: str) -> None:
        await asyncio.sleep(0)
        if not (self.is_cancelled or self.has_ended):
            self.store_note(self.call_id, note)
            self.note = note

    async def report_unused_steps(self, unused: Sequence[tuple[str, int]], /) -> None:
        pass

    async def load_child_keys(self) -> list[ChildKey]:
        return list(self.run.children.values())

    async def is_at_most_once(self, workflow: str) -> bool:
        await asyncio.sleep(0)
        return workflow in self.once_workflows

    def warn(self, message: str, *, is_for_call: bool = True) -> None:
        _log.warning(message)

    def enter(self, scope: Scope) -> None:
        pass


class FakeCluster:
    """Runs the calls of an app's classes in this process, with the code that a worker uses.

    Inside `async with FakeCluster(app)`, `Chat.key("k").say(...)` and `limpet.start` need no cluster. Arguments and
    results pass through JSON, and order, `retries`, `timeout` and `max_keys` apply. `idle` and `age` don't: call
    `release`. With `evict=False`, a new key waits for that. `on_stop` and `version` have no effect. At the end of the
    block, unfinished calls are cancelled, and all keys are saved.

    Stored classes have their state, lists, timers, events and `keep`, and `limpet.read_state`, `limpet.read_list` and
    `limpet.watch` work. Their clock stands still until `advance` moves it, or until a call pauses between two attempts:
    such a pause takes no real time. `limpet.create_ticket` returns a ticket that no node accepts; call methods with
    `as_user` instead.

    A `Folder` is a temporary directory. It outlives `release` and `kill_worker`, and is deleted with its key.

    A `Port` starts the real process, which ends with its instance. `limpet.create_url` loads the key, and returns the
    port's own address on loopback. So requests pass no node, and `address` has no effect. Instead of a request,
    `create_url` starts a process again that has ended, and waits until it listens, or raises `OSError` with its output.

    A `Resource` has no limit: its function runs before each `load`, and every key fits. `resources` is checked like the
    option of `App.worker`, and has no other effect.
    """

    def __init__(
        self, app: App, *, context: "Context | None" = None, resources: Mapping[str, float] | None = None
    ) -> None:
        _amounts.read_totals(resources)
        self._app = app
        self._context = context
        self._instances: dict[Class, Instances] = {}
        self._fences: dict[Class, dict[str, int]] = defaultdict(dict)  # bound keys, least recently used first
        self._turns: dict[Key, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._shared: dict[Key, dict[asyncio.Future[Any], _Attempt]] = defaultdict(dict)  # unfinished attempts
        self._leaving: set[Key] = set()
        self._making_room: set[Key] = set()  # new keys for which another key is being evicted
        self._used_instances: set[str] = set()  # the IDs of the instances on which a call has completed
        self._keys_changed = asyncio.Event()
        self._releases: set[asyncio.Task[None]] = set()  # that shared calls and deletions have asked for
        self._runs: dict[str, tuple[Request, _Run, asyncio.Task[Any]]] = {}
        self._attempts: dict[asyncio.Future[Any], _Attempt] = {}
        self._store = FakeStore(self._delete_folder)
        self._disk = FakeDisk()
        self._ports: dict[Key, FakePorts] = {}  # of each key's latest instance
        self._pauses = FakePauses(self._store, self._start_work_of_pause)
        self._timer_calls: dict[asyncio.Task[Any], Key] = {}
        self._planned_kill: PlannedKill | None = None
        self._once_workflows: set[str] = set()  # the called methods that run at most once
        self._is_closing = False

    async def __aenter__(self) -> Self:
        self._is_closing = False
        self._previous, self._app._fake = self._app._fake, _Transport(self)
        return self

    async def __aexit__(self, error_type: object, error: BaseException | None, traceback: object) -> None:
        self._is_closing = True
        try:
            for future, attempt in self._attempts.items():
                attempt.is_abandoned = True
                if attempt.has_ended:  # it may be waiting for its steps
                    future.cancel()
            tasks = [task for _, _, task in self._runs.values()]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await asyncio.gather(*self._releases)
            while error is None and (bound := [(cls, key) for cls, keys in self._fences.items() for key in keys]):
                await self.release(bound[0][0].type, bound[0][1])
        finally:
            for instances in list(self._instances.values()):
                await instances.close_all()
            for feed in (feed for events in self._store.events.values() for feed in events.feeds):
                feed.lose_cluster()
            self._app._fake = self._previous
        if error is None and self._planned_kill:
            raise RuntimeError(self._planned_kill.describe_miss())

    @contextlib.contextmanager
    def as_user(self, user: str) -> Iterator[None]:
        """Makes the calls in a `with` block as if they had a ticket, so that `limpet.current_user` returns `user`."""
        token = _user.set(_options.text("user", user))
        try:
            yield
        finally:
            _user.reset(token)

    def instance(self, cls: type[T], key: str | int) -> T:
        """Returns the instance of a key. It raises `KeyError` if the key has no instance in memory."""
        return cast(T, self._instances_of(declaration_of(cls).cls).loaded()[_options.key(key)])

    @property
    def now(self) -> datetime:
        """The time for timers and `keep`. It begins with the real time."""
        return self._store.now

    async def advance(self, duration: _options.Duration) -> None:
        """Moves the clock. At each time at which timers are due, it waits until their calls have ended.

        A timer whose call fails is tried again after a pause, as in a real cluster. `timers` shows its error. The
        pauses between the attempts of one such call can move the clock beyond `duration`.
        """
        store = self._store
        end, rounds = store.now + _options.delay("duration", duration), 0
        while True:
            self._start_due_timers(moves_clock=store.now <= end)
            if started := self._ending_timer_calls():
                if (rounds := rounds + 1) > _MAX_ROUNDS:
                    raise RuntimeError("timers that are due at once set each other without end; compare at= with now")
                while started := started & self._ending_timer_calls():
                    await self._pauses.wait_for_change(started)
                continue
            expiries = self._find_expiries()
            if expired := next((key for key, at in expiries.items() if at <= store.now), None):
                await self.delete(expired[0].type, expired[1])
            elif store.now >= end:
                return
            else:
                self._pauses.move_clock([end, *expiries.values()])
                rounds = 0

    def timers(self, cls: type[Any], key: str | int) -> dict[str, FakeTimer]:
        """Returns the timers of a key by name."""
        return self._store.timers_of(_stored_key(cls, key))

    async def set_state(self, cls: type[Any], key: str | int, fields: dict[str, Any]) -> None:
        """Replaces a key's state with JSON values, for example from older code, and removes its lists and timers."""
        await self._leave_replaced(cls, key, self._store.import_fields(_stored_key(cls, key), fields))

    async def delete(self, cls: type[Any], key: str | int) -> None:
        """Deletes the state, the lists, the timers and the folder of a key, like `limpet key delete`."""
        await self._leave_replaced(cls, key, self._store.replace(_stored_key(cls, key), Row()))

    async def release(self, cls: type[Any], key: str | int) -> None:
        """Lets a key leave after its unfinished calls: `save`, then `close`.

        Shared calls then get 5 seconds. After that, they are cancelled, and start again with a new instance. If `save`
        fails four times, it raises `CallError`, and the key stays in memory.
        """
        declared, key = declaration_of(cls).cls, _options.key(key)
        async with self._turn(declared, key):
            await self._free(declared, key)

    async def kill_worker(self) -> None:
        """Drops all instances without `save`. Running methods are cancelled, and start again with new instances.

        A running call with `at_most_once` fails instead.
        """
        await asyncio.gather(*self._kill(), return_exceptions=True)

    def kill_worker_after_step(
        self, name: str | None = None, count: int = 1, *, stored: bool = True
    ) -> Awaitable[None]:
        """Plans one `kill_worker` for the moment when a step's outcome is stored, before `limpet.step` returns.

        `count` is 2 for a call's second step with this name. An inner step is chosen by its own name and count.
        Without a name, it is the next step whose function ends.
        With `stored=False`, the worker dies after the function has run, and before its outcome is stored.
        If the step never occurs, the cluster raises `RuntimeError` when it closes.
        """
        self._planned_kill = PlannedKill(
            None if name is None else _options.text("name", name),
            _options.whole_number("count", count, 1, MAX_STEPS),
            _options.boolean("stored", stored),
        )
        return Done()

    async def repeat(self, call: Call[T]) -> T:
        """Kills the worker after a call and runs the call again, as if its result had not reached the cluster."""
        await call.result()
        await self.kill_worker()
        request, run, _ = self._runs[call.run_id]
        if request.cls.state_type:  # the result and the commit reach the cluster together, so the call stays completed
            return await call.result()
        if request.method.options.at_most_once:
            raise _worker_lost(run)
        run.restart()
        self._start(request, run)
        return await call.result()

    def cancel(self, call: Call[Any]) -> None:
        """Cancels the run of a call."""
        self._runs[call.run_id][2].cancel()

    def _kill(self) -> list[asyncio.Future[Any]]:
        """Returns the attempts that it has cancelled."""
        killed, self._instances = self._instances, {}
        for instances in killed.values():
            instances.interrupt_loads()
        self._fences.clear()
        for ports in self._ports.values():
            ports.kill()
        self._disk.close_all()
        self._keys_changed.set()
        for task, attempt in self._attempts.items():
            attempt.is_cancelled, attempt.is_abandoned = task.cancel(), True
        return list(self._attempts)

    def _open_folder(self, cls: Class, key: str, fence: int) -> LockedFolder | None:
        def store(path: Path) -> bool:
            if is_current := self._fences[cls].get(key) == fence:
                self._store.put_folder((cls, key), path)
            return is_current

        is_stale = self._fences[cls].get(key) != fence
        return None if is_stale else self._disk.open(self._store.get((cls, key)).folder, store)

    def _delete_folder(self, key: Key, path: Path) -> None:
        """Raises the key's fence, so that its running calls start again with a new instance and a new folder."""
        self._disk.delete(path)
        if key[1] in (bound := self._fences[key[0]]):
            bound[key[1]] = next(_fences)
        for task, attempt in self._attempts.items():
            if attempt.bound is bound and attempt.key == key[1] and attempt.method and not attempt.has_ended:
                attempt.is_taken_back, attempt.is_cancelled = True, task.cancel()

    def _store_step(self, key: Key, run: _Run, record: StepRecord) -> StepRecord | None:
        if record.status == StepStatus.CALL_RETRIED:
            self._release_failed_calls(run, [one for one in run.children.values() if one.run_id == record.name])
            return None
        if not record.is_error:
            run.steps.folder = run.steps.folder or self._store.get(key).folder
        kill = self._planned_kill
        if kill is None or not kill.matches(record):
            return run.steps.put(record)
        if kill.is_stored:
            run.steps.put(record)
        self._planned_kill = None
        self._kill()
        return None

    def _start(self, request: Request, run: _Run) -> asyncio.Task[Any]:
        task = asyncio.create_task(self._execute(request, run))
        task.add_done_callback(lambda _: run.changed.set())
        run.created = self.now
        self._runs[run.id] = request, run, task
        return task

    def _find_expiries(self) -> dict[Key, datetime]:
        return {key: at for key, at in self._store.expiries().items() if self._is_idle(key)}

    async def _start_work_of_pause(self) -> None:
        self._start_due_timers(moves_clock=False)
        for key, at in self._find_expiries().items():
            if at <= self._store.now and self._is_idle(key):
                self._store.replace(key, Row())
                await self._release_soon(*key)

    def _start_due_timers(self, *, moves_clock: bool = True) -> None:
        for (cls, key), timer in self._store.waiting_timers():
            if timer.due > self._store.now or self._is_closing:
                return
            method = next(one for one in cls.methods.values() if one.name.lower() == timer.method)
            request = Request(cls, method, {"key": key, **timer._envelope}, {})
            run = _Run(steps=timer._steps, children=timer._children, timer_began=self.now, moves_clock=moves_clock)
            timer._run_id, run.earlier_call_id, run.is_timer = run.id, timer._call_id, True
            self._forget_failures(run, with_cancelled=True)  # calls can fail between two tries
            task = self._start(request, run)
            self._timer_calls[task] = cls, key
            task.add_done_callback(partial(self._end_timer_call, timer))

    def _ending_timer_calls(self) -> set[asyncio.Task[Any]]:
        """Returns the unfinished calls of timers, except those that wait for the clock, or for the release of a key."""
        calls = {task for task, (cls, key) in self._timer_calls.items() if cls.evicts or not self._needs_room(cls, key)}
        return {task for task in calls if not self._pauses.needs_advance(task)}

    def _end_timer_call(self, timer: FakeTimer, task: asyncio.Task[Any]) -> None:
        del self._timer_calls[task]
        if task.cancelled() or task.exception():
            self._store.pause(timer, None if task.cancelled() else task.exception())
            self._drop_needless_calls(timer)

    def _drop_needless_calls(self, timer: FakeTimer) -> None:
        """Keeps only the calls that the next try of a timer can ask for, or that run at most once."""
        ended_steps = timer._steps.find_ended_step_ids(timer._call_id)
        timer._children = {
            name: child
            for name, child in timer._children.items()
            if not self._runs[child.run_id][0].method.options.shared
            and (child.is_at_most_once or step_id_in(child.key) not in ended_steps)
        }
        if len(timer._children) > _MAX_TIMER_CALLS:
            self._store.halt(timer, f"the timer would keep more than {_MAX_TIMER_CALLS} calls for its next try")

    def _forget_failures(self, run: _Run, *, with_cancelled: bool = False) -> None:
        """Lets the attempt after a failed one try again, unless the method has gone on after an error."""
        run.steps.forget_unkept_errors()
        self._release_failed_calls(run, list(run.children.values()), with_cancelled=with_cancelled)

    def _release_failed_calls(self, run: _Run, children: list[ChildKey], *, with_cancelled: bool = False) -> None:
        """Lets the next trigger continue each of these calls that has failed, unless its failure is stored."""
        for child in children:
            name, (request, called, task) = (child.workflow, child.key), self._runs[child.run_id]
            has_failed = task.done() and (with_cancelled if task.cancelled() else task.exception() is not None)
            if not has_failed or run.steps.keeps_failure_of(child.run_id):
                continue
            if child.is_at_most_once:
                if not self._is_spent(child.run_id):
                    del run.children[name]
            elif request.cls.is_recorded or not (called.steps.load() or called.children):
                run.children[name] = child._replace(is_continued=True)

    def _is_spent(self, run_id: str) -> bool:
        """Reports whether a new run in the place of a call could repeat work that runs at most once."""
        request, run, task = self._runs[run_id]
        if run.steps.has_at_most_once or any(self._is_spent(child.run_id) for child in run.children.values()):
            return True
        error = task.exception() if task.done() and not task.cancelled() else None
        is_ordinary = (
            isinstance(error, CallError)
            and error.code == CRASH
            and not _failure.describe(error.__cause__ or error).is_final
        )
        has_begun = run.instance is not None or not task.done()
        return bool(request.method.options.at_most_once) and has_begun and not is_ordinary

    async def _leave_replaced(self, cls: type[Any], key: str | int, timer_runs: list[str]) -> None:
        for run_id in timer_runs:
            self._runs[run_id][2].cancel()
        await self.release(cls, key)

    def _commit(self, cls: Class, key: str, run: _Run, commit: Commit) -> bool:
        """Returns False if the call must start again, because the state was replaced meanwhile."""
        if not commit.is_shared and commit.base_version != self._store.get((cls, key)).version:
            return False
        try:
            timer_runs = self._store.commit((cls, key), commit, run.id, run.call_id)
        except StateError as error:
            raise CallError(run.id, "FAILED", str(error), error.code) from error
        for run_id in timer_runs:
            self._runs[run_id][2].cancel()
        run.has_destroyed = commit.destroys
        if commit.timers:
            # A timer whose pauses have outlasted its interval would otherwise move the clock for ever.
            is_late = run.timer_began is not None and run.timer_began < self._store.now
            self._start_due_timers(moves_clock=run.moves_clock and not is_late)
        return True

    async def _execute(self, request: Request, run: _Run) -> Any:
        cls, method, key = request.cls, request.method, request.input["key"]
        releases = request.metadata.get("limpet.release") == "true"

        turn = contextlib.AsyncExitStack()

        async def call(instances: Instances, attempt: _Attempt) -> Any:
            output = await instances.call(method, request.input, attempt)
            await attempt.check_completion(output)
            return output

        async def pause(duration: timedelta) -> None:
            if not run.moves_clock and not run.is_timer:  # a call by a timer that a pause has started
                return
            if run.is_timer:  # the key's waiting calls run meanwhile
                await turn.aclose()
            await self._pauses.pause(duration, moves_clock=run.moves_clock)
            if run.is_timer:
                await turn.enter_async_context(self._turn(cls, key))

        async def run_attempts() -> Any:
            run.method, status = method.name.lower(), "CANCELLED"
            try:
                output = await self._retry(run, cls, key, call, method, pause)
                status = "COMPLETED"
                return output
            except CallError:
                status = "FAILED"
                raise
            finally:
                run.show(self._store.events[cls, key], "end", status=status)

        if method.options.shared:
            try:
                return await run_attempts()
            finally:
                if releases:
                    await self._release_soon(cls, key)
        async with turn:
            await turn.enter_async_context(self._turn(cls, key))
            try:
                output = await run_attempts()
                assert run.instance
                self._used_instances.add(run.instance.id)
                return output
            finally:
                if run.has_destroyed or releases:
                    with contextlib.suppress(CallError):  # a failed save is logged, and doesn't fail the call
                        await self._free(cls, key)

    async def _release_soon(self, cls: Class, key: str) -> None:
        """Releases a key without waiting for its unfinished calls."""
        if self._is_idle((cls, key)):
            await self._release_quietly(cls, key)
        else:
            self._releases.add(release := asyncio.create_task(self._release_quietly(cls, key)))
            release.add_done_callback(self._releases.discard)

    async def _release_quietly(self, cls: Class, key: str) -> None:
        with contextlib.suppress(CallError):  # a failed save is logged
            await self.release(cls.type, key)

    async def _free(self, cls: Class, key: str) -> None:
        """Lets a key leave. The caller must have its turn."""
        if key in self._fences[cls]:
            self._leaving.add((cls, key))
            try:
                if shared := self._shared[cls, key]:
                    await asyncio.wait(shared, timeout=_shared_calls.GRACE_SECONDS)
                for task, attempt in shared.items():
                    attempt.is_taken_back = attempt.is_cancelled = task.cancel()
                await self._retry(_Run(), cls, key, Instances.free, None)
            finally:
                if key not in self._instances_of(cls).loaded():
                    self._fences[cls].pop(key, None)
                self._leaving.remove((cls, key))

    async def _retry(
        self,
        run: _Run,
        cls: Class,
        key: str,
        function: Callable[[Instances, _Attempt], Awaitable[Any]],
        method: Method | None,
        pause: Callable[[timedelta], Awaitable[None]] | None = None,
    ) -> Any:
        options = method.options if method else _FREE_RUN
        retries = options.retries
        while True:
            fence = await self._bind(cls, key, is_shared=bool(options.shared))
            run.instance = InstanceInfo(str(fence), is_new=str(fence) not in self._used_instances)
            read_row = partial(self._store.get, (cls, key))
            version = read_row().version if cls.state_type else None
            bound, peers = self._fences[cls], self._attempts.values()
            events = self._store.events[cls, key]
            attempt = _Attempt(
                run,
                key,
                fence,
                run.id,
                self._context,
                bound,
                peers,
                read_row,
                events,
                version,
                events.cursor,
                partial(self._store_step, (cls, key), run),
                partial(self._open_folder, cls, key),
                partial(self._ports.__setitem__, (cls, key)),
                self._once_workflows,
                note.text if (note := self._store.notes.get((cls, key))) else "",
                partial(self._store.put_note, (cls, key)),
            )
            attempt.method = method
            run.is_running = True
            run.show(events, "call")
            instances = self._instances_of(cls)
            executing = _execute_without_frames(function, instances, attempt) if cls.resource else None
            task = attempt.future = asyncio.ensure_future(executing or function(instances, attempt))
            self._attempts[task] = attempt
            task.add_done_callback(self._attempts.pop)
            if options.shared:
                self._shared[cls, key][task] = attempt
            try:
                await asyncio.wait([task], timeout=options.timeout.total_seconds())
            finally:
                attempt.is_cancelled, attempt.has_ended, run.is_running = task.cancel(), True, False
                if self._shared[cls, key].pop(task, None):
                    self._keys_changed.set()
            delay = timedelta()
            if instances is self._instances.get(cls) and not attempt.is_taken_back:
                error = TimeoutError("timed out") if attempt.is_cancelled or task.cancelled() else task.exception()
                if error is None and (attempt.commit is None or self._commit(cls, key, run, attempt.commit)):
                    return task.result()
                if error is not None:
                    failure = _failure.describe_attempt(error, attempt)
                    self._forget_failures(run)
                    if retries == 0 or failure.is_final:
                        code = TIMEOUT if attempt.is_cancelled else failure.code
                        raise CallError(run.id, "FAILED", failure.reason, code) from error
                    retries -= 1  # only the method's own failures use retries
                    delay = _choose_pause(options, options.retries - retries, failure.retry_after)
            if options.at_most_once:
                raise _worker_lost(run)
            run.dead_chunks = len(run.chunks)
            if pause and delay > timedelta():
                await pause(delay)
                self._forget_failures(run)  # calls can fail during the pause
            run.restart()

    async def _bind(self, cls: Class, key: str, *, is_shared: bool) -> int:
        """Returns the fence of a key. To make room for a new key, it evicts the key that has been idle longest."""
        while True:
            bound, needs_room = self._fences[cls], self._needs_room(cls, key)
            if not needs_room and not (is_shared and (cls, key) in self._leaving):
                break
            may_evict = needs_room and cls.evicts and (cls, key) not in self._making_room
            if may_evict and (idle := next((other for other in bound if self._is_idle((cls, other))), None)):
                self._making_room.add((cls, key))
                try:
                    await self.release(cls.type, idle)
                except CallError:  # the failed save is logged; a cluster would wait, but a test must not hang
                    break
                finally:
                    self._making_room.remove((cls, key))
            else:
                self._keys_changed.clear()
                await self._keys_changed.wait()
        fence = self._fences[cls].pop(key, None) or next(_fences)
        self._fences[cls][key] = fence
        return fence

    def _needs_room(self, cls: Class, key: str) -> bool:
        bound = self._fences[cls]
        return key not in bound and cls.max_keys is not None and len(bound) >= cls.max_keys

    def _is_idle(self, key: Key) -> bool:
        return not self._turns[key].locked() and not self._shared[key]

    @contextlib.asynccontextmanager
    async def _turn(self, cls: Class, key: str) -> AsyncGenerator[None, None]:
        try:
            async with self._turns[cls, key]:
                yield
        finally:
            self._keys_changed.set()

    def _instances_of(self, cls: Class) -> Instances:
        if cls not in self._instances:
            self._instances[cls] = Instances(cls, partial(self._find_stale, cls))
            self._instances[cls].is_reload_due = is_reload_due
        return self._instances[cls]

    async def _find_stale(self, cls: Class, fences: dict[str, int]) -> list[str]:
        return [key for key, fence in fences.items() if self._fences[cls].get(key) != fence]


async def _execute_without_frames(
    function: Callable[[Instances, _Attempt], Awaitable[Any]], instances: Instances, attempt: _Attempt
) -> Any:
    """Turns the traceback of an error into a note. The fake keeps all errors, and their frames would keep a model."""
    try:
        return await function(instances, attempt)
    except BaseException as error:
        if stack := stack_of(error):
            vars(error)["__notes__"] = [*getattr(error, "__notes__", ()), stack]
        _failure.drop_tracebacks(error)
        raise


def _choose_pause(options: MethodOptions, failures: int, retry_after: timedelta | None) -> timedelta:
    if retry_after is not None:
        return min(retry_after, _MAX_RETRY_PAUSE)
    return timedelta(seconds=min(2**failures, options.backoff.total_seconds() if options.backoff else 0))


def _worker_lost(run: _Run) -> CallError:
    return CallError(run.id, "FAILED", "the call has lost its worker, and must not run again", WORKER_LOST)


def _stored_key(cls: type[Any], key: str | int) -> Key:
    if (declared := declaration_of(cls).cls).state_type is None:
        raise TypeError(f"{cls.__name__} has no stored state: inherit from limpet.Stored")
    return declared, _options.key(key)


class _Transport:
    """Works in the loop that has entered the cluster. Other threads can use `limpet.blocking`."""

    def __init__(self, cluster: FakeCluster) -> None:
        self._cluster = cluster
        self._loop = asyncio.get_running_loop()
        self._idempotent: dict[tuple[str | None, ...], str] = {}  # run IDs by method, key, idempotency key and user

    def loop(self) -> asyncio.AbstractEventLoop:
        return self._loop

    async def call(self, request: Request) -> dict[str, Any]:
        run_id, child = await self._send(request)
        return await receive_outcome(child.call if child else None, self._wait_for_output(run_id))

    async def start(self, request: Request) -> str:
        run_id, child = await self._send(request)
        note_start(child, run_id)
        return run_id

    async def _send(self, request: Request) -> tuple[str, NewChild | None]:
        if request.method.options.timer_only:
            raise ClusterError(f"INVALID_ARGUMENT: {request.method.describe_timer_only()}")
        if (size := len(dump_compactly(request.input).encode(errors="replace"))) > _MAX_MESSAGE_BYTES:
            raise ClusterError(f"RESOURCE_EXHAUSTED: {describe_large_argument(size, _MAX_MESSAGE_BYTES)}")
        workflow, scope = request.cls.workflow_name(request.method), current_scope()
        if request.method.options.at_most_once:
            self._cluster._once_workflows.add(workflow)
        child = claim_child(workflow, request) if scope and isinstance(scope.task, _Attempt) else None
        if child and (preparing := prepare_call(child)):
            await preparing
        run_id = self._start_child(request, child) if child else self._start(request)
        await asyncio.sleep(0)  # lets the run take its place in the queue of its key
        return run_id, child

    def _start_child(self, request: Request, child: NewChild) -> str:
        """Finds the run of an earlier attempt, continues a failed one, or starts a new one."""
        assert isinstance(child.scope.task, _Attempt)
        children, name = child.scope.task.run.children, (child.workflow, child.key)
        if (earlier := children.get(name)) and not earlier.is_continued:
            return earlier.run_id
        run_id = self._start(request, self._cluster._runs[earlier.run_id][1] if earlier else None)
        children[name] = ChildKey(*name, run_id, False, bool(request.method.options.at_most_once))
        return run_id

    def _start(self, request: Request, failed: _Run | None = None) -> str:
        scope = current_scope()
        run = _Run(user=None if scope else _user.get())  # the calls of a method don't inherit its user
        if scope and isinstance(scope.task, _Attempt):
            run.moves_clock = scope.task.run.moves_clock
        if failed:
            run.earlier_call_id, run.steps, run.children = failed.call_id, failed.steps, failed.children
            self._cluster._forget_failures(run, with_cancelled=True)
        if request.idempotency_key:
            call = request.cls.workflow_name(request.method), request.input["key"], request.idempotency_key, run.user
            if (earlier := self._idempotent.setdefault(call, run.id)) != run.id:
                if self._cluster._runs[earlier][0].input.get("input") != request.input.get("input"):
                    raise ClusterError(f"an earlier call with the idempotency_key {call[2]!r} had another input")
                return earlier
        self._cluster._start(request, run)
        return run.id

    async def check_run(self, run_id: str, request: Request) -> None:
        known = self._cluster._runs.get(run_id)
        if not known or (known[0].method, known[0].input["key"]) != (request.method, request.input["key"]):
            raise ClusterError(f"the run {run_id} is not a call of {request.method.title} for this key")

    async def output(self, run_id: str) -> dict[str, Any]:
        return await receive_started(run_id, self._wait_for_output(run_id))

    async def _wait_for_output(self, run_id: str) -> dict[str, Any]:
        _, _, task = self._cluster._runs[run_id]
        await asyncio.wait([task])
        if task.cancelled():
            raise CallError(run_id, "CANCELLED", "")
        return dict(task.result())

    async def instance(self, run_id: str) -> InstanceInfo | None:
        _, run, task = self._cluster._runs[run_id]
        await asyncio.wait([task])
        if not task.cancelled():
            task.exception()  # otherwise, asyncio logs it
        return run.instance

    async def cancel(self, run_id: str) -> None:
        await note_cancel(run_id)
        self._cluster._runs[run_id][2].cancel()

    async def list_calls(self, cls: Class, key: str) -> list[CallEntry]:
        return [
            CallEntry(
                run.id,
                request.method.name.lower(),
                run.is_running,
                run.user or "",
                json.dumps(request.input),
                run.created,
            )
            for request, run, task in self._cluster._runs.values()
            if (request.cls, request.input["key"]) == (cls, key) and not task.done()
        ]

    async def read_state(self, cls: Class, key: str) -> Fields | None:
        row = self._cluster._store.rows.get((cls, key))
        return row.fields if row else None

    async def read_list(self, cls: Class, key: str, name: str, start: int, limit: int) -> tuple[list[bytes], int, str]:
        generation, items = self._cluster._store.get((cls, key)).get_list(name)
        return items[start : start + limit], len(items), generation

    async def delete_key(self, cls: Class, key: str) -> bool:
        cluster = self._cluster
        if (cls, key) not in cluster._store.rows and (cls, key) not in cluster._store.notes:
            return False
        for run_id in cluster._store.replace((cls, key), Row()):
            await self.cancel(run_id)
        await cluster._release_soon(cls, key)
        return True

    async def list_keys(self, cls: Class, prefix: str, after: str, limit: int) -> list[str]:
        keys = (key for owner, key in self._cluster._store.rows if owner is cls)
        return sorted(key for key in keys if key.startswith(prefix) and key > after)[:limit]

    def watch(self, cls: Class, key: str, after: str, with_calls: bool) -> Feed:
        def running_calls() -> Iterator[Update]:
            for request, run, _ in self._cluster._runs.values():
                if (request.cls, request.input["key"]) == (cls, key):
                    yield from run.shown

        return FakeFeed(self._cluster._store.events[cls, key], after, with_calls, running_calls)

    async def create_ticket(self, cls: Class, request: TicketRequest) -> str:
        now = int(self._cluster.now.timestamp())
        claims = {"url": "http://limpet.invalid", "class": cls.name, "key": request.key, "user": request.user}
        parts = [{"alg": "none"}, claims | {"iat": now, "exp": now + request.ttl_ms // 1000}]
        return "".join(base64.urlsafe_b64encode(json.dumps(part).encode()).decode().rstrip("=") + "." for part in parts)

    async def create_url(self, cls: Class, request: UrlRequest) -> str:
        assert cls.load_method
        ports = self._cluster._ports.get((cls, request.key))
        # A call would wait for the key's running method, which may be waiting for this address.
        if not is_inside_key(cls, request.key):
            if not (ports and ports.is_ready) or ports.needs_reload:
                await self.output(self._start(Request(cls, cls.load_method, {"key": request.key}, {})))
            await self._cluster._ports[cls, request.key].wait_for_server(request.port)
        return f"http://127.0.0.1:{self._cluster._ports[cls, request.key].numbers[request.port]}/"

    async def chunks(self, run_id: str, latest_attempt: bool) -> AsyncGenerator[Chunk, None]:
        _, run, task = self._cluster._runs[run_id]
        first = run.dead_chunks if latest_attempt else 0
        for position in itertools.count(first):
            while position == len(run.chunks):
                if task.done():
                    return
                run.changed.clear()
                await run.changed.wait()
            if position > first or not run.chunks[position].restart:
                yield run.chunks[position]
