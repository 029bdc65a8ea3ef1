"""Counts the amounts that the instances of one worker hold of one resource.

The cluster decides which keys fit. But it frees the amounts of a lost worker without a free run, and that worker can
return with its old instances in memory. So a load that the cluster has granted still waits until the amount is free in
this process. Usually it is, and the load doesn't wait.

The wait has a limit, because only a failed load sends the key to another worker. A call that times out leaves it here.

A model that is part of a cycle, as after a patch of its `forward`, outlives its instance until the garbage collector
runs, which knows nothing of a GPU. So a load that needs the amount of a closed instance runs the collector first.
"""

import asyncio
import gc
import math
from collections.abc import Callable, Coroutine

from limpet._base import _log
from limpet._base._amounts import PER_UNIT, Amount
from limpet._errors import HookError

_MAX_WAIT_SECONDS = 20

Sweep = Callable[[], Coroutine[None, None, None]]


class ResourcePool:
    """All classes of a worker with the same resource share a pool. `total` and `held` are in thousandths."""

    def __init__(self, total: float = math.inf) -> None:
        self._total = total
        self.held = 0
        self._uncollected = 0  # released since the collector has last run
        # Each class adds a function that closes its unused instances whose keys have left.
        self.sweeps: list[Sweep] = []
        self._sweeping: dict[Sweep, asyncio.Task[None]] = {}

    async def hold(self, name: str, amount: Amount, title: str) -> "HeldAmount":
        """Waits until an amount of the resource `name` is free, and holds it for the instance `title`.

        It raises HookError after `_MAX_WAIT_SECONDS`.
        """
        if not self._fits(amount) and not await self._wait_for_room(amount, title):
            _log.error(message := f"load of {title} failed: {self._describe_shortage(name, amount)}")
            raise HookError(message)
        self.held += amount.thousandths
        if self.held + self._uncollected > self._total:
            self._uncollected = 0
            gc.collect()
        return HeldAmount(self, amount)

    def release(self, amount: "HeldAmount") -> None:
        self.held -= amount.thousandths
        self._uncollected += amount.thousandths

    def _fits(self, amount: Amount) -> bool:
        return self.held + amount.thousandths <= self._total

    async def _wait_for_room(self, amount: Amount, title: str) -> bool:
        """Sweeps once a second. The sweeps run in their own tasks, because another key's `close` may never return."""
        clock = asyncio.get_running_loop().time
        began = clock()
        for second in range(1, _MAX_WAIT_SECONDS + 1):
            for sweep in self.sweeps:
                if sweep not in self._sweeping or self._sweeping[sweep].done():
                    self._sweeping[sweep] = asyncio.create_task(sweep())
            await asyncio.wait(self._sweeping.values(), timeout=began + second - clock())
            if self._fits(amount):
                return True
            if second == 1:
                _log.warning(
                    f"{title} waits for its resource until instances whose keys have left this worker are closed"
                )
            await asyncio.sleep(began + second - clock())
            if self._fits(amount):
                return True
        return False

    def _describe_shortage(self, name: str, amount: Amount) -> str:
        needed, held, total = (f"{n / PER_UNIT:.15g}" for n in (amount.thousandths, self.held, self._total))
        return (
            f"it has waited {_MAX_WAIT_SECONDS} s for {needed} of the resource {name}, but {held} of the worker's "
            f"total of {total} is still held by other keys; look for a method or hook that doesn't return"
        )


class HeldAmount:
    def __init__(self, pool: ResourcePool, amount: Amount) -> None:
        self._pool: ResourcePool | None = pool
        self.given, self.thousandths = amount

    def release(self) -> None:
        """Returns the amount to its pool. A second call has no effect."""
        if self._pool:
            self._pool.release(self)
            self._pool = None
