"""Runs the cells that you type in the kernel of a session. "console.py SESSION" starts it, and Ctrl-D ends it."""

import asyncio
import contextlib
import itertools
import signal
import sys
from pathlib import Path

import limpet
from interpreter import Interpreter
from kernel import Result


class Console:
    def __init__(self, key: str) -> None:
        self.session = Interpreter.key(key)
        self.instance_id: str | None = None

    async def run(self, code: str) -> None:
        presses = asyncio.Semaphore(0)
        asyncio.get_running_loop().add_signal_handler(signal.SIGINT, presses.release)
        call = await limpet.start(self.session.execute, code)
        stopping = asyncio.create_task(self.stop_on_ctrl_c(call, presses))
        async for chunk in call:
            if output := chunk.value:
                print(output["text"], end="", file=sys.stdout if output["type"] == "stdout" else sys.stderr, flush=True)
        stopping.cancel()

        if instance := await call.instance():
            # is_new is false if another client of the session has used the new kernel first.
            if instance.id != self.instance_id and (self.instance_id or instance.is_new):
                print("(This cell ran in a new kernel, without any earlier variables.)", file=sys.stderr)
            self.instance_id = instance.id
        show(await call.result())

    async def stop_on_ctrl_c(self, call: limpet.Call[Result], presses: asyncio.Semaphore) -> None:
        await presses.acquire()
        print("\n(Interrupting. Press Ctrl-C again to cancel the call.)", file=sys.stderr)
        # A cell that waits for its turn or for a kernel can't be interrupted, so its call is cancelled.
        with contextlib.suppress(TimeoutError):
            if await asyncio.wait_for(self.session.interrupt(call.run_id), timeout=5):
                await presses.acquire()
        await call.cancel()


def show(result: Result) -> None:
    if result.value is not None:
        print(result.value)
    for plot in result.plots:
        file = next(path for n in itertools.count(1) if not (path := Path(f"plot-{n}.png")).exists())
        file.write_bytes(plot)
        print(f"(The plot is in {file}.)", file=sys.stderr)


def read_cell() -> str:
    """Reads a line. If the line ends with a colon, the cell continues up to an empty line."""
    lines = [input(">>> ")]
    while lines[0].rstrip().endswith(":") and lines[-1]:
        lines.append(input("... "))
    return "\n".join(lines)


if __name__ == "__main__":
    console = Console(sys.argv[1] if sys.argv[1:] else "default")
    while True:
        try:
            if code := read_cell().strip():
                asyncio.run(console.run(code))
        except limpet.CallError as error:
            print(f"{error.code}: {error.reason}", file=sys.stderr)
        except limpet.ClusterError as error:
            print(error, file=sys.stderr)
        except KeyboardInterrupt:
            print()
        except EOFError:
            break
