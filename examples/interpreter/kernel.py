"""An IPython kernel in a process of its own. This file doesn't use Limpet."""

import asyncio
import base64
import contextlib
import queue
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any, Literal

from jupyter_client.manager import AsyncKernelManager
from pydantic import BaseModel

MAX_CHARACTERS = 200_000  # of a cell's output, and of its value
INTERRUPT_SECONDS = 5  # how long a cancelled cell can take to end, before its kernel is killed

# A shell waits for the end of its input, which is a pipe from this process. Then it removes the folder $0, and kills
# the kernel's process group. IPython's own check of its parent misses child processes, and cells that hold the GIL.
WATCHDOG = 'exec 3<&0 </dev/null; (read -r _ <&3; rm -rf "$0"; kill -KILL 0) & exec "$@"'
OPTIONS = ["--InteractiveShell.colors=nocolor", "--HistoryManager.enabled=False"]

State = Literal["idle", "busy", "dead"]


class Result(BaseModel):
    value: str | None = None  # the text of the cell's last expression
    plots: list[bytes] = []  # PNG files
    error: str | None = None  # the type of the cell's exception
    interrupted: bool = False


class KernelDiedError(Exception):
    pass


class Manager(AsyncKernelManager):  # type: ignore[misc, unused-ignore]
    def format_kernel_cmd(self, extra_arguments: list[str] | None = None) -> list[str]:
        kernel = [sys.executable, "-m", "ipykernel_launcher", "-f", self.connection_file, *OPTIONS]
        return ["sh", "-c", WATCHDOG, str(Path(self.connection_file).parent), *kernel]


class Kernel:
    def __init__(self) -> None:
        self.cleanup = contextlib.AsyncExitStack()
        self.is_started = False
        self.request: str | None = None  # the ID of the message with the unfinished cell
        self.interrupted_at = 0.0
        self.result = Result()

    async def start(self) -> None:
        await self.stop()
        folder = self.cleanup.enter_context(tempfile.TemporaryDirectory(prefix="kernel-"))
        self.manager = Manager(transport="ipc", ip=f"{folder}/socket", connection_file=f"{folder}/connection.json")
        self.cleanup.push_async_callback(self.manager.shutdown_kernel, now=True)
        await self.manager.start_kernel(stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
        self.client = self.manager.client()
        self.cleanup.callback(self.client.stop_channels)
        self.client.start_channels(stdin=False, hb=False, control=False)
        await self.client.wait_for_ready(timeout=60)
        self.is_started = True

    async def stop(self) -> None:
        self.is_started = False
        await self.cleanup.aclose()

    async def state(self) -> State:
        if not self.is_started or not await self.manager.is_alive():
            return "dead"
        return "busy" if self.request else "idle"

    async def interrupt(self) -> bool:
        """Raises KeyboardInterrupt in the running cell each second until it ends. Returns False if no cell runs."""
        if await self.state() != "busy":
            return False
        self.result.interrupted, self.interrupted_at = True, time.monotonic()
        await self.manager.interrupt_kernel()
        self.client.kernel_info()  # A cell that awaits notices the signal only when a message wakes its event loop.
        return True

    async def run(self, code: str, show: Callable[[dict[str, str]], Awaitable[None]]) -> Result:
        """Runs a cell, and passes its output to show. If the task is cancelled, the cell ends too.

        It raises KernelDiedError if the kernel has died before or during the cell. The next cell starts a new kernel.
        """
        if not self.is_started:
            await self.start()
        self.request = self.client.execute(code, allow_stdin=False, stop_on_error=False)
        self.result = Result()
        room = MAX_CHARACTERS
        try:
            async for kind, content in self._messages():
                if (output := self._record(kind, content)) and room >= 0:
                    name, text = output
                    await show({"type": name, "text": shorten(text, room)})
                    room -= len(text)
        except KernelDiedError:
            await self.stop()
            raise
        finally:
            await self._end_cell()
        return self.result

    async def _messages(self) -> AsyncIterator[tuple[str, Any]]:
        """Yields the type and the content of the cell's messages, until the cell has ended."""
        while self.request:
            if self.result.interrupted and time.monotonic() > self.interrupted_at + 1:
                await self.interrupt()  # IPython ignores an interrupt while it prepares a cell.
            try:
                message = await self.client.get_iopub_msg(timeout=0.2)
            except queue.Empty:
                if await self.state() == "dead":
                    raise KernelDiedError from None
                continue
            if message["parent_header"].get("msg_id") != self.request:
                continue
            kind, content = message["msg_type"], message["content"]
            if kind == "status" and content["execution_state"] == "idle":
                self.request = None
                while await self.client.shell_channel.msg_ready():  # Unread replies would fill the memory.
                    await self.client.get_shell_msg()
            else:
                yield kind, content

    def _record(self, kind: str, content: Any) -> tuple[str, str] | None:
        """Adds a message to the result. If the message is output, it returns the output's type and text."""
        data = content.get("data", {})
        if kind == "stream":
            return content["name"], content["text"]
        if kind == "error":
            self.result.error = content["ename"]
            return "error", "\n".join(content["traceback"]) + "\n"
        if "image/png" in data:
            self.result.plots.append(base64.b64decode(data["image/png"]))
        elif kind == "execute_result":
            self.result.value = shorten(data.get("text/plain", ""), MAX_CHARACTERS)
        elif "text/plain" in data:
            return "stdout", data["text/plain"] + "\n"
        return None

    async def _end_cell(self) -> None:
        """Interrupts a cell that still runs. If that doesn't end the cell, it kills the kernel."""
        try:
            if await self.interrupt():
                with contextlib.suppress(TimeoutError, KernelDiedError):
                    async with asyncio.timeout(INTERRUPT_SECONDS):
                        async for _ in self._messages():
                            pass
        finally:
            if await self.state() == "busy":
                await self.manager.signal_kernel(signal.SIGKILL)
            self.request = None


def shorten(text: str, limit: int) -> str:
    return text if len(text) <= limit else text[:limit] + "\n(cut off)\n"
