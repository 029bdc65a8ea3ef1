"""Starts the workers of kill_trial.py in a fraction of their usual time. Each `start` returns the process's ID."""

import multiprocessing
import os
import runpy
import signal
import subprocess
from pathlib import Path

from processes import cleanup, signal_if_there, start

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]


class PythonWorkers:
    """Forks each worker from a process that has already imported the large libraries."""

    # The adapter refuses run_sync and run_stream_sync in a method.
    ways = ("event_stream_handler", "run", "run_stream", "run_stream_events", "iter", "History.run", "Chat.chat")

    def __init__(self, directory: Path) -> None:
        # The fork server doesn't get this program's `sys.path`, and silently skips the modules that it can't find.
        os.environ["PYTHONPATH"] += f"{os.pathsep}{HERE}"
        self.context = multiprocessing.get_context("forkserver")
        libraries = ["aiohttp", "hatchet_sdk", "limpet.pydantic_ai", "provider_models", "openai.resources"]
        self.context.set_forkserver_preload(["__main__", *libraries])

    def start(self, log: Path, environment: dict[str, str]) -> int:
        process = self.context.Process(target=run_python_worker, args=(log, environment), daemon=True)
        process.start()
        assert process.pid
        cleanup.callback(lambda: process.is_alive() and signal_if_there(process.pid, signal.SIGKILL))
        return process.pid


def run_python_worker(log: Path, environment: dict[str, str]) -> None:
    os.setsid()
    os.environ.clear()
    os.environ.update(environment)
    output = os.open(log, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    os.dup2(output, 1)
    os.dup2(output, 2)
    runpy.run_path(str(HERE / "kill_worker.py"), run_name="__main__")


class TypeScriptWorkers:
    """Compiles the worker and its libraries into one file."""

    ways = (
        "streamText",
        "generateText",
        "agent.stream",
        "agent.generate",
        "toUIMessageStream",
        "History.run",
        "Chat.chat",
    )

    def __init__(self, directory: Path) -> None:
        self.program, library = directory / "worker.mjs", ROOT / "sdk/typescript"
        require = "import { createRequire } from 'node:module'; const require = createRequire(import.meta.url);"
        flags = ["--bundle", "--platform=node", "--format=esm", "--log-level=warning", f"--banner:js={require}"]
        flags += [f"--alias:limpet={library}/dist/index.js", f"--alias:limpet/ai={library}/dist/ai/index.mjs"]
        command = [library / "node_modules/.bin/esbuild", HERE / "kill_worker.mts", f"--outfile={self.program}", *flags]
        subprocess.run(command, env=os.environ | {"NODE_PATH": str(library / "node_modules")}, check=True)
        # Node.js writes its cache of compiled code at exit, which a killed worker never reaches.
        self.cache = {"NODE_COMPILE_CACHE": str(directory / "compiled")}
        subprocess.run(["node", self.program, "--only-load"], env=os.environ | self.cache, check=True)

    def start(self, log: Path, environment: dict[str, str]) -> int:
        return start(log, environment | self.cache, "node", str(self.program)).pid


LANGUAGES = {"python": PythonWorkers, "typescript": TypeScriptWorkers}
