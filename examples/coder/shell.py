"""Runs shell commands that can't outlive their worker. This file doesn't use Limpet, and it isolates nothing."""

import asyncio
import contextlib
import os
import signal
import tempfile
from collections import deque
from pathlib import Path

MAX_OUTPUT_BYTES = 20_000
FIRST_COMMIT = """git init -q && git config user.name Coder && git config user.email coder@example.com &&
git add -A && git commit -qm 'Start the site'"""

# The input of this script is a pipe from the worker, so it ends if the worker is killed. The script then kills its
# process group. Otherwise, the command would go on changing files that the project's next instance already has.
WATCHDOG = 'exec 3<&0 </dev/null; (read -r _ <&3; kill -KILL 0) & exec sh -c "$0" 3<&-'

running: dict[str | None, asyncio.subprocess.Process] = {}  # the commands by their names
stopped = deque[str](maxlen=100)  # the latest names that were stopped


def stop_shell(name: str) -> None:
    """Kills the command with this name and its background processes, also if it starts only later."""
    stopped.append(name)
    if process := running.get(name):
        kill_group(process)


def kill_group(process: asyncio.subprocess.Process) -> None:
    with contextlib.suppress(ProcessLookupError, PermissionError):  # The group has already ended.
        os.killpg(process.pid, signal.SIGKILL)


async def run_shell(command: str, directory: Path, seconds: float, name: str | None = None) -> str:
    """Returns the end of the command's output, or raises OSError with this output if the command fails.

    The command's background processes end with it. It doesn't inherit the worker's token or the model's API key.
    """
    if name in stopped:
        raise OSError("The command was stopped.")
    env = {key: os.environ[key] for key in ("PATH", "HOME", "LANG") if key in os.environ}
    # git must use neither your own hooks and signing key, nor a repository above the checkout if .git is gone.
    env |= {"GIT_CONFIG_GLOBAL": os.devnull, "GIT_CEILING_DIRECTORIES": str(directory.parent)}
    with tempfile.TemporaryFile() as output:
        process = await asyncio.create_subprocess_exec(
            *("sh", "-c", WATCHDOG, command),
            stdin=asyncio.subprocess.PIPE,
            stdout=output,
            stderr=output,
            cwd=directory,
            env=env,
            start_new_session=True,
        )
        running[name] = process
        if name in stopped:  # The stop has arrived during the start.
            kill_group(process)
        try:
            status = await asyncio.wait_for(process.wait(), seconds)
            problem = f"The command has failed with status {status}." if status else ""
            if status and name in stopped:
                problem = "The command was stopped."
        except TimeoutError:
            problem = f"The command was killed after {seconds} seconds."
        finally:
            running.pop(name, None)
            kill_group(process)
            await process.wait()
        skipped = output.seek(max(0, output.seek(0, os.SEEK_END) - MAX_OUTPUT_BYTES))
        text = ("(cut off)\n" if skipped else "") + output.read(MAX_OUTPUT_BYTES).decode(errors="replace")
    if problem:
        raise OSError(f"{problem}\n{text}".rstrip())
    return text
