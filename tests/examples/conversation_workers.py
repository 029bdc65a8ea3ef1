"""Starts workers of examples/conversation for conversation_trial.py, in a fraction of their usual time.

The example's code is unchanged. Only `step` gets a wrapper, which appends each returned value to the file in the
variable STEP_LOG before the example sees the value.
"""

import json
import multiprocessing
import os
import runpy
import signal
import subprocess
from pathlib import Path
from typing import Any

from processes import cleanup, signal_if_there, start
from testbed import ROOT

EXAMPLE = ROOT / "examples/conversation"
LIBRARY = (ROOT / "sdk/typescript/dist/index.js").as_posix()
WRAPPER = f"""
import {{ appendFileSync }} from 'node:fs';
import * as limpet from {json.dumps(LIBRARY)};
export const {{ App, AppError, StepInterrupted, Stored, StoredList, stepId }} = limpet;
export async function step(name, ...rest) {{
  const value = await limpet.step(name, ...rest);
  appendFileSync(process.env.STEP_LOG, `${{name}} ${{JSON.stringify(value)}}\\n`);
  return value;
}}
"""


class PythonWorkers:
    """Forks each worker from a process that has already imported the large libraries."""

    def __init__(self, directory: Path) -> None:
        self.context = multiprocessing.get_context("forkserver")
        self.context.set_forkserver_preload(
            ["__main__", "aiohttp", "limpet", "pydantic_ai.models.openai", "openai.resources"]
        )

    def start(self, log: Path, environment: dict[str, str]) -> int:
        """Returns the ID of the process."""
        process = self.context.Process(target=run_python_worker, args=(log, environment), daemon=True)
        process.start()
        assert process.pid
        cleanup.callback(lambda: process.is_alive() and signal_if_there(process.pid, signal.SIGKILL))
        return process.pid


def run_python_worker(log: Path, environment: dict[str, str]) -> None:
    import limpet

    os.setsid()
    os.environ.clear()
    os.environ.update(environment)
    flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT
    output, steps, step = os.open(log, flags), os.open(environment["STEP_LOG"], flags), limpet.step
    os.dup2(output, 1)
    os.dup2(output, 2)

    async def logged_step(name: str, *arguments: Any, **options: Any) -> Any:
        value = await step(name, *arguments, **options)
        os.write(steps, f"{name} {value!r}\n".encode())
        return value

    limpet.step = logged_step
    runpy.run_path(str(EXAMPLE / "conversation.py"), run_name="__main__")


class TypeScriptWorkers:
    """Compiles the worker and its agent library into one file."""

    def __init__(self, directory: Path) -> None:
        wrapper, self.program = directory / "wrapper.mjs", directory / "worker.mjs"
        wrapper.write_text(WRAPPER)
        require = "import { createRequire } from 'node:module'; const require = createRequire(import.meta.url);"
        flags = ["--bundle", "--platform=node", "--format=esm", "--log-level=warning", f"--banner:js={require}"]
        files = [f"--alias:limpet={wrapper}", f"--external:{LIBRARY}", f"--outfile={self.program}"]
        subprocess.run([EXAMPLE / "node_modules/.bin/esbuild", EXAMPLE / "worker.mts", *flags, *files], check=True)

    def start(self, log: Path, environment: dict[str, str]) -> int:
        """Returns the ID of the process."""
        return start(log, environment, "node", str(self.program)).pid


LANGUAGES = {"python": PythonWorkers, "typescript": TypeScriptWorkers}
