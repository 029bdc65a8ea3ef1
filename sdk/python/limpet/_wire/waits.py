"""Reports which calls the methods of a worker wait for, so that the cluster can find keys that wait for each other."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import TypeVar

from limpet._errors import CircleError, ClusterError
from limpet._wire.messages import Message
from limpet._wire.thread import spawn

T = TypeVar("T")

_TICK_SECONDS = 0.1  # most waits are shorter, and are never reported
_REPEAT_SECONDS = 1
_MAX_WAITS = 1000


@dataclass(eq=False)
class _Wait:
    fields: dict[str, str]
    limit: asyncio.Timeout
    circle: list[str] = field(default_factory=list)


class Waits:
    def __init__(self, report: Callable[[list[dict[str, str]]], Awaitable[Message]]) -> None:
        self._report = report
        self._waits: dict[_Wait, None] = {}  # in the order of their starts
        self._is_reporting = False

    async def watch(self, task_run_id: str, key: str, run_id: str, work: Awaitable[T]) -> T:
        """Awaits work, which ends with a run. It raises `CircleError` if this wait closes a circle."""
        wait = _Wait({"task_run_id": task_run_id, "key": key, "run_id": run_id}, asyncio.timeout(None))
        if not self._is_reporting:
            self._is_reporting = True
            spawn(self._report_regularly())
        try:
            async with wait.limit:
                self._waits[wait] = None
                return await work
        except TimeoutError:
            raise CircleError(run_id, wait.circle) from None
        finally:
            self._waits.pop(wait, None)

    async def _report_regularly(self) -> None:
        reported: list[_Wait] = []
        reported_at = 0.0
        while self._waits or reported:
            earlier = list(self._waits)
            await asyncio.sleep(_TICK_SECONDS)
            lasting = [wait for wait in earlier if wait in self._waits][-_MAX_WAITS:]
            is_repeat_due = bool(lasting) and time.monotonic() - reported_at >= _REPEAT_SECONDS
            if lasting == reported and not is_repeat_due:
                continue
            reported, reported_at = lasting, time.monotonic()
            try:
                answer = await self._report([wait.fields for wait in lasting])
            except ClusterError:
                continue
            circles = {(found.wait.task_run_id, found.wait.run_id): found.keys for found in answer.circles}
            for wait in lasting:
                keys = circles.get((wait.fields["task_run_id"], wait.fields["run_id"]))
                if keys and wait in self._waits and not wait.circle:
                    wait.circle = list(keys)
                    wait.limit.reschedule(0)
        self._is_reporting = False
