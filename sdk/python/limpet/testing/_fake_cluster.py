"""A cluster with one worker, in the memory of the test."""

import asyncio
import contextlib
import itertools
import time
import uuid
from collections import defaultdict
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Self, TypeVar, cast

from limpet import _failure, _options
from limpet._app import App
from limpet._call import Call, Request, declaration_of
from limpet._declare import Class
from limpet._errors import TIMEOUT, CallError, ClusterError
from limpet._instances import FREE_RETRIES, Instances
from limpet._task import Chunk, Scope

if TYPE_CHECKING:
    from hatchet_sdk import Context

T = TypeVar("T")


def _grow_fences() -> Iterator[int]:
    """Like a cluster's fences, these follow the time in microseconds, so a store can outlive a test."""
    fence = 0
    while True:
        fence = max(fence + 1, time.time_ns() // 1000)
        yield fence


_fences = _grow_fences()


@dataclass
class _Run:
    id: str = field(default_factory=lambda: str(uuid.uuid4()))
    chunks: list[Chunk] = field(default_factory=list)
    changed: asyncio.Event = field(default_factory=asyncio.Event)

    def add(self, chunk: Chunk) -> None:
        self.chunks.append(chunk)
        self.changed.set()

    def restart(self) -> None:
        if self.chunks and not self.chunks[-1].restart:
            self.add(Chunk("", restart=True))


@dataclass
class _Attempt:
    """Implements `Task`."""

    run: _Run
    key: str
    fence: int
    run_id: str
    is_last_attempt: bool
    given_context: Any
    bound: dict[str, int]  # the fences of the class's keys
    is_cancelled: bool = False

    @property
    def context(self) -> Any:
        if self.given_context is None:
            raise RuntimeError("a FakeCluster has no context of the SDK: pass a mock as FakeCluster(app, context=...)")
        return self.given_context

    async def stream(self, text: str) -> None:
        if not self.is_cancelled:
            self.run.add(Chunk(text))

    async def check_completion(self, output: dict[str, Any]) -> None:
        pass

    async def renew_fence(self, fence: int) -> int:
        if self.bound[self.key] == fence:
            self.bound[self.key] = next(_fences)
        return self.bound[self.key]

    def enter(self, scope: Scope) -> None:
        pass


class FakeCluster:
    """Runs the calls of an app's classes in this process, with the code that a worker uses.

    Inside `async with FakeCluster(app)`, `Chat.key("k").say(...)` and `limpet.start` need no cluster. Arguments and
    results pass through JSON, and order, `retries`, `timeout` and `max_keys` apply. `idle` and `age` don't: call
    `release`. At the end of the block, unfinished calls are cancelled, and all keys are saved.
    """

    def __init__(self, app: App, *, context: "Context | None" = None) -> None:
        self._app = app
        self._context = context
        self._instances: dict[Class, Instances] = {}
        self._fences: dict[Class, dict[str, int]] = defaultdict(dict)  # bound keys, least recently used first
        self._turns: dict[tuple[Class, str], asyncio.Lock] = defaultdict(asyncio.Lock)
        self._turn_ended = asyncio.Event()
        self._runs: dict[str, tuple[Request, _Run, asyncio.Task[Any]]] = {}
        self._attempts: set[asyncio.Future[Any]] = set()

    async def __aenter__(self) -> Self:
        self._previous, self._app._fake = self._app._fake, _Transport(self)
        return self

    async def __aexit__(self, error_type: object, error: BaseException | None, traceback: object) -> None:
        try:
            tasks = [task for _, _, task in self._runs.values()]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            while error is None and (bound := [(cls, key) for cls, keys in self._fences.items() for key in keys]):
                await self.release(bound[0][0].type, bound[0][1])
        finally:
            for instances in list(self._instances.values()):
                await instances.close_all()
            self._app._fake = self._previous

    def instance(self, cls: type[T], key: str | int) -> T:
        """Returns the instance of a key. It raises `KeyError` if the key has no instance in memory."""
        return cast(T, self._instances_of(declaration_of(cls).cls).loaded()[_options.key(key)])

    async def release(self, cls: type[Any], key: str | int) -> None:
        """Lets a key leave after its unfinished calls: `save`, then `close`. It raises `CallError` if `save` fails."""
        declared, key = declaration_of(cls).cls, _options.key(key)
        async with self._turn(declared, key):
            await self._free(declared, key)

    async def kill_worker(self) -> None:
        """Drops all instances without `save`. Running methods are cancelled, and start again with new instances."""
        killed, self._instances = self._instances, {}
        for instances in killed.values():
            instances.interrupt_loads()
        self._fences.clear()
        attempts = list(self._attempts)
        for attempt in attempts:
            attempt.cancel()
        await asyncio.gather(*attempts, return_exceptions=True)

    async def repeat(self, call: Call[T]) -> T:
        """Kills the worker after a call and runs the call again, as if its result had not reached the cluster."""
        await call.result()
        await self.kill_worker()
        request, run, _ = self._runs[call.run_id]
        run.restart()
        self._start(request, run)
        return await call.result()

    def cancel(self, call: Call[Any]) -> None:
        """Cancels the run of a call."""
        self._runs[call.run_id][2].cancel()

    def _start(self, request: Request, run: _Run) -> None:
        task = asyncio.create_task(self._execute(request, run))
        task.add_done_callback(lambda _: run.changed.set())
        self._runs[run.id] = request, run, task

    async def _execute(self, request: Request, run: _Run) -> Any:
        cls, method, key = request.cls, request.method, request.input["key"]
        async with self._turn(cls, key):
            try:
                return await self._retry(
                    run,
                    cls,
                    key,
                    lambda instances, attempt: instances.call(method, request.input, attempt),
                    method.options.retries,
                    method.options.timeout.total_seconds(),
                )
            finally:
                if request.metadata.get("limpet.release") == "true":
                    with contextlib.suppress(CallError):  # a failed save is logged, and doesn't fail the call
                        await self._free(cls, key)

    async def _free(self, cls: Class, key: str) -> None:
        if key in self._fences[cls]:
            try:
                await self._retry(_Run(), cls, key, Instances.free, FREE_RETRIES, None)
            finally:
                self._fences[cls].pop(key, None)

    async def _retry(
        self,
        run: _Run,
        cls: Class,
        key: str,
        function: Callable[[Instances, _Attempt], Awaitable[Any]],
        retries: int,
        timeout: float | None,
    ) -> Any:
        while True:
            fence = await self._bind(cls, key)
            attempt = _Attempt(run, key, fence, run.id, retries == 0, self._context, self._fences[cls])
            instances = self._instances_of(cls)
            task = asyncio.ensure_future(function(instances, attempt))
            self._attempts.add(task)
            task.add_done_callback(self._attempts.discard)
            try:
                await asyncio.wait([task], timeout=timeout)
            finally:
                attempt.is_cancelled = task.cancel()
            if instances is self._instances.get(cls):  # a killed worker uses up no retry
                error = TimeoutError("timed out") if attempt.is_cancelled or task.cancelled() else task.exception()
                if error is None:
                    return task.result()
                failure = _failure.describe(error)
                if retries == 0 or failure.is_final:
                    code = TIMEOUT if attempt.is_cancelled else failure.code
                    raise CallError(run.id, "FAILED", failure.reason, code) from error
                retries -= 1
            run.restart()

    async def _bind(self, cls: Class, key: str) -> int:
        """Returns the fence of a key. To make room for a new key, it evicts the key that has been idle longest."""
        while key not in self._fences[cls] and cls.max_keys and len(self._fences[cls]) >= cls.max_keys:
            if idle := next((other for other in self._fences[cls] if not self._turns[cls, other].locked()), None):
                with contextlib.suppress(CallError):
                    await self.release(cls.type, idle)
            else:
                self._turn_ended.clear()
                await self._turn_ended.wait()
        fence = self._fences[cls].pop(key, None) or next(_fences)
        self._fences[cls][key] = fence
        return fence

    @contextlib.asynccontextmanager
    async def _turn(self, cls: Class, key: str) -> AsyncGenerator[None, None]:
        try:
            async with self._turns[cls, key]:
                yield
        finally:
            self._turn_ended.set()

    def _instances_of(self, cls: Class) -> Instances:
        if cls not in self._instances:
            self._instances[cls] = Instances(cls, partial(self._find_stale, cls))
        return self._instances[cls]

    async def _find_stale(self, cls: Class, fences: dict[str, int]) -> list[str]:
        return [key for key, fence in fences.items() if self._fences[cls].get(key) != fence]


class _Transport:
    """Works in the loop that has entered the cluster. Other threads can use `limpet.blocking`."""

    def __init__(self, cluster: FakeCluster) -> None:
        self._cluster = cluster
        self._loop = asyncio.get_running_loop()
        self._idempotent: dict[tuple[str, str, str], str] = {}  # run IDs by method, key and idempotency key

    def loop(self) -> asyncio.AbstractEventLoop:
        return self._loop

    async def call(self, request: Request) -> dict[str, Any]:
        return await self.output(await self.start(request))

    async def start(self, request: Request) -> str:
        run = _Run()
        if request.idempotency_key:
            scope = request.cls.workflow_name(request.method), request.input["key"], request.idempotency_key
            if (earlier := self._idempotent.setdefault(scope, run.id)) != run.id:
                if self._cluster._runs[earlier][0].input.get("input") != request.input.get("input"):
                    raise ClusterError(f"an earlier call with the idempotency_key {scope[2]!r} had another input")
                return earlier
        self._cluster._start(request, run)
        await asyncio.sleep(0)  # lets the run take its place in the queue of its key
        return run.id

    async def check_run(self, run_id: str, request: Request) -> None:
        known = self._cluster._runs.get(run_id)
        if not known or (known[0].method, known[0].input["key"]) != (request.method, request.input["key"]):
            raise ClusterError(f"the run {run_id} is not a call of {request.method.title} for this key")

    async def output(self, run_id: str) -> dict[str, Any]:
        _, _, task = self._cluster._runs[run_id]
        await asyncio.wait([task])
        if task.cancelled():
            raise CallError(run_id, "CANCELLED", "")
        return dict(task.result())

    async def cancel(self, run_id: str) -> None:
        self._cluster._runs[run_id][2].cancel()

    async def chunks(self, run_id: str) -> AsyncGenerator[Chunk, None]:
        _, run, task = self._cluster._runs[run_id]
        for position in itertools.count():
            while position == len(run.chunks):
                if task.done():
                    return
                run.changed.clear()
                await run.changed.wait()
            yield run.chunks[position]
