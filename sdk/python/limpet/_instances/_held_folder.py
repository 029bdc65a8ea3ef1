"""Keeps the folder of an instance locked until the last code of that instance has ended.

    open --> __init__, load --> mark a new folder as loaded --> methods --> close --> unlock

The folder is opened with the final fence, and only its call waits for the lock. Unlike `load`, that wait doesn't go on
after the call. A new folder is marked before any method runs, because an unmarked folder is discarded with its files.

A method that ignores its cancellation can outlive `close`. It may still write files, so the next instance must wait.
"""

import asyncio
from typing import Any

from limpet._task import LockedFolder


class HeldFolder:
    def __init__(self, locked: LockedFolder) -> None:
        self.locked = locked
        self._users: set[asyncio.Task[Any]] = set()
        self._is_released = False

    def keep_for(self, user: asyncio.Task[Any]) -> None:
        """Keeps the lock at least until a task has ended."""
        self._users.add(user)
        user.add_done_callback(self._remove_user)

    def release(self) -> None:
        """Unlocks the folder as soon as no task uses it. A second call has no effect."""
        self._is_released = True
        if not self._users:
            self.locked.close()

    def _remove_user(self, user: asyncio.Task[Any]) -> None:
        self._users.discard(user)
        if self._is_released:
            self.release()
