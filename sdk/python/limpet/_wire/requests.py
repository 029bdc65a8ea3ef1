"""The lines to the companion that await an answer. Folders and ports share them, and the numbers that identify them.

A companion can die at any time. Its successor gets the open folders and ports in its first line, and then the
unanswered lines in their original order. One lock covers both, so each change reaches the successor exactly once.
"""

import itertools
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Any

Line = Mapping[str, Any]
# Queues a line, or a function that runs when the earlier lines are written. It must not block.
Write = Callable[[Line | Callable[[], object]], object]

new_id = itertools.count(1).__next__


@dataclass
class _Request:
    line: Line | None  # None if a successor must not get the line
    answered: Future[Line]
    on_answer: Callable[[Line], object] | None
    needs_answer: bool


class Requests:
    """Any thread can call the methods. They never wait for the companion's pipe."""

    def __init__(self) -> None:
        self.lock = threading.RLock()  # for the following fields, and for the open folders and ports
        self._unanswered: dict[int, _Request] = {}
        self._write: Write = lambda _: None
        self._has_ended = False

    def send(self, line: Line) -> None:
        """Sends a line that has no answer, and that a successor doesn't need."""
        with self.lock:
            self._write(line)

    def ask(
        self, id: int, line: Line, on_answer: Callable[[Line], object] | None = None, *, needs_answer: bool = True
    ) -> Future[Line]:
        """Sends a request, and returns its future, which can't be cancelled. `on_answer` runs first, under the lock.

        Without `needs_answer`, the request ends as soon as its line is written.
        """
        request = _Request(line, Future(), on_answer, needs_answer)
        request.answered.set_running_or_notify_cancel()
        with self.lock:
            self._unanswered[id] = request
            if self._has_ended:
                self.end()
            else:
                self._write_request(id, request)
        return request.answered

    def finish(self, id: int, answer: Line) -> None:
        """Ends a request with an answer of the companion or of the library. It ignores an unknown ID."""
        with self.lock:
            if request := self._unanswered.pop(id, None):
                if request.on_answer:
                    request.on_answer(answer)
                request.answered.set_result(answer)

    def withdraw(self, id: int) -> None:
        """Keeps a request from all successors. The current companion can still answer it."""
        with self.lock:
            if request := self._unanswered.get(id):
                request.line = None

    def connect(self, first_line: Line, write: Write) -> None:
        """Sends a new companion its first line, and the unanswered requests."""
        with self.lock:
            self._write = write
            write(first_line)
            for id, request in self._unanswered.items():
                self._write_request(id, request)

    def end(self) -> None:
        """Fails the unanswered requests and all later ones, because no further companion starts."""
        with self.lock:
            self._has_ended = True
            for id in list(self._unanswered):
                self.finish(id, {"error": "the worker has stopped"})

    def _write_request(self, id: int, request: _Request) -> None:
        if request.line:
            self._write(request.line)
        if not request.needs_answer:
            self._write(lambda: self.finish(id, {}))
