"""Work that must end before a cancelled call releases its key."""

import asyncio
import contextlib
import contextvars
import functools
import os
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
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
        if not task.cancelled():
            task.exception()  # otherwise, asyncio logs it
        raise


@functools.cache
def _threads(process: int) -> ThreadPoolExecutor:
    """Returns the threads of a process. Their number has no real limit, so that keys don't wait for each other."""
    return ThreadPoolExecutor(max_workers=100_000, thread_name_prefix="limpet.to_thread")


async def to_thread(function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
    """Runs a blocking function in a thread, like `asyncio.to_thread`, but never waits for a free thread.

    If the call is cancelled or times out, this function still waits for the thread. So the thread can't change the
    instance during the next call or `save`. Only a shared method is abandoned after 2 s.
    """
    return await finish(start_thread(functools.partial(function, *args, **kwargs)))


def start_thread(function: Callable[[], R]) -> asyncio.Future[R]:
    return asyncio.get_running_loop().run_in_executor(_threads(os.getpid()), contextvars.copy_context().run, function)
