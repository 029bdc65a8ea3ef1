"""The life of a worker: it registers, executes calls, hands its keys over, and leaves."""

import asyncio
import contextlib
import functools
import os
import sys
import threading
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Protocol, Self

from limpet._adapter import _sdk
from limpet._base import _amounts, _log, _options
from limpet._base._settings import Settings, default_disk, wants_companion
from limpet._cluster import _workflows
from limpet._cluster._executor import Executor, Handler
from limpet._cluster._signals import Log, stop_on_signal
from limpet._declare import Class
from limpet._errors import ClusterError
from limpet._instances import _shared_calls
from limpet._instances._instances import Instances
from limpet._instances._resource_pool import ResourcePool
from limpet._wire import thread
from limpet._wire.companion import Disk, Duties
from limpet._wire.link import Link, Offer, Registration

Lifespan = Callable[[], AsyncGenerator[Any, Any]]

_DEFAULT_SLOTS = 100
_SWEEP_SECONDS = 60
_QUICK_SWEEP_SECONDS = 3
# After the drain, the worker waits this long for its methods, and this long for `close`. A method may never return.
_GRACE_SECONDS = 5
_KILL_SECONDS = 5  # the companion kills a server this long after SIGTERM
# Rescues begin when the cluster has been silent for this time, or when only this part of the drain timeout is left.
_SILENCE_SECONDS = 3
_RESCUE_PART = 1 / 3
_RESCUE_POLL_SECONDS = 0.1
_MIN_RESCUE_SECONDS = 1


class Label(Protocol):
    @property
    def key(self) -> str: ...

    @property
    def value(self) -> str | int: ...


@dataclass(frozen=True)
class WorkerLabel:
    """A label of a worker. Tasks can select workers by their labels."""

    key: str
    value: str | int


class Worker:
    """Serves stateful classes and ordinary workflows. `App.worker` creates it, and it can run once.

    `start` gives it the whole process. `async with worker` runs it in the current event loop, without handling signals.
    """

    def __init__(
        self,
        settings: Settings,
        sdk_client: Callable[[], Any],
        name: str,
        *,
        classes: Sequence[Class],
        workflows: Sequence[Any],
        slots: int | None,
        durable_slots: int | None,
        labels: Sequence[Label],
        lifespan: Lifespan | None,
        drain_timeout: timedelta,
        disk: str | os.PathLike[str] | None,
        resources: Mapping[str, float] | None,
    ) -> None:
        if not isinstance(name, str) or not name.strip():
            raise ValueError(f"name is {name!r}: must be a text that is not empty")
        if not classes and not workflows:
            raise ValueError("the worker has no classes and no workflows: declare a class with @app.stateful first")
        if settings.max_tasks and classes:
            raise ValueError(
                f"terminate_worker_after_num_tasks is {settings.max_tasks}: must not be set for a worker with classes"
            )
        for field, number in [("slots", slots), ("durable_slots", durable_slots)]:
            if number is not None:
                _options.whole_number(field, number, 1, 1_000_000)
        self._settings = settings
        self._wants_companion = wants_companion(settings)
        self._sdk_client = sdk_client
        self._name = settings.qualify(name)
        self._classes = {settings.qualify(cls.name): cls for cls in classes}
        self._totals = _choose_totals(self._name, classes, resources)
        self._has_ports = any(cls.ports for cls in classes)
        duties = Duties(self._name, self._choose_disk(disk), self._has_ports, is_only_job=not self._wants_companion)
        self._duties = duties if duties.disk or duties.has_ports else None
        self._workflows = list(workflows)
        self._slots = {"default": slots or _DEFAULT_SLOTS, **({"durable": durable_slots} if durable_slots else {})}
        if any(method.options.shared for cls in classes for method in cls.methods.values()):
            self._slots[_workflows.SHARED_SLOT_TYPE] = _workflows.SHARED_SLOTS
        if workflows:
            self._slots = _sdk.adapter().slots_for(
                self._workflows, slots, durable_slots, self._slots if classes else {}
            )
        self._labels = _read_labels(labels) | dict(settings.labels)
        for space, cls in self._classes.items():
            for method in cls.methods.values():
                method.check_types()
            label, value = _workflows.label(space, cls)
            if self._labels.setdefault(label, value) is not value:
                raise ValueError(f"labels contains {label!r}: set max_keys, idle and age in @app.stateful instead")
        self._lifespan = lifespan
        self._drain_seconds = drain_timeout.total_seconds()
        self._link: Link | None = None
        self._instances: list[Instances] = []
        self._running: asyncio.Task[int] | None = None
        self._is_registering = False  # true from the end of the lifespan's start
        self._is_ready = asyncio.Event()
        self._must_stop = asyncio.Event()
        self._has_stalled = False

    def _choose_disk(self, given: str | os.PathLike[str] | None) -> Disk | None:
        """Returns None if no class has a folder."""
        path = os.fspath(given) if isinstance(given, os.PathLike) else given
        if path is not None and (not isinstance(path, str) or not path or "\0" in path):
            raise ValueError(f"disk is {given!r}: must be the path of a directory")
        is_hard = {space: cls.folder.is_hard for space, cls in self._classes.items() if cls.folder}
        if not is_hard:
            return None
        if not (path := path or default_disk(self._settings)):
            raise ValueError(
                f"{self._classes[next(iter(is_hard))].type.__name__} has a Folder, but the worker has no disk: "
                "pass a directory that outlasts the worker as app.worker(..., disk=PATH), or set LIMPET_DISK"
            )
        return Disk(os.path.abspath(path), is_hard)

    @property
    def id(self) -> str | None:
        """The worker's ID in the cluster, or None until it has registered."""
        return (self._link and self._link.worker_id) or None

    def start(self) -> None:
        """Runs the worker in the main thread until SIGTERM or SIGINT. It exits with 1 if keys were not saved."""
        if asyncio._get_running_loop() or threading.current_thread() is not threading.main_thread():
            raise RuntimeError("start needs the main thread without an event loop; elsewhere, use `async with worker`")
        loop = asyncio.new_event_loop()
        asyncio.set_event_loop(loop)

        def stop() -> None:
            if not self._is_registering:  # the lifespan may block the loop for long, and there are no keys yet
                raise SystemExit(0)
            loop.call_soon_threadsafe(self._must_stop.set)

        running = self._begin(loop)
        with stop_on_signal(stop, self._report_remaining):
            while not running.done():
                try:
                    loop.run_until_complete(running)
                except SystemExit:  # asyncio lets it escape from any task, and also passes it to the task's waiter
                    if running.done() or not self._is_registering:
                        raise
                    _log.error("a task has called sys.exit; the worker goes on, because it has other keys")
        status = 1 if running.result() else 0
        if self._has_stalled or _shared_calls.abandoned:  # Python would wait for the method's thread for ever
            deadline = threading.Timer(_GRACE_SECONDS, os._exit, [status])
            deadline.daemon = True
            deadline.start()
            with contextlib.suppress(OSError):
                sys.stdout.flush()
        if status:
            raise SystemExit(status)

    async def __aenter__(self) -> Self:
        """Returns when the worker can get calls."""
        running = self._begin(asyncio.get_running_loop())
        try:
            await _first(running, self._is_ready.wait())
        except asyncio.CancelledError:
            running.cancel()
            raise
        if running.done():
            running.result()
        return self

    async def __aexit__(self, *error: object) -> None:
        """Hands the keys over. It raises `RuntimeError` if keys were not saved."""
        self._must_stop.set()
        await self.wait()

    async def wait(self) -> None:
        """Waits until a running worker has stopped. It raises `ClusterError` if the cluster has refused the worker."""
        if self._running is None:
            raise RuntimeError("the worker isn't running: use wait inside `async with worker`")
        if unsaved := await asyncio.shield(self._running):
            raise RuntimeError(f"the worker {self._name} has stopped; keys that were not saved: {unsaved}")

    def _begin(self, loop: asyncio.AbstractEventLoop) -> asyncio.Task[int]:
        if self._running:
            raise RuntimeError("a worker can run only once: create another with app.worker")
        self._running = loop.create_task(self._run())
        return self._running

    async def _run(self) -> int:
        """Returns the number of keys that were not saved."""
        link = self._link = Link(self._settings, self._duties)

        async def find_stale(space: str, fences: dict[str, int]) -> list[str]:
            return await thread.on_wire(link.find_stale(space, fences))

        pools = {name: ResourcePool(total) for name, total in self._totals.items()}
        instances: dict[str, Instances] = {}
        for space, cls in self._classes.items():
            pool = pools[cls.resource.name] if cls.resource else None
            instances[space] = Instances(cls, functools.partial(find_stale, space), pool=pool)
        self._instances = list(instances.values())
        definitions: list[Registration] = []
        by_action: dict[str, Handler] = {}
        for space, cls in self._classes.items():
            for method in [*cls.methods.values(), *([cls.load_method] if cls.load_method else []), None]:
                workflow = _workflows.method_workflow(space, method) if method else _workflows.free_workflow(space)
                registration, actions = _workflows.register(cls, workflow, method)
                definitions.append(registration)
                by_action |= dict.fromkeys(actions, Handler(space, instances[space], method))
        async with contextlib.AsyncExitStack() as cleanup:
            cleanup.callback(link.post, link.nodes.close)
            # The lifespan ends last, so that close can still use its resources.
            value = await cleanup.enter_async_context(_open_lifespan(self._lifespan))
            if self._wants_companion or self._duties:
                link.post(link.companion.start)
                cleanup.push_async_callback(
                    lambda: asyncio.shield(asyncio.wrap_future(thread.submit(link.companion.stop())))
                )
            disk_id = await thread.on_wire(link.companion.wait_for_duties()) if self._duties else ""
            bridge = functools.cache(
                lambda: _sdk.adapter().Bridge(self._sdk_client(), link, self._labels, value, self._slots)
            )
            executor = Executor(link, by_action, bridge)
            actions = list(by_action)
            if _sdk.adapter_if_used():
                workflows = bridge().add_workflows(self._workflows, actions, self._count_task)
                definitions += [Registration("PutWorkflow", workflow) for workflow in workflows]
            if self._settings.captured_logger:
                cleanup.enter_context(_log.capture(self._settings.captured_logger, executor.find_log_sink))
            if self._settings.health:
                from limpet._cluster._health import serve_health

                await cleanup.enter_async_context(serve_health(self._settings.health, lambda: self._inspect(executor)))
            classes = _workflows.worker_classes(self._classes, disk_id, self._totals)
            offer = Offer(self._name, actions, self._slots, self._labels, classes)
            return await self._serve(executor, definitions, offer)

    async def _serve(self, executor: Executor, definitions: list[Registration], offer: Offer) -> int:
        link, loop = executor.link, asyncio.get_running_loop()

        def opened() -> None:
            thread.spawn(executor.cancel_ended_attempts())
            loop.call_soon_threadsafe(self._announce)

        async def serve() -> None:
            await link.put_workflows(definitions)
            checking = thread.spawn(executor.check_attempts_regularly())
            try:
                await link.serve(offer, opened, executor.receive)
            finally:
                checking.cancel()

        self._is_registering = True
        # It is no task, so it goes on when asyncio.run cancels all tasks, for example after sys.exit.
        serving = asyncio.wrap_future(thread.submit(serve()))
        sweeps = [asyncio.create_task(_sweep(self._instances))]
        sweeps += [asyncio.create_task(_sweep_often(one)) for one in self._instances if one.needs_quick_sweeps]
        with contextlib.suppress(asyncio.CancelledError):  # it is one more reason for the hand-over
            await _first(serving, self._must_stop.wait())
        deadline = time.monotonic() + self._drain_seconds
        for one in self._instances:
            one.begin_stop(deadline)
        is_reachable = False
        try:
            if not serving.done() and link.worker_id:
                is_reachable = await self._hand_over(executor, serving, deadline)
        finally:
            for sweep in sweeps:
                sweep.cancel()
            try:
                await self._end_work(executor, deadline)
                await thread.on_wire(link.leave(is_reachable=is_reachable))
            finally:
                has_failed = not serving.cancel()
        if unsaved := sum(one.unsaved_in_stop for one in self._instances):
            _log.error(f"keys that were not saved: {unsaved}")
        if has_failed and not is_reachable:
            _log.error(f"the worker stops, because the cluster refuses it: {serving.exception()}")
            raise ClusterError(f"the cluster refuses the worker {self._name}: {serving.exception()}")
        if has_failed:
            serving.exception()  # the stream of a worker that has left can end with an error
        return unsaved

    async def _hand_over(self, executor: Executor, serving: asyncio.Future[None], deadline: float) -> bool:
        """Drains this worker. It returns False if no node has answered in the end."""
        kept = ", ".join(cls.name for cls in self._classes.values() if cls.keeps_until_idle)
        serving_kept = f"serving the keys of {kept} until they are idle, and handing over any others"
        # An agent has its own time limits, and reports them.
        limit = "" if self._settings.is_under_agent else f", for up to {self._drain_seconds:.0f} s"
        _log.info(f"{serving_kept if kept else 'handing over the keys'}{limit}")
        link, began = executor.link, time.monotonic()

        def has_nothing_to_lose() -> bool:
            return not self._workflows and not executor.tasks and all(i.has_nothing_to_lose for i in self._instances)

        def rescue_if_needed() -> None:
            if draining.done():
                return
            asyncio.get_running_loop().call_later(_RESCUE_POLL_SECONDS, rescue_if_needed)
            now = time.monotonic()
            is_silent = now - max(began, link.drain_answered_at) >= _SILENCE_SECONDS
            if is_silent or deadline - now <= self._drain_seconds * _RESCUE_PART:
                self._start_rescues()

        draining = asyncio.wrap_future(thread.submit(link.drain(self._drain_seconds, has_nothing_to_lose)))
        rescue_if_needed()
        while not draining.done() and not serving.done():
            with contextlib.suppress(asyncio.CancelledError):  # only the drain timeout ends a hand-over
                await asyncio.wait([draining, serving], timeout=0.5, return_when=asyncio.FIRST_COMPLETED)
                if self._workflows:
                    await self._wait_briefly("evicting the durable tasks", executor.bridge().evict_waiting_tasks())
        if draining.cancel():
            return False
        if error := draining.exception():
            is_safe = all(one.has_nothing_to_lose for one in self._instances)
            outcome = "no instance has unsaved changes, but " if is_safe else ""
            (_log.warning if is_safe else _log.error)(f"{outcome}the keys can't be handed over: {error}")
        return error is None

    async def _end_work(self, executor: Executor, deadline: float) -> None:
        await thread.on_wire(executor.cancel_all())
        if rescues := self._start_rescues():
            await asyncio.wait(rescues, timeout=max(deadline - time.monotonic(), _MIN_RESCUE_SECONDS))
        closing = asyncio.gather(*(one.close_all() for one in self._instances))
        await self._wait_briefly("closing the instances", closing, _GRACE_SECONDS + _KILL_SECONDS * self._has_ports)
        self._report_remaining(_log.error)
        if _sdk.adapter_if_used():
            await self._wait_briefly("stopping the tasks", executor.bridge().stop())

    def _start_rescues(self) -> list[asyncio.Task[None]]:
        return [rescue for one in self._instances for rescue in one.start_rescues()]

    def _report_remaining(self, log: Log) -> None:
        for one in self._instances:
            one.report_remaining(log)

    async def _wait_briefly(self, step: str, work: Awaitable[Any], seconds: float | None = None) -> None:
        seconds = seconds or _GRACE_SECONDS
        done, pending = await asyncio.wait([asyncio.ensure_future(work)], timeout=seconds)
        if pending:
            self._has_stalled = True
            _log.warning(f"{step}: not finished after {seconds} s")
        elif error := done.pop().exception():
            _log.warning(f"{step}: {error!r}")

    def _announce(self) -> None:
        if not self._is_ready.is_set():
            self._is_ready.set()
            _log.info(f"the worker {self._name} ({self.id}) is waiting for tasks")

    def _count_task(self, count: int) -> None:
        if self._settings.max_tasks and count >= self._settings.max_tasks:
            self._must_stop.set()

    def _inspect(self, executor: Executor) -> tuple[str, dict[str, dict[str, int]], int]:
        used = executor.bridge().used_slots() if self._workflows else {}
        used["default"] = used.get("default", 0) + len(executor.tasks)
        used[_workflows.SHARED_SLOT_TYPE] = len(executor.shared_tasks)
        status = "HEALTHY" if executor.link.is_listening else "UNHEALTHY" if self._is_ready.is_set() else "STARTING"
        slots = {pool: {"used": used.get(pool, 0), "limit": limit} for pool, limit in self._slots.items()}
        if shared := slots.get(_workflows.SHARED_SLOT_TYPE):  # nodes can give the worker more than it has offered
            shared["limit"] = max(shared.values())
        return status, slots, sum(one.unsaved for one in self._instances)


def _choose_totals(worker: str, classes: Sequence[Class], resources: Mapping[str, float] | None) -> dict[str, int]:
    """Returns the total of each resource that the classes declare, in thousandths. It warns of likely mistakes."""
    given = _amounts.read_totals(resources)
    totals = {cls.resource.name: given.get(cls.resource.name, 0) for cls in classes if cls.resource}
    for name in given:
        if name not in totals:
            _log.warning(
                f"resources has {name!r}, but no class of the worker {worker} declares this resource; "
                f"its classes declare {', '.join(map(repr, totals)) or 'none'}"
            )
    for cls in classes:
        if cls.resource and not totals[cls.resource.name]:
            _log.warning(
                f"the worker {worker} gets no keys of {cls.type.__name__}, because it lacks the resource "
                f'{cls.resource.name!r}: pass resources={{"{cls.resource.name}": TOTAL}} to app.worker'
            )
    return totals


def _read_labels(labels: Sequence[Label]) -> dict[str, str | int]:
    for label in labels:
        key, value = getattr(label, "key", None), getattr(label, "value", None)
        is_valid_value = abs(value) < 2**31 if isinstance(value, int) else isinstance(value, str)
        if not isinstance(key, str) or not is_valid_value:
            raise TypeError(f"labels contains {label!r}: must be a WorkerLabel with a text or a number of 32 bits")
    return {label.key: label.value for label in labels}


@contextlib.asynccontextmanager
async def _open_lifespan(lifespan: Lifespan | None) -> AsyncIterator[Any]:
    """Unlike `asynccontextmanager`, it also runs the end of the lifespan after an error."""
    steps = lifespan() if lifespan else None
    value = await anext(steps, None) if steps else None
    try:
        yield value
    finally:
        if steps:
            await anext(steps, None)


async def _first(task: asyncio.Future[Any], other: Awaitable[Any]) -> None:
    """Waits until a task or some other work has ended. Only the other work is cancelled."""
    waiting = asyncio.ensure_future(other)
    try:
        await asyncio.wait([task, waiting], return_when=asyncio.FIRST_COMPLETED)
    finally:
        waiting.cancel()


async def _sweep(instances: list[Instances]) -> None:
    while True:
        await asyncio.sleep(_SWEEP_SECONDS)
        for one in instances:
            await one.sweep_idle()


async def _sweep_often(instances: Instances) -> None:
    while True:
        await asyncio.sleep(_QUICK_SWEEP_SECONDS)
        await instances.sweep_unused()
