"""The messages of the library, and the lines that a program logs during a call."""

import contextlib
import functools
import logging
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

# Gets the level and the text of a line.
Sink = Callable[[str, str], object]


def _write(level: int, message: str) -> None:
    """Logs a message, or prints it if the program has no handler for it."""
    logger = logging.getLogger("limpet")
    if logger.hasHandlers():
        logger.log(level, "%s", message)
    elif level >= logger.level and not logger.disabled:
        line = f"{time.strftime('%Y-%m-%d %H:%M:%S')} {logging.getLevelName(level)} limpet: {message}\n"
        output = sys.stdout if level <= logging.INFO else sys.stderr
        with contextlib.suppress(OSError, ValueError, AttributeError):  # a closed output must not stop a hand-over
            output.write(line)
            output.flush()


info = functools.partial(_write, logging.INFO)
warning = functools.partial(_write, logging.WARNING)
error = functools.partial(_write, logging.ERROR)


@functools.lru_cache(maxsize=100)
def warn_once(message: str) -> None:
    warning(message)


_captures: list[tuple[logging.Logger, Callable[[], Sink | None]]] = []


@contextlib.contextmanager
def capture(logger: logging.Logger, find_sink: Callable[[], Sink | None]) -> Iterator[None]:
    """Passes the lines that reach a logger to the sink that `find_sink` returns in the context of each line.

    A handler would change the program: `basicConfig` would do nothing, and without it, errors would not be printed.
    """
    _observe_all_loggers()
    _captures.append(entry := (logger, find_sink))
    try:
        yield
    finally:
        _captures.remove(entry)


@functools.cache
def _observe_all_loggers() -> None:
    original = logging.Logger.callHandlers

    def call_handlers(self: logging.Logger, record: logging.LogRecord) -> None:
        original(self, record)
        for target, find_sink in _captures:
            if (sink := find_sink()) and _reaches(self, target):
                with contextlib.suppress(Exception):  # the program's handlers have reported a broken record
                    _forward(target, record, sink)

    untyped: Any = logging.Logger
    untyped.callHandlers = call_handlers


def _reaches(logger: logging.Logger | None, target: logging.Logger) -> bool:
    while logger is not None and logger is not target:
        logger = logger.parent if logger.propagate else None
    return logger is target


def _forward(target: logging.Logger, record: logging.LogRecord, sink: Sink) -> None:
    """Applies the filters and the first format of the program's handlers, which may remove secrets."""
    if record.levelno >= target.level and all(handler.filter(record) for handler in target.handlers):
        formatter = next((handler.formatter for handler in target.handlers if handler.formatter), logging.Formatter())
        names = (logging.ERROR, "ERROR"), (logging.WARNING, "WARN"), (logging.INFO, "INFO")
        sink(next((name for level, name in names if record.levelno >= level), "DEBUG"), formatter.format(record))
