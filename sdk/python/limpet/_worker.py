"""The worker of an app: the SDK's worker, with a hand-over of the keys before it stops.

On SIGTERM, the SDK stops taking tasks at once, so no free run could save a key. This worker therefore replaces the
SDK's signal handler, drains itself, and only then calls the SDK's handler. The SDK's listener process ignores SIGTERM
and SIGINT, so the signal can also go to the whole process group.
"""

import asyncio
import contextlib
import functools
import math
import os
import queue
import signal
import time
from collections.abc import AsyncGenerator, Callable, Sequence
from datetime import timedelta
from types import FrameType
from typing import Any

from hatchet_sdk import Hatchet, WorkerLabel
from hatchet_sdk.runnables.workflow import BaseWorkflow

from limpet import _workflows
from limpet._declare import Class
from limpet._http import Api, UnavailableError
from limpet._instances import Instances, logger

Lifespan = Callable[[], AsyncGenerator[Any, Any]]

_SWEEP_SECONDS = 60
_POLL_SECONDS = 0.2
# Wrappers such as `timeout` and `uv run` pass on a signal that the process group has received too.
_SAME_SIGNAL_SECONDS = 0.5


class Worker:
    """Serves stateful classes and ordinary workflows. `App.worker` creates it."""

    def __init__(
        self,
        hatchet: Hatchet,
        name: str,
        *,
        classes: Sequence[Class],
        workflows: Sequence[BaseWorkflow[Any]],
        slots: int | None,
        durable_slots: int | None,
        labels: Sequence[WorkerLabel],
        lifespan: Lifespan | None,
        drain_timeout: timedelta,
    ) -> None:
        if hatchet.config.terminate_worker_after_num_tasks and classes:
            raise ValueError(
                f"terminate_worker_after_num_tasks is {hatchet.config.terminate_worker_after_num_tasks}: "
                "must not be set, because the SDK would stop without saving the keys"
            )
        self._api = Api(hatchet.config)
        self._user_lifespan = lifespan
        self._drain_timeout = drain_timeout
        self._instances: list[Instances] = []
        self._id: str | None = None
        self._loop: asyncio.AbstractEventLoop | None = None  # set when the worker can get tasks
        self._stop_requested = asyncio.Event()
        self._signalled_at: float | None = None
        self._unsaved_keys = 0

        all_workflows, all_labels = list(workflows), list(labels)
        for cls in classes:
            instances = Instances(cls, functools.partial(self._find_stale, _workflows.key_space(hatchet, cls)))
            self._instances.append(instances)
            all_workflows += [_workflows.method_workflow(hatchet, cls, m, instances) for m in cls.methods.values()]
            all_workflows.append(_workflows.free_workflow(hatchet, cls, instances))
            label = _workflows.label(hatchet, cls)
            if any(given.key == label.key for given in labels):
                raise ValueError(f"labels contains {label.key!r}: set max_keys, idle and age in @app.stateful instead")
            all_labels.append(label)
        # The SDK installs its signal handlers when it creates a worker, so that must wait until start.
        self._create_sdk_worker = functools.partial(
            hatchet.worker,
            name,
            slots=slots,
            durable_slots=durable_slots,
            labels=all_labels,
            workflows=all_workflows,
            lifespan=self._lifespan,
        )

    def start(self) -> None:
        """Runs the worker in the main thread until SIGTERM or SIGINT. It exits with 1 if keys were not saved."""
        self._sdk_worker = self._create_sdk_worker()
        self._sdk_signal_handler: Any = signal.signal(signal.SIGTERM, self._on_signal)
        signal.signal(signal.SIGINT, self._on_signal)
        self._sdk_worker.start()
        if self._unsaved_keys:
            logger.error("keys that were not saved: %d", self._unsaved_keys)
            raise SystemExit(1)

    async def _lifespan(self) -> AsyncGenerator[Any, Any]:
        """Runs inside the user's lifespan, so that `close` can still use its resources."""
        user = self._user_lifespan() if self._user_lifespan else None
        value = await anext(user, None) if user else None
        background = [asyncio.create_task(self._sweep()), asyncio.create_task(self._stop_on_request())]
        self._loop = asyncio.get_running_loop()
        if hasattr(signal, "pthread_sigmask"):  # not on Windows
            # The SDK spawns its listener next, which ignores signals only after its imports. It inherits this mask.
            mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM, signal.SIGINT])
            self._loop.call_soon(signal.pthread_sigmask, signal.SIG_SETMASK, mask)
        yield value
        for task in background:
            task.cancel()
        for instances in self._instances:
            await instances.close_all()
        if user:
            await anext(user, None)

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        if self._signalled_at is None:
            self._signalled_at = time.monotonic()
            if self._loop is None:
                raise SystemExit(0)
            self._loop.call_soon_threadsafe(self._stop_requested.set)
        # An agent passes on its own signal after its drain, and kills the program itself after a second one.
        elif time.monotonic() - self._signalled_at > _SAME_SIGNAL_SECONDS and not os.environ.get("LIMPET_AGENT"):
            os.write(2, b"limpet: second signal; stopping without saving the remaining keys\n")
            os._exit(1)  # the listener process notices this, and ends too

    async def _stop_on_request(self) -> None:
        await self._stop_requested.wait()
        logger.info("handing over the keys; a second signal stops at once")
        try:
            self._unsaved_keys = await self._hand_over()
        except Exception as error:
            logger.error("can't hand over the keys: %s", error)
            self._unsaved_keys = sum(len(instances.loaded()) for instances in self._instances)
        self._sdk_signal_handler(signal.SIGTERM, None)

    async def _hand_over(self) -> int:
        """Drains this worker, and returns the number of keys that were not saved."""
        deadline = time.monotonic() + self._drain_timeout.total_seconds()
        while True:
            left = deadline - time.monotonic()
            try:
                drain = await self._api.hand_over(self._worker_id(), max(1, math.ceil(left)))
                if drain["drained"] or left <= 0:
                    return int(drain.get("unsavedKeys", 0) + drain.get("stickyKeys", 0))
            except UnavailableError:
                if left <= 0:
                    raise
            await asyncio.sleep(_POLL_SECONDS)

    async def _sweep(self) -> None:
        while True:
            await asyncio.sleep(_SWEEP_SECONDS)
            for instances in self._instances:
                await instances.sweep_idle()

    async def _find_stale(self, space: str, fences: dict[str, int]) -> list[str]:
        return await self._api.stale_keys(self._worker_id(), space, fences)

    def _worker_id(self) -> str:
        # The SDK has no public way to get the ID outside a task. Its listener process puts the ID into this queue.
        ids = self._sdk_worker._worker_id_queue
        if self._id is None:
            with contextlib.suppress(queue.Empty):
                self._id = ids.get_nowait()
                ids.put(self._id)  # the SDK reads it when it stops
        if self._id is None:
            raise UnavailableError("the worker has not registered yet")
        return self._id
