"""The attempt that the user's code belongs to. Workers and `limpet.testing` implement `Task`."""

import asyncio
import enum
import functools
import itertools
import os
import random
import uuid
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal, NamedTuple, Protocol

from limpet._base._step_name import Identity, inner_prefix, make_step_id, quote_name
from limpet._base._step_text import StepText
from limpet._base._times import CallTimes
from limpet._declare import Class, Method, PortOptions
from limpet._errors import Refusal
from limpet._state._key_state import Commit, KeyState, StateView
from limpet._state._lists import Lists

MAX_NOTE_BYTES = 64 << 10

_pid = os.getpid()  # each step checks it several times, and `getpid` is a system call


def _note_fork() -> None:
    global _pid
    _pid = os.getpid()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_note_fork)


@dataclass(frozen=True, repr=False)
class Chunk:
    """Streamed text or a value. If `restart` is true, the method has started again: discard the earlier chunks.

    `value` is None for text, and `text` is empty for a value. `missing` is the number of chunks before this one that
    were lost. If `dropped` is true, the attempt's remaining text was dropped at a limit, and the call goes on.
    """

    text: str
    restart: bool = False
    missing: int = 0
    value: Any = field(default=None, hash=False)
    dropped: bool = False

    def __repr__(self) -> str:
        value = "" if self.value is None else f", value={self.value!r}"
        return f"Chunk(text={self.text!r}, restart={self.restart!r}{value}{', dropped=True' * self.dropped})"


@dataclass(frozen=True)
class InstanceInfo:
    """The instance that a call has met. Each instance of a key has another `id`.

    `is_new` is true if no call had completed on the instance before. Shared calls don't count.
    """

    id: str
    is_new: bool


@dataclass(frozen=True)
class Update:
    """One item of `limpet.watch`. Its kind decides which fields are set:

    event   value, cursor    A completed call has published the value.
    reset   cursor           Events are missing, or the key was deleted. Load the state again.
    call    run_id, method   An attempt of a call is running. Discard the earlier text of this run.
    chunk   run_id, method, text or value, missing, dropped   The call has streamed this; see `Chunk`.
    end     run_id, method, status   The call has ended: "COMPLETED", "FAILED" or "CANCELLED".

    `method` is in lower case. `status` is empty if the outcome is unknown, as after a reconnect. If the call still
    runs then, it is shown again with its whole text.
    """

    kind: Literal["event", "reset", "call", "chunk", "end"]
    value: Any = field(default=None, hash=False)
    cursor: str = ""
    run_id: str = ""
    method: str = ""
    text: str = ""
    missing: int = 0
    status: str = ""
    dropped: bool = False


class StepStatus(enum.IntEnum):
    STARTED = 1
    DONE = 2
    FAILED = 3
    RAISED = 4
    UNSTORABLE = 5
    CANCELLED = 6
    CALL_FAILED = 7
    CALL_RETRIED = 8


class StepRecord(NamedTuple):
    """The fields of the message MethodStep. `number` is its count."""

    name: str
    number: int
    status: StepStatus
    value: str = ""
    error: str = ""
    streamed: str = ""
    duration_us: int = 0
    order: int = 0
    is_kept: bool = False
    is_at_most_once: bool = False

    @property
    def identity(self) -> Identity:
        return self.name, self.number

    @property
    def is_error(self) -> bool:
        """Errors are no outcomes: a step can have several, and then an outcome."""
        return self.status >= StepStatus.RAISED

    @property
    def must_not_repeat(self) -> bool:
        return self.is_at_most_once or self.status in (StepStatus.STARTED, StepStatus.FAILED)


class ChildKey(NamedTuple):
    """The fields of the message ChildKeyInfo."""

    workflow: str
    key: str
    run_id: str
    is_continued: bool
    is_at_most_once: bool


class ChildCall(NamedTuple):
    """A call that a method or step has made to another key."""

    title: str
    earlier: ChildKey | None  # set if an earlier attempt has made the call
    step_id: str  # of the step that has made the call; empty in a method
    is_repeated: bool  # true if an earlier attempt, or an earlier execution of the step, has asked for the call
    is_shared: bool

    @property
    def found(self) -> ChildKey | None:
        """The earlier call, unless a new run continues it."""
        return None if self.earlier and self.earlier.is_continued else self.earlier


# The positions of the calls of earlier attempts, and of this attempt's steps, in ascending order; see `_child_keys`.
EarlierCalls = dict[tuple[str, str], list[int]]


class LockedFolder(Protocol):
    """The folder of a key, from its opening until `close`."""

    id: int  # identifies the folder to the companion
    is_new: bool
    is_lost: bool  # true if another process has locked the folder while the companion restarted

    @property
    def path(self) -> Path: ...

    async def mark_loaded(self) -> bool:
        """Makes a new folder the key's folder. It returns False if the worker no longer holds the key."""

    def close(self) -> None:
        """Unlocks the folder, and discards a new one that wasn't marked. A second call has no effect."""


class Command(NamedTuple):
    """The process of a port. `cwd` is absolute, and `env` has all variables except PORT."""

    arguments: list[str]
    cwd: str
    env: dict[str, str]


class OpenPorts(Protocol):
    """The ports of an instance, from their opening until `close`."""

    is_ready: bool  # true from `mark_ready` until `drain`

    @property
    def needs_reload(self) -> bool:
        """True if a server that `load` has awaited has ended, or a restarted companion couldn't reserve the numbers."""

    @property
    def numbers(self) -> Mapping[str, int]: ...

    async def start(self, name: str, command: Command, wait: bool) -> None:
        """With `wait`, it returns when the process listens, or raises `OSError`. A cancellation ends the process."""

    async def read_output(self, name: str) -> str:
        """Returns the latest lines of a port's processes, after a short wait for a process that is starting."""

    def note_call_end(self) -> None:
        """Lets the next request start a failed server without a pause, because a method may have repaired it."""

    async def mark_ready(self) -> None:
        """Admits connections. It raises `OSError` if the ports are lost or closed."""

    async def drain(self, seconds: float) -> None:
        """Refuses new connections, and cuts those that are still open after their grace or after `seconds`."""

    async def close(self) -> None:
        """Returns when all processes have ended. A second call only waits for that."""


class Task(Protocol):
    """One attempt of a call or of a free run."""

    key: str
    fence: int
    run_id: str
    call_id: str  # differs from `run_id` in the call of a timer, and in a call that continues a failed one
    is_timer: bool
    method: Method | None  # None for a free run
    stored_version: str | None  # of the key's state when the task was assigned; None unless the class is stored
    cursor: str  # belongs to `stored_version`
    is_last_call: bool  # true if the key of a stored class leaves after this call, and an instance without hooks can go
    user: str | None  # from the ticket of the call
    note: str  # the JSON that a call has left with the key, or empty; see `put_note`
    times: CallTimes
    has_steps: bool  # true if earlier attempts have stored steps
    has_children: bool  # true if they have called other keys
    earlier_calls: EarlierCalls
    earlier_children: Mapping[tuple[str, str], ChildKey]  # by the workflow in lower case, and the key
    advice: str  # for the reason of a failure; see `_advice`
    is_abandoned: bool  # true if the worker no longer holds the key for this attempt, although its code still runs

    @property
    def is_cancelled(self) -> bool: ...

    @property
    def max_message(self) -> float:
        """The nodes' setting max-message, in bytes."""

    @property
    def context(self) -> Any:
        """The SDK's context."""

    def cancel(self, reason: str) -> None:
        """Interrupts an attempt that the cluster has taken back. Its end isn't reported."""

    def fail(self, error: Exception) -> None:
        """Reports a failure at once, and interrupts the attempt."""

    async def stream(self, text: str, is_json: bool) -> None: ...

    def drop_text(self) -> None:
        """Drops all further text of the attempt, and tells its readers."""

    async def check_completion(self, output: dict[str, Any]) -> None:
        """Raises an error if the cluster would fail the call after all, because of its output or a streamed value."""

    async def renew_fence(self, fence: int) -> int:
        """Returns a higher fence for the key."""

    async def load_state(self) -> tuple[str, dict[str, bytes], Lists]:
        """Returns the current version, fields and lists of the key. `stored_version` and `cursor` follow."""

    def read_sent_state(self) -> tuple[str, dict[str, bytes], Lists] | None:
        """Returns `stored_version` with its fields and lists, if they came with the assignment."""

    async def load_items(self, name: str, generation: str, start: int, limit: int) -> list[bytes] | None:
        """Returns 1 to `limit` committed items of a list. If the attempt is over, it cancels it and returns None."""

    async def claim_resource(self, fence: int, amount: int) -> bool:
        """Asks for an amount in thousandths. It returns False if the worker no longer holds the key with this fence."""

    async def open_folder(self, fence: int, on_lost: Callable[[], object]) -> LockedFolder | None:
        """Waits for the key's folder. It returns None if the worker no longer holds the key with this fence."""

    async def open_ports(self, fence: int, ports: Mapping[str, PortOptions], folder: LockedFolder | None) -> OpenPorts:
        """Reserves the numbers of a new instance, or raises `OSError`. Its processes keep `folder` locked."""

    def attach_commit(self, commit: Commit) -> Callable[[], Awaitable[object]]:
        """Adds a commit to the completion. The result waits until the cluster has applied or ignored it."""

    async def load_steps(self, *, only_check: bool) -> list[StepRecord]:
        """Returns the stored steps of the call, or none with `only_check`. Cancels an attempt that is over."""

    async def put_step(self, record: StepRecord) -> StepRecord | None:
        """Stores a step, or returns its earlier outcome. Cancels an attempt that is over."""

    async def put_late_step(self, record: StepRecord) -> None:
        """Offers the result of a step to the cluster after the attempt is over."""

    async def put_note(self, note: str) -> None:
        """Stores JSON with a stored key at once, until this call commits. Cancels an attempt that is over."""

    async def report_unused_steps(self, unused: Sequence[tuple[str, int]], /) -> None: ...

    async def load_child_keys(self) -> list[ChildKey]:
        """Returns the calls of earlier attempts. Cancels an attempt that is over."""

    async def is_at_most_once(self, workflow: str) -> bool:
        """Reports whether a method runs at most once. The caller's declaration of a class can lack its options."""

    def warn(self, message: str, *, is_for_call: bool = True) -> None:
        """Writes a warning to the worker's log, and with `is_for_call` also to the call's log."""

    def enter(self, scope: "Scope") -> None:
        """Is called at the start of each method, hook and step, and after a step, in its context."""


@dataclass(eq=False)
class Scope:
    """One execution of a method or hook. Tasks and threads that it starts inherit the scope, and can outlive it."""

    cls: Class
    key: str
    task: Task | None  # None while save or close runs outside of a task
    is_hook: bool
    next_position: Callable[[], int]  # counts the calls of other keys; add `first_child_index` for the cluster
    is_shared: bool = False
    view: StateView | None = None  # set in a shared method of a stored class, and in a step that has read the state
    state: KeyState | None = None  # set in the other methods of a stored class, and in their steps
    steps: object = None  # the attempt's `Steps`, from the method's first step on
    sole_task: object = None  # a stored method's asyncio task, until other code uses the state or takes a step
    owner: asyncio.Task[Any] | None = None  # the asyncio task of a method or hook, while it runs
    is_stopping: Callable[[], bool] = bool  # in a method, reports whether its worker is stopping
    has_failed: bool = False  # true once the method or the step's function has raised an error or a cancellation
    has_returned: bool = False  # true while it only waits for its running steps, and afterwards
    refusal: Refusal | None = None  # the first that this function has got, or in a method, that the attempt has got
    refused_steps: set[str] = field(default_factory=set)  # the names in the warnings about steps that came too late
    step_counts: dict[str, int] = field(default_factory=dict)  # the outcomes that this execution has used, by name
    failed_steps: dict[str, bool] = field(default_factory=dict)  # by name; true for a step with `at_most_once`
    error_orders: dict[Identity, int] = field(default_factory=dict)  # of the latest error that it has got from a step
    started_calls: dict[str, ChildCall] = field(default_factory=dict)  # in a method, by the IDs of their runs
    at_most_once_steps: int = 0  # how many this execution has taken or replayed, including inner steps
    before_commit: Callable[[], Awaitable[object]] | None = None  # is awaited after the method has returned
    unsent_chunks: dict[str, Iterator[Any]] = field(default_factory=dict)  # of the replays that have begun, by name
    used_positions: dict[str, int] = field(default_factory=dict)  # see `_child_keys`
    sdk_action: str = ""  # the adapter for the published SDK sets it
    _pid: int | None = field(default_factory=lambda: _pid)

    @property
    def first_child_index(self) -> int:
        return 0

    @property
    def is_open(self) -> bool:
        """False after the method or hook has returned, and in a process that it has forked."""
        return self._pid == _pid

    def is_open_in(self, instance: Any) -> bool:
        """Reports whether the scope is a running method or hook of the instance's key."""
        return self.is_open and self.key == instance.key and self.cls.type is type(instance)

    def note_current_task(self) -> None:
        """Clears `sole_task` if the current code runs in another asyncio task, in a callback or in a thread."""
        loop = asyncio._get_running_loop()
        if loop is None or asyncio.current_task(loop) is not self.sole_task:
            self.sole_task = None


@dataclass(eq=False, kw_only=True)
class StepScope(Scope):
    """One execution of the function of a step."""

    method: Scope
    parent: Scope  # the method, or the function of the outer step
    identity: Identity
    call_id: uuid.UUID
    passed_positions: dict[str, int]  # where the next execution's `used_positions` begin
    failed_runs: list[str]  # the calls that the next execution continues
    # The failed calls of outer functions or of the method that this function has awaited, with their owners.
    awaited_failures: list[tuple[Scope, str]] = field(default_factory=list)
    is_interrupted: bool = False  # true if the end of the attempt has cancelled an inner step or a call of the function
    is_beside_method: bool  # true in a yielding step and its inner steps, during which the method goes on
    function_task: asyncio.Task[Any] | None  # the task that awaits the function
    on_cancel: Callable[[], None]  # notes that the step is cancelled, although its thread goes on
    text: StepText = field(default_factory=StepText)

    @property
    def is_open(self) -> bool:
        return self._pid is not None and self.parent.is_open

    @property
    def title(self) -> str:
        """The step's quoted name, for messages."""
        return quote_name(self.identity[0])

    @functools.cached_property
    def prefix(self) -> str:
        """The text with which the names of its inner steps begin."""
        return inner_prefix(self.identity)

    @functools.cached_property
    def step_id(self) -> str:
        return make_step_id(self.call_id, self.identity)

    @property
    def first_child_index(self) -> int:
        return 2**30 + int(self.step_id[:8], 16) % 2**29  # above the numbers of methods and hooks

    def __enter__(self) -> None:
        assert self.task
        self._token = _scope.set(self)
        try:
            self.task.enter(self)
        except BaseException:
            self.__exit__()
            raise

    def __exit__(self, *_: object) -> None:
        assert self.task
        self._pid = None
        try:
            _scope.reset(self._token)
        except ValueError:  # as in ScopeBlock
            return
        self.task.enter(self.parent)


def method_of(scope: Scope) -> Scope:
    return scope.method if isinstance(scope, StepScope) else scope


def enclosing_steps(scope: Scope) -> Iterator[StepScope]:
    """Yields the scope itself, unless it is a method, and then the scopes of its outer steps."""
    while isinstance(scope, StepScope):
        yield scope
        scope = scope.parent


def record_chunk(scope: Scope, chunk: str | None) -> None:
    """Adds the JSON of a chunk to a step and its outer steps. None means that the remaining chunks were dropped."""
    for step in enclosing_steps(scope):
        step.text.add(chunk)


_scope: ContextVar[Scope | None] = ContextVar("limpet_scope", default=None)
current_scope = _scope.get


class ScopeBlock:
    """Keeps the scope of a method or hook open during a `with` block. A generator would be slower."""

    def __init__(
        self,
        cls: Class,
        key: str,
        task: Task | None,
        *,
        is_hook: bool,
        is_shared: bool = False,
        view: StateView | None = None,
        state: KeyState | None = None,
    ) -> None:
        # The cluster recognizes a child run by its number, and only some attempts run a hook. With shared numbers, the
        # method would get the children of load in the next attempt.
        first_index = random.SystemRandom().randrange(2**20, 2**30) if is_hook else 0
        self.scope = Scope(cls, key, task, is_hook, itertools.count(first_index).__next__, is_shared, view, state)

    def __enter__(self) -> Scope:
        scope = self.scope
        scope.owner = asyncio.current_task()
        scope.sole_task = scope.owner if scope.state else None
        self._token = _scope.set(scope)
        try:
            if scope.task:
                scope.task.enter(scope)
        except BaseException as error:
            self.__exit__(type(error), error, None)
            raise
        return scope

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self.scope._pid = self.scope.steps = self.scope.sole_task = self.scope.owner = None
        self.scope.has_failed |= error is not None
        try:
            _scope.reset(self._token)
        except ValueError:  # the garbage collector ends an abandoned method in another context
            return


def current_call_id() -> str:
    """Returns an ID for idempotency keys. It equals `run_id`, except in a call that continues earlier work.

    All tries of a timer share one ID. A call that a retry of its caller continues keeps the ID of its first run.
    """
    scope = current_scope()
    if scope is None or not scope.is_open or scope.task is None:
        raise RuntimeError("current_call_id is available only during a call, load or save")
    return scope.task.call_id


def is_inside_key(cls: Class, key: str) -> bool:
    """Reports whether the current code runs in a method or hook of this key."""
    scope = current_scope()
    return scope is not None and scope.is_open and scope.cls is cls and scope.key == key
