"""Generates methods, and kills their worker after each write of a step.

Each function gives another outcome and duration whenever it runs. It gets the *history* of its branch, which has all
outcomes that the method has seen on the way to it. A run without a kill has one history for each place in the method.
So if all effects of all attempts have the histories of the last attempt, such a run could have given them too.

To repeat a failure, select its seed: `pytest tests/test_step_properties.py -k 'seed17]'`.
"""

import asyncio
import itertools
import random
from collections import defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

import limpet
import pytest
from job_queue import JobQueue
from limpet._task import StepRecord, StepStatus
from limpet.testing import FakeCluster, _fake_cluster, _fake_steps
from virtual_time import in_virtual_time

SEEDS = 40
LEAVES = ["step", "once", "call", "step with a call"]
KINDS = [*LEAVES, "row", "row", "parallel", "parallel", "race", "try", "retry", "same name", "queue"]


@dataclass(frozen=True)
class Part:
    kind: str
    name: str
    parts: tuple["Part", ...] = ()

    def has_queue(self) -> bool:
        return self.kind == "queue" or any(part.has_queue() for part in self.parts)


def generate(dice: random.Random) -> Part:
    names = itertools.count()

    def choose(kinds: list[str], depth: int) -> Part:
        kind, name, count = dice.choice(kinds), f"p{next(names)}", dice.randint(2, 3)
        inner = KINDS if depth else LEAVES
        choices = {
            "row": [inner] * count,
            "parallel": [["row"]] * 2 if depth else [LEAVES] * count,
            "race": [["step", "once", "step with a call"]] * count + [LEAVES],
            "try": [LEAVES, inner],
            "queue": [LEAVES],
        }
        return Part(kind, name, tuple(choose(one, max(depth - 1, 0)) for one in choices.get(kind, [])))

    return choose(["row", "parallel"], 2)


class Declined(Exception):
    pass


class World:
    """The services that the methods use, and the record of their effects. Places begin with the method's key."""

    def __init__(self, seed: int) -> None:
        self.dice = random.Random(seed)
        self.tokens = itertools.count()
        self.queue = JobQueue()
        self.faults: set[str] = set()
        self.writes = 0
        self.stored: set[tuple[str, str, int]] = set()  # the key, the name and the count of each outcome
        self.effects: dict[str, set[str]] = defaultdict(set)  # histories by place, in all attempts
        self.step_ids: dict[str, set[str]] = defaultdict(set)  # by place
        self.runs: dict[str, set[str]] = defaultdict(set)  # the IDs of the ledger's calls, by argument
        self.callers: dict[str, set[str]] = defaultdict(set)  # the places that have made these calls
        self.answers: dict[str, set[str]] = defaultdict(set)  # the results of these calls, by place

    async def pause(self) -> None:
        if seconds := self.dice.choice([0, 0, 1, 1, 2, 5]):
            await asyncio.sleep(seconds / 1000)

    async def act(self, may_fail: bool) -> str:
        await self.pause()
        if may_fail and self.dice.random() < 0.35:
            raise Declined(f"declined{next(self.tokens)}")
        return f"ok{next(self.tokens)}"


class Attempt:
    """Interprets a method. `run` returns the history after a part, and whether the part's last action has failed."""

    def __init__(self, world: World, key: str) -> None:
        self.world, self.key, self.call = world, key, limpet.current_call()
        self.reached: dict[str, str] = {}  # histories by place

    async def run(self, part: Part, history: str, *, is_queued: bool = False) -> tuple[str, bool]:
        name, parts = part.name, part.parts
        if part.kind == "call":
            return await self.call_ledger(name, history, is_queued)
        if part.kind in LEAVES:
            return await self.step(part.kind, name, name, history, is_queued=is_queued)
        if part.kind == "queue":
            return await self.world.queue.add(lambda: self.run(parts[0], history, is_queued=True))
        if part.kind == "race":
            return await self.run(parts[-1], await self.race(parts[:-1], history))
        if part.kind == "try":
            history, has_failed = await self.run(parts[0], history)
            return await self.run(parts[1], history) if has_failed else (history, False)
        if part.kind == "retry":
            return await self.retry(name, history)
        if part.kind == "row":
            for one in parts:
                history, _ = await self.run(one, history)
            return history, False
        if part.kind == "parallel":
            ends = await asyncio.gather(*(self.run(one, history) for one in parts))
        else:
            lock, counts = asyncio.Lock(), itertools.count(1)

            async def branch(number: int) -> tuple[str, bool]:
                fetched, _ = await self.step("step", f"{name}.{number}", f"{name}.{number}", history)
                async with lock:
                    return await self.step("safe", name, f"{name}.{number}.summary", fetched, count=next(counts))

            ends = await asyncio.gather(*map(branch, range(3)))
        return "(" + "|".join(end.removeprefix(history) for end, _ in ends) + f") after {history}", False

    async def race(self, parts: tuple[Part, ...], history: str) -> str:
        tasks = [asyncio.create_task(self.run(part, history)) for part in parts]
        try:
            if len(parts) == 2:
                winner, _ = await next(asyncio.as_completed(tasks))
                return winner
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            return "+".join(task.result()[0] for task in tasks if task in done)
        finally:
            for task in tasks:
                task.cancel()

    async def retry(self, name: str, history: str) -> tuple[str, bool]:
        """All tries are one step with one ID, and make equal calls."""
        for number in range(3):
            history, has_failed = await self.step("step with a call", name, f"{name}.{number}", history)
            if not has_failed:
                break
            history, _ = await self.step("safe", f"{name}.refresh{number}", f"{name}.refresh{number}", history)
        return history, has_failed

    async def step(
        self, kind: str, name: str, place: str, history: str, *, count: int = 1, is_queued: bool = False
    ) -> tuple[str, bool]:
        world, place = self.world, f"{self.key}/{place}"
        self.reached[place] = history

        async def function() -> list[str]:
            if (self.key, name, count) in world.stored:
                world.faults.add("a stored step has run again")
            world.effects[place].add(history)
            world.step_ids[f"{self.key}/{name}/{count}"].add(limpet.step_id())
            if kind == "step with a call":
                await self.send(Ledger.key(name).book, f"{self.key}/{name}", place)
            return [place, history, await world.act(may_fail=kind != "safe")]

        try:
            take = self.call.step if is_queued else limpet.step
            *origin, token = await take(name, function, at_most_once=kind == "once")
        except (Declined, limpet.CallError, limpet.StepInterrupted) as error:
            return f"{history} {name}:{error}", True
        if origin != [place, history]:
            world.faults.add("a step has got the value of another place or history")
        return f"{history} {name}:{token}", False

    async def call_ledger(self, name: str, history: str, is_queued: bool) -> tuple[str, bool]:
        place, book = f"{self.key}/{name}", Ledger.key("all").book
        self.reached[place] = history
        try:
            token = await self.send((lambda text: self.call.run(book, text)) if is_queued else book, place, place)
        except limpet.CallError as error:
            return f"{history} {name}:{error.reason}", True
        finally:
            if self.world.runs[place]:
                self.world.effects[place].add(history)
        return f"{history} {name}:{token}", False

    async def send(self, book: Callable[[str], Awaitable[str]], argument: str, place: str) -> str:
        self.world.callers[argument].add(place)
        try:
            self.world.answers[place].add(token := await book(argument))
        except limpet.CallError as error:
            self.world.answers[place].add(error.reason)
            raise
        return token


app = limpet.App()
current: dict[str, Any] = {}


@app.stateful()
class Ledger(limpet.Stateful):
    async def book(self, argument: str) -> str:
        current["world"].runs[argument].add(self.run_id)
        return await current["world"].act(may_fail=True)


@app.stateful()
class Shop(limpet.Stateful):
    async def order(self) -> dict[str, str]:
        attempt = Attempt(current["world"], self.key)
        await attempt.run(current["method"], "")
        return attempt.reached


async def play(method: Part, seed: int, fatal_write: int | None) -> World:
    world, put, put_step = World(seed), _fake_steps.FakeSteps.put, _fake_cluster._Attempt.put_step
    current.update(world=world, method=method)
    owners: dict[object, str] = {}

    async def put_slowly(attempt: Any, record: StepRecord) -> StepRecord | None:
        owners[attempt.run.steps] = attempt.key
        await world.pause()  # so writes overtake each other
        return await put_step(attempt, record)

    def put_and_kill(steps: Any, record: StepRecord) -> StepRecord | None:
        earlier = put(steps, record)
        if record.status in (StepStatus.DONE, StepStatus.FAILED):
            world.stored.add((owners[steps], record.name, record.number))
        world.writes += 1
        if world.writes == fatal_write:
            cluster._kill()
            if world.queue.consumer:  # it dies with its process
                world.queue.consumer.cancel()
            world.queue = JobQueue()
        return earlier

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(_fake_steps.FakeSteps, "put", put_and_kill)
        patch.setattr(_fake_cluster._Attempt, "put_step", put_slowly)
        async with FakeCluster(app) as cluster:
            keys = ["ann", "bob", "dan"] if method.has_queue() else ["ann"]
            paths = await asyncio.gather(*(Shop.key(key).order() for key in keys))
    check(world, {place: history for path in paths for place, history in path.items()})
    return world


def check(world: World, reached: dict[str, str]) -> None:
    step_ids = [one for ids in world.step_ids.values() for one in ids]
    answers = [one for answers in world.answers.values() for one in answers]
    for fault, is_found in {
        "an effect lies on another path than the result": any(
            histories != {reached.get(place)} for place, histories in world.effects.items()
        ),
        "a call was made twice": any(len(runs) > len(world.callers[text]) for text, runs in world.runs.items()),
        "a call has got the answer of another call": len(answers) > len(set(answers)),
        "a step has two IDs, or two steps have one": not len(set(step_ids)) == len(step_ids) == len(world.step_ids),
    }.items():
        if is_found:
            world.faults.add(fault)


async def find_faults(seed: int) -> dict[int | None, set[str]]:
    """Returns the faults by the number of the write after which the worker has died."""
    method = generate(random.Random(seed))
    worlds = {None: await play(method, seed, None)}
    for write in range(1, worlds[None].writes + 1):
        worlds[write] = await play(method, seed, write)
    return {write: world.faults for write, world in worlds.items() if world.faults}


@pytest.mark.parametrize("seed", range(SEEDS), ids="seed{}".format)
@in_virtual_time
async def test_kill_changes_nothing(
    seed: int, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    if seed % 3 == 0:  # as in a busy worker, and with uvloop
        monkeypatch.setattr("limpet._instances._step_order.is_loop_idle", lambda _: False)
    assert await find_faults(seed) == {}, generate(random.Random(seed))
    assert caplog.messages == []
