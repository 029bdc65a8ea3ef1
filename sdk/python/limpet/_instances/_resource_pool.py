"""Counts the amounts that the instances of one worker hold of one resource.

The cluster decides which keys fit. But it frees the amounts of a lost worker without a free run, and that worker can
return with its old instances in memory. So a load that the cluster has granted still waits until the amount is free in
this process. Usually it is, and the load doesn't wait.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable

from limpet._base import _log
from limpet._base._amounts import Amount

_SWEEP_PAUSE_SECONDS = 1


class ResourcePool:
    """All classes of a worker with the same resource share a pool. `total` and `held` are in thousandths."""

    def __init__(self, total: float = math.inf) -> None:
        self._total = total
        self.held = 0
        # Each class adds a function that closes its unused instances whose keys have left.
        self.sweeps: list[Callable[[], Awaitable[None]]] = []

    async def hold(self, amount: Amount, title: str) -> "HeldAmount":
        """Waits until an amount is free, and holds it. `title` names the new instance in the log."""
        if not await self._make_room(amount.thousandths):
            _log.warning(f"{title} waits for its resource until instances whose keys have left this worker are closed")
            while not await self._make_room(amount.thousandths):
                await asyncio.sleep(_SWEEP_PAUSE_SECONDS)
        self.held += amount.thousandths
        return HeldAmount(self, amount)

    async def _make_room(self, thousandths: int) -> bool:
        for sweep in self.sweeps:
            if self.held + thousandths > self._total:
                await asyncio.shield(sweep())  # the end of the call must not wait for another key's `close`
        return self.held + thousandths <= self._total


class HeldAmount:
    def __init__(self, pool: ResourcePool, amount: Amount) -> None:
        self._pool: ResourcePool | None = pool
        self.given, self._thousandths = amount

    def release(self) -> None:
        """Returns the amount to its pool. A second call has no effect."""
        if self._pool:
            self._pool.held -= self._thousandths
            self._pool = None
