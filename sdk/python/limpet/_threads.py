"""Work that must end before a cancelled call releases its key."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import ParamSpec, TypeVar

P = ParamSpec("P")
R = TypeVar("R")


async def finish(work: Awaitable[R]) -> R:
    """Awaits work. If the current task is cancelled, the cancellation is raised only after the work has ended."""
    task = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        while not task.done():
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.wait([task])
        raise


async def to_thread(function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
    """Runs a blocking function in a thread, like `asyncio.to_thread`.

    If the call is cancelled or times out, this function still waits for the thread. So the thread can't change the
    instance during the next call or `save`.
    """
    return await finish(asyncio.to_thread(function, *args, **kwargs))
