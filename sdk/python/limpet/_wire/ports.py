"""The library's side of the companion's lines about ports. The companion has the numbers, processes and tunnels.

`Ports` remembers the ports of each instance from `open_ports` until `close_ports`. The processes die with a companion.
Its successor reserves the same numbers, and the next request repeats its port's latest `start`. If `load` has
awaited that start, the successor reports the server's end instead, and the library replaces the instance.
"""

import asyncio
import contextlib
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from datetime import timedelta
from typing import Any

from limpet._declare import PortOptions
from limpet._task import Command
from limpet._threads import finish
from limpet._wire.requests import Line, Requests, new_id

_MILLISECOND = timedelta(milliseconds=1)
# A companion that is frozen or can't restart may delay `save` by this much.
_DRAIN_MARGIN_SECONDS = 1
# The companion kills the processes after 5 s, so this limit matters only if it is frozen, or a process can't die.
_CLOSE_SECONDS = 15

_CLOSED = "its instance is closed"
_LOST = "its instance has lost its ports while the companion restarted"


class Ports:
    """Any thread can call the methods. They never wait for the companion's pipe."""

    def __init__(self, requests: Requests) -> None:
        self.requests = requests  # its lock also covers `opened`, and the fields of its values
        self.opened: dict[int, CompanionPorts] = {}

    async def open(
        self, space: str, key: str, fence: int, declared: Mapping[str, PortOptions], folder_id: int
    ) -> "CompanionPorts":
        """Reserves the numbers of an instance. It raises `OSError` if the companion can't."""
        fields = {"id": new_id(), "space": space, "key": key, "fence": fence, "folder": folder_id}
        ports = CompanionPorts(self, fields, declared)
        try:
            await ports.reserve()
        except (OSError, asyncio.CancelledError):
            await finish(ports.close(seconds=None))  # the next attempt can have the same fence
            raise
        return ports

    def describe(self) -> list[Line]:
        """Returns the instances that a successor must restore. The caller must hold the lock of the requests."""
        return [ports.describe() for ports in self.opened.values() if ports.numbers and not ports.is_lost]

    def mark_lost(self, id: int) -> None:
        with self.requests.lock:
            if ports := self.opened.get(id):
                ports.is_lost = ports.needs_reload = True
                ports.refuse_requests(_LOST)

    def mark_ended(self, id: int) -> None:
        """Notes the end of a server that the instance's `load` has awaited."""
        with self.requests.lock:
            if ports := self.opened.get(id):
                ports.needs_reload = True

    def close_all(self) -> None:
        """Starts to close the ports of the remaining instances."""
        with self.requests.lock:
            for ports in list(self.opened.values()):
                ports.begin_close()


class CompanionPorts:
    """Implements `OpenPorts`."""

    def __init__(self, owner: Ports, fields: Line, declared: Mapping[str, PortOptions]) -> None:
        self.numbers: Mapping[str, int] = {}
        self.is_ready = self.is_lost = self.needs_reload = False
        self._is_loading = True
        self._owner, self._requests = owner, owner.requests
        self._id: int = fields["id"]
        self._fields = fields
        self._specs: dict[str, dict[str, Any]] = {
            name: {"name": name, "grace_ms": options.grace // _MILLISECOND, "address": options.address}
            for name, options in declared.items()
        }
        self._latest_starts: dict[str, int] = {}  # the ID of each port's latest start
        self._commands: dict[str, Line] = {}  # of the latest starts, unless a successor gets their own lines
        self._unanswered: set[int] = set()
        self._refusal = ""
        self._closed: Future[Line] | None = None

    async def reserve(self) -> None:
        def note_numbers(answer: Line) -> None:
            self.numbers = answer.get("numbers", {})

        ports = list(self._specs.values())
        with self._requests.lock:
            self._owner.opened[self._id] = self
            answered = self._ask(self._id, {"open_ports": {**self._fields, "ports": ports}}, note_numbers)
        await _wait_for_success(answered)

    async def start(self, name: str, command: Command, wait: bool) -> None:
        id, is_in_load = new_id(), wait and self._is_loading

        def note_command(answer: Line) -> None:
            if self._latest_starts[name] == id:
                self._commands[name] = {**command._asdict(), "in_load": is_in_load and "error" not in answer}

        fields = {"id": id, "instance": self._id, "port": name, "no_wait": not wait, "in_load": is_in_load}
        with self._requests.lock:
            self._latest_starts[name] = id
            self._commands.pop(name, None)
            answered = self._ask(id, {"start": fields | command._asdict()}, note_command)
        try:
            await _wait_for_success(answered)
        except asyncio.CancelledError:
            with self._requests.lock:
                if wait and not answered.done():
                    # If the process already listens, it stays, and the answer that is under way corrects this note.
                    note_command({"error": "cancelled"})
                    self._requests.withdraw(id)
                    self._requests.send({"cancel_start": id})
            raise

    async def read_output(self, name: str) -> str:
        id = new_id()
        with self._requests.lock:
            answered = self._ask(id, {"port_output": {"id": id, "instance": self._id, "port": name}})
        return str((await _wait_for_success(answered)).get("output", ""))

    def note_call_end(self) -> None:
        self._requests.send({"call_ended": self._id})

    async def mark_ready(self) -> None:
        with self._requests.lock:
            self.is_ready, self._is_loading = True, False
            written = self._ask(new_id(), {"ports_ready": self._id}, needs_answer=False)
        await _wait_for_success(written)

    async def drain(self, seconds: float) -> None:
        id, timeout_ms = new_id(), round(seconds * 1000)
        with self._requests.lock:
            self.is_ready = False
            answered = self._ask(id, {"drain_ports": {"id": id, "instance": self._id, "timeout_ms": timeout_ms}})
        grace_ms = max(spec["grace_ms"] for spec in self._specs.values())
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(min(seconds, grace_ms / 1000) + _DRAIN_MARGIN_SECONDS):
                    await asyncio.wrap_future(answered)
        finally:
            self._requests.finish(id, {})

    async def close(self, seconds: float | None = _CLOSE_SECONDS) -> None:
        await asyncio.wait([asyncio.wrap_future(self.begin_close())], timeout=seconds)

    def begin_close(self) -> Future[Line]:
        with self._requests.lock:
            if self._closed is None:
                del self._owner.opened[self._id]
                self.refuse_requests(_CLOSED)
                id = new_id()
                self._closed = self._requests.ask(id, {"close_ports": {"id": id, "instance": self._id}})
            return self._closed

    def refuse_requests(self, reason: str) -> None:
        """Fails the unanswered requests and all later ones. The caller must hold the lock of the requests."""
        self._refusal = reason
        for id in list(self._unanswered):
            self._requests.finish(id, {"error": reason})

    def describe(self) -> Line:
        ports = [
            {**spec, "number": self.numbers[name]} | ({"start": self._commands[name]} if name in self._commands else {})
            for name, spec in self._specs.items()
        ]
        return {**self._fields, "ports": ports, "is_ready": self.is_ready and not self.needs_reload}

    def _ask(
        self, id: int, line: Line, on_answer: Callable[[Line], object] | None = None, *, needs_answer: bool = True
    ) -> Future[Line]:
        def note_answer(answer: Line) -> None:
            self._unanswered.discard(id)
            if on_answer:
                on_answer(answer)

        if self._refusal:
            refused: Future[Line] = Future()
            refused.set_result({"error": self._refusal})
            return refused
        self._unanswered.add(id)
        return self._requests.ask(id, line, note_answer, needs_answer=needs_answer)


async def _wait_for_success(answered: Future[Line]) -> Line:
    if "error" in (answer := await asyncio.wrap_future(answered)):
        raise OSError(answer["error"])
    return answer
