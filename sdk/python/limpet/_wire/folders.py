"""The library's side of the companion's lines about folders. The companion has the locks and all rules.

`Folders` remembers each folder from its line `open` until its line `close`, because a companion can die at any time.
Its successor locks the answered folders again, and gets the unanswered requests again.
"""

import asyncio
import concurrent.futures
import contextlib
import itertools
import threading
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from limpet._errors import NonRetryableError

Line = Mapping[str, Any]

_ids = itertools.count(1)


class Folders:
    """Any thread can call the methods. They never wait for the companion's pipe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # for the following fields, and for the requests of all folders
        self._open: dict[int, CompanionFolder] = {}
        self._write: Callable[[Line], object] = lambda _: None
        self._on_all_closed: Callable[[], object] | None = None

    async def open(self, space: str, key: str, fence: int, on_lost: Callable[[], object]) -> "CompanionFolder | None":
        """Waits for the lock of a key's folder. It returns None if the worker no longer holds the key."""
        folder = CompanionFolder(self, {"id": next(_ids), "space": space, "key": key, "fence": fence}, on_lost)
        with self._lock:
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
        answered: concurrent.futures.Future[Line] = concurrent.futures.Future()
        with self._lock:
            folder.request = line, answered
            self._write(line)
        answer = await asyncio.wrap_future(answered)
        if "error" in answer:
            raise (NonRetryableError if answer.get("is_final") else OSError)(answer["error"])
        return not answer.get("is_stale")

    def close(self, folder: "CompanionFolder") -> None:
        with self._lock:
            if self._open.pop(folder.id, None) is None:
                return
            self._write({"close": folder.id})
            callback = None if self._open else self._on_all_closed
        if callback:
            callback()

    def defer_until_closed(self, callback: Callable[[], object]) -> bool:
        """Calls a function when the last folder is closed. If none is open, it only returns False."""
        with self._lock:
            self._on_all_closed = callback if self._open else None
            return bool(self._open)

    def connect(self, first_line: Line, write: Callable[[Line], object]) -> None:
        """Sends a new companion its first line, and the unanswered requests. `write` must not block."""
        with self._lock:
            self._write = write
            folders = [folder for folder in self._open.values() if not folder.is_lost]
            locked = [{**folder.fields, "path": folder.given_path} for folder in folders if folder.given_path]
            write({**first_line, "folders": locked})
            for folder in folders:
                if folder.request:
                    write(folder.request[0])

    def receive(self, line: Line) -> None:
        with self._lock:
            if (answer := line.get("answer")) and (folder := self._open.get(answer["id"])):
                if answer.get("path"):
                    folder.given_path, folder.is_new = answer["path"], bool(answer.get("is_new"))
                folder.finish_request(answer)
            if folder := self._open.get(line.get("lost", 0)):
                folder.is_lost = True
                folder.finish_request({"error": "another process has locked the folder"})
                with contextlib.suppress(RuntimeError):  # the loop is closed
                    folder.loop.call_soon_threadsafe(folder.on_lost)


class CompanionFolder:
    """Implements `LockedFolder`."""

    def __init__(self, folders: Folders, fields: Line, on_lost: Callable[[], object]) -> None:
        self._folders = folders
        self.id: int = fields["id"]
        self.fields = fields
        self.loop, self.on_lost = asyncio.get_running_loop(), on_lost
        self.request: tuple[Line, concurrent.futures.Future[Line]] | None = None  # until it is answered
        self.given_path = ""
        self.is_new = self.is_lost = False

    @property
    def path(self) -> Path:
        return Path(self.given_path)

    async def mark_loaded(self) -> bool:
        return await self._folders.ask(self, {"loaded": self.id})

    def close(self) -> None:
        self._folders.close(self)

    def finish_request(self, answer: Line) -> None:
        request, self.request = self.request, None
        if request and request[1].set_running_or_notify_cancel():
            request[1].set_result(answer)
