"""Adds the cases of a stateful class to plain_cases.py. One worker serves the class and the empty task."""

import asyncio
import sys
import time

import limpet
from plain_cases import CASES, empty, hatchet, milliseconds_since, serve_turns

app = limpet.App(hatchet)


@app.stateful(name="speed-python")
class Speed(limpet.Stateful):
    async def nothing(self) -> None:
        pass

    async def speak(self) -> None:
        await self.stream("word")


async def class_call() -> float:
    start = time.perf_counter()
    await Speed.key("warm").nothing()
    return milliseconds_since(start)


async def first_word() -> float:
    start = time.perf_counter()
    arrivals = [milliseconds_since(start) async for _ in await limpet.start(Speed.key("warm").speak)]
    return arrivals[0]


if __name__ == "__main__":
    if sys.argv[1] == "worker":
        app.worker("speed-python", workflows=[empty]).start()
    else:
        asyncio.run(serve_turns({**CASES, "class call": class_call, "first word": first_word}))
