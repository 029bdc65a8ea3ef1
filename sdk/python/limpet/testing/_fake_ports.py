"""The ports of a `FakeCluster`: real processes on loopback, without a proxy in front of them, and without restarts."""

import asyncio
import atexit
import contextlib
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
_OUTPUT_BYTES = 4096


class FakePorts:
    """Implements `OpenPorts`."""

    def __init__(self, names: Iterable[str]) -> None:
        self.is_ready = self.is_lost = self.is_closed = False
        self._reservations = {name: _reserve_number() for name in names}
        self.numbers: dict[str, int] = {name: one.getsockname()[1] for name, one in self._reservations.items()}
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        atexit.register(self.kill)  # the program can end without closing its cluster

    async def start(self, name: str, command: Command) -> None:
        while earlier := self._processes.get(name):
            await self._end(name, earlier)
        if self.is_closed:
            raise OSError("its instance is closed")
        with tempfile.TemporaryFile("a+b") as output:
            process = self._processes[name] = subprocess.Popen(
                command.arguments,
                cwd=command.cwd,
                env=command.env | {"PORT": str(self.numbers[name])},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
            try:
                while process.poll() is None:
                    if _is_listening(self.numbers[name]):
                        return
                    await asyncio.sleep(_POLL_SECONDS)
                output.seek(max(0, os.fstat(output.fileno()).st_size - _OUTPUT_BYTES))
                raise OSError(
                    f"{command.arguments[0]} has ended with status {process.returncode} before it listened at "
                    f"{_HOST}:{self.numbers[name]}; its last output:\n{output.read().decode(errors='replace')}"
                )
            except BaseException:
                self._kill(name, process)
                raise

    async def mark_ready(self) -> None:
        self.is_ready = True

    async def drain(self, seconds: float) -> None:
        self.is_ready = False

    async def close(self) -> None:
        self.is_closed = True
        try:
            await asyncio.gather(*(self._end(name, process) for name, process in self._processes.items()))
        finally:
            self.kill()

    def kill(self) -> None:
        """Closes the ports at once, as the death of a worker does."""
        atexit.unregister(self.kill)
        self.is_closed, self.is_ready = True, False
        for name, process in list(self._processes.items()):
            self._kill(name, process)
        for reservation in self._reservations.values():
            reservation.close()

    async def _end(self, name: str, process: subprocess.Popen[bytes]) -> None:
        if process.poll() is None:
            _signal_group(process, is_fatal=False)
        deadline = time.monotonic() + _TERM_SECONDS
        while process.poll() is None and time.monotonic() < deadline:
            await asyncio.sleep(_POLL_SECONDS)
        self._kill(name, process)

    def _kill(self, name: str, process: subprocess.Popen[bytes]) -> None:
        if self._processes.get(name) is process:
            del self._processes[name]
            _signal_group(process, is_fatal=True)
            process.wait()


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
