"""The worker and the caller of `make measure NAME=stored`. ../stored.go starts both, and sends the requests."""

import asyncio
import base64
import contextlib
import json
import random
import sys
import time
from datetime import UTC, datetime

import limpet
from pydantic import BaseModel

app = limpet.App()


class Memory(BaseModel):
    count: int = 0
    lines: list[str] = []
    late: list[float] = []  # for each call of a timer, the seconds since it was due


@app.stateful()
class Kept(limpet.Stored[Memory]):
    async def add(self) -> int:
        self.state.count += 1
        return self.state.count

    async def append(self, lines: list[str]) -> None:
        self.state.lines += lines

    async def replace(self, text: str) -> None:
        self.state.lines = [text]

    async def wake_at(self, due: float) -> None:
        self.timer("wake", at=datetime.fromtimestamp(due, UTC)).wake(due)

    async def wake(self, due: float) -> None:
        self.state.late.append(time.time() - due)


@app.stateful()
class Listed(limpet.Stored[Memory]):
    lines = limpet.StoredList(str)

    async def append(self, text: str) -> None:
        self.lines.append(text)

    async def append_random(self, size: int) -> None:
        self.lines.append(random_text(size))

    async def replace_end(self, text: str) -> None:
        self.lines.truncate(len(self.lines) - 2)
        self.lines.extend([text, text])

    async def last(self) -> int:
        assert len(await self.lines.last(50)) == 50
        return len(self.lines)


def random_text(size: int) -> str:
    """Returns a text that compression can hardly shorten."""
    return base64.b64encode(random.randbytes(size * 3 // 4)).decode()


def key_name(number: int) -> str:
    """Returns the name of a key that ../stored.go has imported."""
    return f"{number * 2654435761 % 2**32:08x}"


class Requests:
    def __init__(self) -> None:
        self.load: list[asyncio.Task[None]] = []
        self.times: list[float] = []  # of the calls of the load, in seconds
        self.failures = 0
        self.list_length = 0

    async def append(self, key: str, kilobytes: int, times: int) -> None:
        for _ in range(times):
            await Kept.key(key).append([random_text(1000) for _ in range(kilobytes)])

    async def time_list_call(self, name: str) -> float:
        """Returns the milliseconds of "last", "append", "replace_end" or "page". "last" must come first."""
        began = time.perf_counter()
        if name == "last":
            self.list_length = await Listed.key("chat0").last()
        elif name == "append":
            await Listed.key("chat0").append(random_text(1000))
        elif name == "replace_end":
            await Listed.key("chat0").replace_end(random_text(1000))
        else:
            await limpet.read_list(Listed, "chat0", "lines", start=random.randrange(self.list_length - 50), limit=50)
        return 1000 * (time.perf_counter() - began)

    async def append_large_items(self, calls: int, size: int) -> None:
        await asyncio.gather(*(Listed.key(f"large-{n}").append_random(size) for n in range(calls)))

    async def lateness_of_single_timers(self) -> list[float]:
        first = time.time() + 3
        for number in range(200):
            await Kept.key(f"calm-{number}").wake_at(first + number * 0.05)
        await asyncio.sleep(first + 11 - time.time())
        states = [await limpet.read_state(Kept, f"calm-{number}") for number in range(200)]
        return [state.late[0] for state in states if state]

    async def add(self) -> int:
        return await Kept.key(0).add()

    async def call_twice(self, keys: int) -> list[list[float]]:
        """Returns the seconds of the first and of the second call of some imported keys."""
        times: list[list[float]] = [[], []]
        for number in random.sample(range(keys), min(keys, 1000)):
            for turn in times:
                began = time.perf_counter()
                await Kept.key(key_name(number)).add()
                turn.append(time.perf_counter() - began)
        return times

    async def start_load(self, keys: int) -> None:
        """Appends 1 kB to imported keys up to 200 times a second, until stop_load is called."""
        busy = random.sample(range(keys), min(keys, 2000))

        async def repeat() -> None:
            while True:
                began = time.perf_counter()
                try:
                    await Kept.key(key_name(random.choice(busy))).append([random_text(1000)])
                except limpet.CallError:
                    self.failures += 1
                took = time.perf_counter() - began
                self.times.append(took)
                await asyncio.sleep(0.02 - took)

        self.load = [asyncio.create_task(repeat()) for _ in range(4)]

    async def stop_load(self) -> None:
        for task in self.load:
            task.cancel()

    async def take_load_figures(self) -> dict[str, float]:
        figures = {"calls": len(self.times), "longest": max(self.times, default=0), "failures": self.failures}
        self.times, self.failures = [], 0
        return figures

    async def fill_log(self) -> None:
        await asyncio.gather(*(Kept.key(f"log-{n}").replace(random_text(200_000)) for n in range(4)))

    async def fill_quota(self) -> str:
        """Stores states until the cluster refuses them, and returns the error of one more call."""
        number = 0
        for size in (900_000, 1000):
            with contextlib.suppress(limpet.CallError):
                while number := number + 1:
                    await Kept.key(f"full-{number}").replace(random_text(size))
        try:
            await Kept.key(1).append([random_text(5000)])
        except limpet.CallError as error:
            return f"{error.code}: {error.reason}"
        return "no error"

    async def shrink_and_append(self) -> None:
        await Kept.key(key_name(2)).replace("")
        await Kept.key(1).append([random_text(5000)])


async def serve_requests() -> None:
    requests = Requests()
    while line := await asyncio.to_thread(sys.stdin.readline):
        name, *arguments = json.loads(line)
        print("answer", json.dumps(await getattr(requests, name)(*arguments)), flush=True)


if __name__ == "__main__":
    if sys.argv[1] == "worker":
        app.worker("speed-stored").start()
    else:
        asyncio.run(serve_requests())
