"""The cases that need only the SDK, in version 1 or 2. ../sdks.go starts this program, and describes its protocol."""

import asyncio
import json
import sys
import time
from collections.abc import Awaitable, Callable
from importlib.metadata import version

from hatchet_sdk import Context, Hatchet
from pydantic import BaseModel

# Takes one sample, and returns it in milliseconds or in runs per second.
Case = Callable[[], Awaitable[float]]

CONCURRENT_CALLERS = 32
RUNS_PER_CALLER = 4

hatchet = Hatchet()


class Nothing(BaseModel):
    pass


@hatchet.task(name=f"empty-python-{version('hatchet-sdk').partition('.')[0]}", input_validator=Nothing)
async def empty(_: Nothing, context: Context) -> Nothing:
    return Nothing()


def milliseconds_since(start: float) -> float:
    return (time.perf_counter() - start) * 1000


async def aio_run() -> float:
    start = time.perf_counter()
    await empty.aio_run(Nothing())
    return milliseconds_since(start)


async def run() -> float:
    start = time.perf_counter()
    empty.run(Nothing())
    return milliseconds_since(start)


async def runs_per_second() -> float:
    async def call_repeatedly() -> None:
        for _ in range(RUNS_PER_CALLER):
            await empty.aio_run(Nothing())

    start = time.perf_counter()
    await asyncio.gather(*(call_repeatedly() for _ in range(CONCURRENT_CALLERS)))
    return CONCURRENT_CALLERS * RUNS_PER_CALLER / (time.perf_counter() - start)


CASES: dict[str, Case] = {"aio_run()": aio_run, "run()": run, "one worker": runs_per_second}


async def serve_turns(cases: dict[str, Case]) -> None:
    while line := await asyncio.to_thread(sys.stdin.readline):
        name, seconds = json.loads(line)
        end = time.perf_counter() + seconds
        samples = [await cases[name]()]
        while time.perf_counter() < end:
            samples.append(await cases[name]())
        print("answer", json.dumps(samples), flush=True)


if __name__ == "__main__":
    if sys.argv[1] == "worker":
        hatchet.worker("speed-python-1", workflows=[empty]).start()
    else:
        asyncio.run(serve_turns(CASES))
