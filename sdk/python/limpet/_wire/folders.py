"""The library's side of the companion's lines about folders. The companion has the locks and all rules.

`Folders` remembers each folder from its line `open` until its line `close`, because a companion can die at any time.
Its successor locks the answered folders again, and gets the unanswered requests again (`requests`).
"""

import asyncio
import contextlib
from collections.abc import Callable
from pathlib import Path

from limpet._errors import NonRetryableError
from limpet._wire.requests import Line, Requests, new_id


class Folders:
    """Any thread can call the methods. They never wait for the companion's pipe."""

    def __init__(self, requests: Requests) -> None:
        self._requests = requests  # its lock also covers the following fields
        self._open: dict[int, CompanionFolder] = {}
        self._on_all_closed: Callable[[], object] | None = None

    async def open(self, space: str, key: str, fence: int, on_lost: Callable[[], object]) -> "CompanionFolder | None":
        """Waits for the lock of a key's folder. It returns None if the worker no longer holds the key."""
        folder = CompanionFolder(self, {"id": new_id(), "space": space, "key": key, "fence": fence}, on_lost)
        with self._requests.lock:
            self._open[folder.id] = folder
        is_open = False
        try:
            is_open = await self.ask(folder, {"open": folder.fields})
        finally:
            if not is_open:
                folder.close()
        return folder if is_open else None

    async def ask(self, folder: "CompanionFolder", line: Line) -> bool:
        """Sends a request, and returns False if the answer is `is_stale`."""
        answer = await asyncio.wrap_future(self._requests.ask(folder.id, line, folder.note_answer))
        if "error" in answer:
            raise (NonRetryableError if answer.get("is_final") else OSError)(answer["error"])
        return not answer.get("is_stale")

    def close(self, folder: "CompanionFolder") -> None:
        with self._requests.lock:
            if self._open.pop(folder.id, None) is None:
                return
            self._requests.finish(folder.id, {"error": "the folder is closed"})
            self._requests.send({"close": folder.id})
            callback = None if self._open else self._on_all_closed
        if callback:
            callback()

    def defer_until_closed(self, callback: Callable[[], object]) -> bool:
        """Calls a function when the last folder is closed. If none is open, it only returns False."""
        with self._requests.lock:
            self._on_all_closed = callback if self._open else None
            return bool(self._open)

    def describe(self) -> list[Line]:
        """Returns the folders that a successor must lock again. The caller must hold the lock of the requests."""
        locked = (folder for folder in self._open.values() if folder.given_path and not folder.is_lost)
        return [{**folder.fields, "path": folder.given_path} for folder in locked]

    def mark_lost(self, id: int) -> None:
        with self._requests.lock:
            if folder := self._open.get(id):
                folder.is_lost = True
                self._requests.finish(id, {"error": "another process has locked the folder"})
                with contextlib.suppress(RuntimeError):  # the loop is closed
                    folder.loop.call_soon_threadsafe(folder.on_lost)


class CompanionFolder:
    """Implements `LockedFolder`."""

    def __init__(self, folders: Folders, fields: Line, on_lost: Callable[[], object]) -> None:
        self._folders = folders
        self.id: int = fields["id"]
        self.fields = fields
        self.loop, self.on_lost = asyncio.get_running_loop(), on_lost
        self.given_path = ""
        self.is_new = self.is_lost = False

    @property
    def path(self) -> Path:
        return Path(self.given_path)

    async def mark_loaded(self) -> bool:
        return await self._folders.ask(self, {"loaded": self.id})

    def close(self) -> None:
        self._folders.close(self)

    def note_answer(self, answer: Line) -> None:
        if answer.get("path"):
            self.given_path, self.is_new = answer["path"], bool(answer.get("is_new"))
