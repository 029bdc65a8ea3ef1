"""SIGTERM and SIGINT for a worker that has the main thread."""

import contextlib
import functools
import os
import signal
import time
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any

# Wrappers such as `timeout` and `uv run` pass on a signal that the process group has received too.
_SAME_SIGNAL_SECONDS = 1

Log = Callable[[str], object]

_previous: dict[int, Any] = {}


def _write_error(message: str) -> None:
    """Unlike `logging` and `sys.stderr`, it also works if the signal has interrupted a write."""
    os.write(2, f"limpet: {message}\n".encode(errors="replace"))


def _restore() -> None:
    for number, handler in _previous.items():
        signal.signal(number, signal.SIG_DFL if handler is None else handler)
    _previous.clear()


@functools.cache
def _restore_in_children() -> None:
    """Otherwise, a process from `multiprocessing` would ignore `terminate`."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=_restore)


@contextlib.contextmanager
def stop_on_signal(stop: Callable[[], object], report_losses: Callable[[Log], object]) -> Iterator[None]:
    """Calls `stop` in the handler of the first signal. A later one calls `report_losses`, and ends the process."""
    process, first_at = os.getpid(), None

    def handle(number: int, frame: FrameType | None) -> None:
        nonlocal first_at
        if os.getpid() != process:  # the signal has arrived during a fork
            _restore()
            signal.raise_signal(number)
        elif first_at is None:
            first_at = time.monotonic()
            stop()
        # An agent passes on its own signal after its drain, and kills the program itself after a second one.
        elif time.monotonic() - first_at > _SAME_SIGNAL_SECONDS and not os.environ.get("LIMPET_AGENT"):
            try:
                _write_error("second signal; stopping without saving the remaining keys")
                report_losses(_write_error)
            finally:
                os._exit(1)

    _restore_in_children()
    for number in (signal.SIGTERM, signal.SIGINT):
        _previous[number] = signal.signal(number, handle)
    try:
        yield
    finally:
        if first_at is None:  # otherwise, a repeated signal would change the exit status
            _restore()
