"""The ports of a `FakeCluster`: real processes on loopback, without a proxy in front of them."""

import asyncio
import atexit
import contextlib
import math
import os
import random
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable

from limpet._task import Command

_HOST = "127.0.0.1"
_NUMBERS = range(20_000, 30_000)
_POLL_SECONDS = 0.01
_TERM_SECONDS = 5
_REQUEST_SECONDS = 60
_OUTPUT_SECONDS = 10
_OUTPUT_BYTES = 64 << 10
_ERROR_BYTES = 4096


class FakePorts:
    """Implements `OpenPorts`."""

    def __init__(self, names: Iterable[str]) -> None:
        self.is_ready = self._has_lost_server = False
        self._is_loading = True
        self._ports = {name: _Port() for name in names}
        self.numbers = {name: port.number for name, port in self._ports.items()}
        atexit.register(self.kill)  # the program can end without closing its cluster

    @property
    def needs_reload(self) -> bool:
        return self._has_lost_server or any(port.has_lost_server for port in self._ports.values())

    async def start(self, name: str, command: Command, wait: bool) -> None:
        port, is_in_load = self._ports[name], self._is_loading
        self._has_lost_server = not is_in_load and self.needs_reload
        port.is_awaited_by_load = False
        while port.process:
            await port.end()
        port.launch(command)
        process = port.process
        if wait:
            try:
                await port.wait_until_listening(math.inf)
            except BaseException:
                if port.process is process:
                    port.kill()
                raise
            port.is_awaited_by_load = is_in_load

    async def wait_for_server(self, name: str) -> None:
        """Acts like a request: it starts a process again that has ended, and raises `OSError` unless it listens."""
        if (port := self._ports[name]).command:
            if not port.is_running() and not port.is_awaited_by_load:
                port.launch(port.command)
            await port.wait_until_listening(_REQUEST_SECONDS)

    async def read_output(self, name: str) -> str:
        port = self._ports[name]
        if port.is_running() and not port.has_listened:
            with contextlib.suppress(OSError):
                await port.wait_until_listening(_OUTPUT_SECONDS)
        return port.read_output(_OUTPUT_BYTES)

    def note_call_end(self) -> None:
        pass  # the fake has no pauses between starts

    async def mark_ready(self) -> None:
        self.is_ready, self._is_loading = True, False

    async def drain(self, seconds: float) -> None:
        is_repeated, self.is_ready = not self.is_ready, False
        for name, port in self._ports.items():
            if is_repeated and not self.needs_reload and not port.is_running():  # the failed `save` may need it
                with contextlib.suppress(OSError):
                    await self.wait_for_server(name)

    async def close(self) -> None:
        for port in self._ports.values():
            port.is_closed = True
        try:
            await asyncio.gather(*(port.end() for port in self._ports.values()))
        finally:
            self.kill()

    def kill(self) -> None:
        """Closes the ports at once, as the death of a worker does."""
        atexit.unregister(self.kill)
        self.is_ready = False
        for port in self._ports.values():
            port.close()


class _Port:
    """One number, with its current process and the output of all its processes."""

    def __init__(self) -> None:
        self._reservation = _reserve_number()
        self._output = tempfile.TemporaryFile("a+b", buffering=0)  # noqa: SIM115
        self.number: int = self._reservation.getsockname()[1]
        self.command: Command | None = None
        self.process: subprocess.Popen[bytes] | None = None
        self.has_listened = self.is_awaited_by_load = self.is_closed = False

    @property
    def has_lost_server(self) -> bool:
        return self.is_awaited_by_load and not self.is_running()

    def is_running(self) -> bool:
        if self.process and self.process.poll() is not None:
            self.kill()
        return self.process is not None

    def launch(self, command: Command) -> None:
        self._refuse_if_closed()
        self.command, self.has_listened = command, False
        try:
            self.process = subprocess.Popen(
                command.arguments,
                cwd=command.cwd,
                env=command.env | {"PORT": str(self.number)},
                stdin=subprocess.PIPE,  # some servers stop at the end of their input
                stdout=self._output,
                stderr=self._output,
                start_new_session=True,
            )
        except OSError as error:
            self._note(f"can't run {command.arguments[0]}: {error}")

    async def wait_until_listening(self, seconds: float) -> None:
        process, deadline = self.process, time.monotonic() + seconds
        while self.is_running() and self.process is process and time.monotonic() < deadline:
            if _is_listening(self.number):
                self.has_listened = True
                return
            await asyncio.sleep(_POLL_SECONDS)
        output = self.read_output(_ERROR_BYTES)
        raise OSError(f"the process doesn't listen at {_HOST}:{self.number}; its last output:\n{output}")

    def read_output(self, limit: int) -> str:
        self._refuse_if_closed()
        self._output.seek(max(0, os.fstat(self._output.fileno()).st_size - limit - 1))
        if len(data := self._output.read(limit + 1)) > limit:
            data = data.partition(b"\n")[2] or data[1:]
        return data.decode(errors="replace")

    async def end(self) -> None:
        if self.is_running() and (process := self.process):
            _signal_group(process, is_fatal=False)
            deadline = time.monotonic() + _TERM_SECONDS
            while process.poll() is None and time.monotonic() < deadline:
                await asyncio.sleep(_POLL_SECONDS)
            if self.process is process:
                self.kill()

    def kill(self) -> None:
        process, self.process = self.process, None
        if process and self.command:
            _signal_group(process, is_fatal=True)
            with process:  # closes its input
                self._note(f"{self.command.arguments[0]} has ended with status {process.wait()}")

    def close(self) -> None:
        self.kill()
        self.is_closed = True
        self._reservation.close()
        self._output.close()

    def _note(self, event: str) -> None:
        self._output.seek(max(0, os.fstat(self._output.fileno()).st_size - 1))
        separator = "" if self._output.read(1) in (b"", b"\n") else "\n"
        self._output.write(f"{separator}limpet: {event}\n".encode())

    def _refuse_if_closed(self) -> None:
        if self.is_closed:
            raise OSError("its instance is closed")


def _signal_group(process: subprocess.Popen[bytes], *, is_fatal: bool) -> None:
    with contextlib.suppress(OSError):  # the group has ended
        if sys.platform == "win32":
            process.kill()
        else:
            os.killpg(process.pid, signal.SIGKILL if is_fatal else signal.SIGTERM)


def _reserve_number() -> socket.socket:
    """Binds a number for UDP, as workers do, so that tests in other processes choose other numbers."""
    for number in random.SystemRandom().sample(_NUMBERS, 100):
        reservation = socket.socket(type=socket.SOCK_DGRAM)
        with contextlib.suppress(OSError), socket.socket() as probe:
            reservation.bind((_HOST, number))
            probe.bind((_HOST, number))
            return reservation
        reservation.close()
    raise OSError(f"found no free number from {_NUMBERS[0]} to {_NUMBERS[-1]} at {_HOST}")


def _is_listening(number: int) -> bool:
    with socket.socket() as probe:
        probe.settimeout(1)
        return probe.connect_ex((_HOST, number)) == 0
