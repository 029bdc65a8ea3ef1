"""Starts child processes and threads, waits for conditions, and stops the processes when the script exits."""

import atexit
import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")
Process = subprocess.Popen[bytes]

# The functions that must run before this process exits, the newest first.
cleanup = contextlib.ExitStack()


def start(log: Path, env: Mapping[str, str], *command: str, **options: Any) -> Process:
    """Starts a process in its own process group, because a Python worker consists of two processes."""
    options.setdefault("stdin", subprocess.DEVNULL)
    with log.open("ab") as out:
        child = subprocess.Popen(command, env=dict(env), stdout=out, stderr=out, start_new_session=True, **options)
    cleanup.callback(lambda: child.poll() is None and signal_group(child, signal.SIGKILL))
    return child


def signal_group(child: Process, what: signal.Signals) -> None:
    """Sends a signal to the child and to all processes that it has started."""
    signal_if_there(-child.pid, what)


def end(child: Process, what: signal.Signals, patience: float = 5) -> None:
    """Sends a signal to the child, waits up to patience seconds for its end, and then kills its process group."""
    if child.poll() is None:
        child.send_signal(what)
    with contextlib.suppress(subprocess.TimeoutExpired):
        child.wait(patience)
    signal_group(child, signal.SIGKILL)
    child.wait()


def is_ours(pid: int, text: str) -> bool:
    """Reports whether the process exists and its command line contains the text."""
    try:
        return text in Path(f"/proc/{pid}/cmdline").read_text()
    except OSError:
        return False


def signal_if_there(pid: int, what: signal.Signals) -> None:
    """Sends a signal to a process. It does nothing if the process has already ended."""
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, what)


def until(what: str, timeout: float, ask: Callable[[], T | None], every: float = 0.1) -> T:
    """Calls ask until it returns a value other than None and False, and returns this value.

    It ignores exceptions of ask. After timeout seconds it raises a TimeoutError, which contains the last exception.
    """
    deadline = time.monotonic() + timeout
    last = ""
    while True:
        try:
            answer = ask()
            if answer is not None and answer is not False:
                return answer
        except Exception as err:
            last = f": {err}"
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {timeout} s for {what}{last}")
        time.sleep(every)


def each(call: Callable[[Any], T], items: Iterable[Any]) -> list[T]:
    """Calls the function for all items at the same time. When all calls have ended, it raises the first exception."""
    results: dict[int, T] = {}
    errors: list[Exception] = []

    def run(number: int, item: Any) -> None:
        try:
            results[number] = call(item)
        except Exception as err:
            errors.append(err)

    # Unlike the threads of a pool, daemon threads don't delay the exit after a signal.
    threads = [threading.Thread(target=run, args=pair, daemon=True) for pair in enumerate(items)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if errors:
        raise errors[0]
    return [results[number] for number in range(len(threads))]


def at_once(*calls: Callable[[], Any]) -> list[Any]:
    """Calls the functions at the same time, like each."""
    return each(lambda call: call(), calls)


def one_line(err: BaseException) -> str:
    return " ".join(str(err).split()) or repr(err)


def install_exit_handlers() -> None:
    atexit.register(cleanup.close)
    for what in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(what, lambda *_: sys.exit(130))
