"""Locks by name, which exist only while a task holds them or waits for them."""

import asyncio
import contextlib
from collections import Counter
from collections.abc import AsyncIterator


class Lines:
    def __init__(self) -> None:
        self._locks: dict[str, asyncio.Lock] = {}
        self._users: Counter[str] = Counter()

    def __contains__(self, name: str) -> bool:
        return name in self._locks

    @contextlib.asynccontextmanager
    async def wait(self, name: str) -> AsyncIterator[None]:
        """Tasks enter the block one at a time, in the order in which they have come."""
        self._users[name] += 1
        try:
            async with self._locks.setdefault(name, asyncio.Lock()):
                yield
        finally:
            self._users[name] -= 1
            if not self._users[name]:
                del self._users[name], self._locks[name]
