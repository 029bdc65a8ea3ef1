"""An IPython kernel for each session. "interpreter.py NAME" starts a worker."""

import os
import sys

import limpet
from kernel import Kernel, KernelDiedError, Result, State

CELL_TIMEOUT = os.environ.get("CELL_TIMEOUT", "10m")
CELLS_AT_ONCE = int(os.environ.get("CELLS_AT_ONCE", "4"))

app = limpet.App()


@app.stateful(max_keys=10, idle="15m", evict=False, on_stop="keep_until_idle", version=1)
class Interpreter(limpet.Stateful):
    async def load(self) -> None:
        self.kernel = Kernel()
        self.latest_run = ""
        await self.kernel.start()

    async def close(self) -> None:
        await self.kernel.stop()

    @limpet.method(at_most_once=True, timeout=CELL_TIMEOUT)
    async def execute(self, code: str) -> Result:
        """Runs a cell, and streams its output as {"type": "stdout", "stderr" or "error", "text": ...}."""
        self.latest_run = self.run_id
        try:
            return await self.kernel.run(code, self.stream)
        except KernelDiedError:
            raise limpet.AppError("kernel_died", "the kernel has died; the next cell starts a new kernel") from None

    @limpet.method(shared=True)
    async def status(self) -> State:
        return await self.kernel.state()

    @limpet.method(shared=True)
    async def interrupt(self, run_id: str | None = None) -> bool:
        """Interrupts the running cell, and reports whether there was one. With run_id, it spares other calls' cells."""
        return run_id in (None, self.latest_run) and await self.kernel.interrupt()


if __name__ == "__main__":
    app.worker(sys.argv[1] if sys.argv[1:] else "interpreter", slots=CELLS_AT_ONCE, drain_timeout="1h").start()
