"""An IPython kernel in a process of its own, which a port starts and ends."""

import asyncio
import base64
import contextlib
import json
import os
import queue
import secrets
import signal
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any, Literal

import limpet
import psutil
import zmq
from jupyter_client.asynchronous.client import AsyncKernelClient
from pydantic import BaseModel

MAX_CHARACTERS = 200_000  # of a cell's output, and of its value
INTERRUPT_SECONDS = 5  # how long a cancelled cell can take to end, before its kernel is killed

# With -P, a session's file such as types.py can't replace a module that the kernel needs for its start.
COMMAND = [sys.executable, "-P", "-m", "ipykernel_launcher"]
OPTIONS = ["--InteractiveShell.colors=nocolor", "--HistoryManager.enabled=False"]

State = Literal["idle", "busy", "dead"]


class Result(BaseModel):
    value: str | None = None  # the text of the cell's last expression
    plots: list[bytes] = []  # PNG files
    error: str | None = None  # the type of the cell's exception
    interrupted: bool = False


class KernelDiedError(Exception):
    pass


class Kernel:
    def __init__(self, folder: Path, shell: limpet.Port, iopub: limpet.Port) -> None:
        """The kernel works in folder. It gets cells at the port shell, and publishes their output at the port iopub."""
        self.folder, self.shell, self.iopub = folder, shell, iopub
        self.cleanup = contextlib.ExitStack()
        self.process: psutil.Process | None = None
        self.request: str | None = None  # the ID of the message with the unfinished cell
        self.interrupted_at = 0.0
        self.result = Result()

    async def start(self) -> None:
        self.disconnect()
        # All users of the machine can reach the ports, so the kernel accepts only clients that have these keys.
        public, secret = (key.decode() for key in zmq.curve_keypair())
        keys = {"key": secrets.token_hex(), "curve_publickey": public, "curve_secretkey": secret}
        connection: Any = {"ip": "127.0.0.1", "shell_port": self.shell.number, "iopub_port": self.iopub.number, **keys}
        self.folder.chmod(0o700)
        (file := self.folder / ".kernel.json").write_text(json.dumps(connection))
        # If load waited here, the kernel's death would load a new instance, and no call would report the loss.
        await self.shell.start([*COMMAND, "-f", file, *OPTIONS], cwd=self.folder, wait=False)

        self.client = AsyncKernelClient()
        self.cleanup.callback(self.client.context.destroy, linger=0)
        self.client.load_connection_info(connection)
        try:
            await self.client.wait_for_ready(timeout=60)
        except RuntimeError as error:
            raise OSError(f"the kernel hasn't started: {(await self.shell.output())[-4000:]}") from error
        allow_imports = "__import__('sys').path.append('')"  # so that cells can import the session's files
        question = {"pid": "__import__('os').getpid()"}
        reply = await self.client.execute(allow_imports, silent=True, user_expressions=question, reply=True, timeout=60)
        self.process = psutil.Process(int(reply["content"]["user_expressions"]["pid"]["data"]["text/plain"]))

    def disconnect(self) -> None:
        self.process = None
        self.cleanup.close()

    def state(self) -> State:
        if not self.process or not self.process.is_running():
            return "dead"
        return "busy" if self.request else "idle"

    def interrupt(self) -> bool:
        """Raises KeyboardInterrupt in the running cell each second until it ends. Returns False if no cell runs."""
        if not self._signal_cell(signal.SIGINT):
            return False
        self.result.interrupted, self.interrupted_at = True, time.monotonic()
        self.client.kernel_info()  # A cell that awaits notices the signal only when a message wakes its event loop.
        return True

    def _signal_cell(self, number: signal.Signals) -> bool:
        """Sends a signal to the kernel's process group if a cell runs, and reports whether it has done so."""
        if not self.process or self.state() != "busy":
            return False
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, number)
        return True

    async def run(self, code: str, show: Callable[[dict[str, str]], Awaitable[None]]) -> Result:
        """Runs a cell, and passes its output to show. If the task is cancelled, the cell ends too.

        It raises KernelDiedError if the kernel has died before or during the cell. The next cell starts a new kernel.
        """
        if not self.process:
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
            self.disconnect()
            raise
        finally:
            await self._end_cell()
        return self.result

    async def _messages(self) -> AsyncIterator[tuple[str, Any]]:
        """Yields the type and the content of the cell's messages, until the cell has ended."""
        while self.request:
            if self.result.interrupted and time.monotonic() > self.interrupted_at + 1:
                self.interrupt()  # IPython ignores an interrupt while it prepares a cell.
            try:
                message = await self.client.get_iopub_msg(timeout=0.2)
            except queue.Empty:
                if self.state() == "dead":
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
            if self.interrupt():
                with contextlib.suppress(TimeoutError, KernelDiedError):
                    async with asyncio.timeout(INTERRUPT_SECONDS):
                        async for _ in self._messages():
                            pass
        finally:
            self._signal_cell(signal.SIGKILL)
            self.request = None


def shorten(text: str, limit: int) -> str:
    return text if len(text) <= limit else text[:limit] + "\n(cut off)\n"
