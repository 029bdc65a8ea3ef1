"""A queue that calls share, as programs write it to limit their requests to a service."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any


class JobQueue:
    """Runs jobs in a consumer task that the first job starts, so all jobs get the context of that job's call."""

    def __init__(self) -> None:
        self._jobs: asyncio.Queue[tuple[Callable[[], Awaitable[Any]], asyncio.Future[Any]]] = asyncio.Queue()
        self.consumer: asyncio.Task[None] | None = None

    async def add(self, job: Callable[[], Awaitable[Any]]) -> Any:
        self.consumer = self.consumer or asyncio.create_task(self._consume())
        self._jobs.put_nowait((job, outcome := asyncio.Future[Any]()))
        return await outcome

    async def _consume(self) -> None:
        while True:
            job, outcome = await self._jobs.get()
            try:
                settle, value = outcome.set_result, await job()
            except Exception as error:
                settle, value = outcome.set_exception, error
            if not outcome.done():
                settle(value)
