"""Tracebacks that show the user's code, and the libraries that this code has called."""

import asyncio
import concurrent.futures
import os
import traceback

# These frames never appear.
_HIDDEN = tuple(
    os.path.dirname(path) + os.sep
    for path in (os.path.dirname(__file__), asyncio.__file__, concurrent.futures.__file__)
)
_STANDARD_LIBRARY = (os.path.dirname(os.__file__) + os.sep, "<frozen ")
# Like the standard library, these packages appear only if the user's code has called them.
_DEPENDENCIES = {"pydantic", "opentelemetry"}


def keep_stack(error: BaseException) -> None:
    """Stores the result of `stack_of` in an error that is about to lose its frames."""
    vars(error)["_limpet_stack"] = stack_of(error)


def stack_of(error: BaseException) -> str:
    """Returns the traceback, or "" if none of its frames belongs to the user's code."""
    if kept := vars(error).get("_limpet_stack"):
        return str(kept)
    summary = traceback.TracebackException.from_exception(error, compact=True)
    if not _trim(summary):
        return ""
    while not summary.stack and summary.__cause__:  # the library has wrapped the error of a hook
        summary = summary.__cause__
    return "".join(summary.format()).rstrip()


def _trim(summary: traceback.TracebackException) -> bool:
    """Removes frames from an exception, its causes and its members. Returns whether any frame remains."""
    has_frames, pending = False, [(summary, False)]
    while pending:  # a chain can be longer than the limit of recursion
        summary, is_called_by_user = pending.pop()
        frames = [frame for frame in summary.stack if not frame.filename.startswith(_HIDDEN)]
        first = next((i for i, frame in enumerate(frames) if _is_user_code(frame.filename)), None)
        summary.stack[:] = frames[first:] if first is not None or is_called_by_user else []
        has_frames |= bool(summary.stack)
        inner = [summary.__cause__, summary.__context__, *(summary.exceptions or [])]
        pending += [(one, bool(summary.stack)) for one in inner if one]
    return has_frames


def _is_user_code(filename: str) -> bool:
    folders = set(filename.split(os.sep))
    if folders & {"site-packages", "dist-packages"}:
        return not folders & _DEPENDENCIES
    return not filename.startswith(_STANDARD_LIBRARY)
