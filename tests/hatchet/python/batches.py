"""Tests batch tasks of the published SDK: when a batch starts, which outputs its members get, and failed and cancelled batches.

Usage: batches.py, with the variables HATCHET_CLIENT_* of a cluster in the environment. The script starts its own worker, and exits with status 1
if a check fails.
"""

import asyncio
import subprocess
import sys
import time
from datetime import timedelta

import grpc
from hatchet_sdk import Context, Hatchet
from pydantic import BaseModel

hatchet = Hatchet()
TIMEOUT = 60


class Word(BaseModel):
    text: str = ""
    group: str = ""


class Size(BaseModel):
    text: str
    together: int
    groups: int


def sizes(words: dict[str, Word]) -> dict[str, Size]:
    groups = len({word.group for word in words.values()})
    return {id: Size(text=word.text.upper(), together=len(words), groups=groups) for id, word in words.items()}


@hatchet.batch_task(name="batch-size", input_validator=Word, batch_max_size=3, batch_max_interval=timedelta(hours=1))
def by_size(words: dict[str, Word], _: Context) -> dict[str, Size]:
    return sizes(words)


@hatchet.batch_task(name="batch-interval", input_validator=Word, batch_max_size=50, batch_max_interval=timedelta(seconds=1))
async def by_interval(words: dict[str, Word], _: Context) -> dict[str, Size]:
    return sizes(words)


@hatchet.batch_task(
    name="batch-key", input_validator=Word, batch_max_size=2, batch_max_interval=timedelta(seconds=2), batch_group_key="input.group"
)
async def by_key(words: dict[str, Word], _: Context) -> dict[str, Size]:
    return sizes(words)


@hatchet.batch_task(name="batch-broadcast", input_validator=Word, batch_max_size=4, broadcast_output=True)
async def broadcast(words: dict[str, Word], _: Context) -> Size:
    return Size(text="all", together=len(words), groups=1)


@hatchet.batch_task(name="batch-member", input_validator=Word, batch_max_size=3)
async def one_fails(words: dict[str, Word], _: Context) -> dict[str, Size]:
    return {id: size if size.text != "BAD" else None for id, size in sizes(words).items()}  # type: ignore[misc]


@hatchet.batch_task(name="batch-cancel", input_validator=Word, batch_max_size=2)
async def gives_up(_: dict[str, Word], ctx: Context) -> dict[str, Size]:
    await ctx.aio_cancel()
    return {}


TASKS = [by_size, by_interval, by_key, broadcast, one_fails, gives_up]


async def results(task, words: list[Word]) -> list:
    async with asyncio.timeout(TIMEOUT):
        return await asyncio.gather(*(task.aio_run(word) for word in words), return_exceptions=True)


async def judge() -> list[str]:
    faults = []

    def expect(what: str, got: object, want: object) -> None:
        print(f"{'kept  ' if got == want else 'BROKEN'}  {what}: {got}", flush=True)
        if got != want:
            faults.append(f"{what}: {got}, want {want}")

    while isinstance((await results(TASKS[-1], [Word(), Word()]))[0], grpc.RpcError):  # the worker is not registered yet
        await asyncio.sleep(0.2)
    got = await results(by_size, [Word(text=f"w{i}") for i in range(9)])
    expect("by size, each its own output", [(x.text, x.together) for x in got], [(f"W{i}", 3) for i in range(9)])
    begun = time.monotonic()
    got = await results(by_interval, [Word(text="a"), Word(text="b")])
    expect("by interval", ([x.together for x in got], time.monotonic() - begun >= 1), ([2, 2], True))
    got = await results(by_key, [Word(group=group) for group in "xyxyx"])
    expect("by key", ([x.groups for x in got], sorted(x.together for x in got)), ([1] * 5, [1, 2, 2, 2, 2]))
    got = await results(broadcast, [Word()] * 4)
    expect("one output for all", [(x.text, x.together) for x in got], [("all", 4)] * 4)
    got = await results(one_fails, [Word(text=text) for text in ("a", "bad", "c")])
    expect("a failing member", [isinstance(x, Exception) for x in got], [False, True, False])
    got = await results(gives_up, [Word(), Word()])
    expect("a batch that cancels itself ends", len(got), 2)
    print("        its callers get", [repr(x)[:80] for x in got])
    return faults


def main() -> int:
    worker = subprocess.Popen([sys.executable, __file__, "worker"])
    try:
        return 1 if asyncio.run(judge()) else 0
    finally:
        worker.terminate()
        worker.wait(20)


# This condition is necessary, because the SDK starts a second process that imports this file again.
if __name__ == "__main__":
    if sys.argv[1:] == ["worker"]:
        hatchet.worker("batches", slots=5, workflows=TASKS).start()
    else:
        sys.exit(main())
