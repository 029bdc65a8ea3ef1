"""Generates methods, and kills their worker after each write of a step.

Each function gives another outcome and duration whenever it runs. It gets the *history* of its branch, which has all
outcomes that the method has seen on the way to it. A run without a kill has one history for each place in the method.
So if all effects of all attempts have the histories of the last attempt, such a run could have given them too.

Some seeds add outer steps, whose functions interpret a part, and yielding steps. There, the worker also dies after each
item, and at the end of each outer function.

The last seeds add timeouts around steps, loops that reuse a name, calls two keys deep, deploys that rename work with
`at_most_once`, and methods that fail. These methods have retries, or belong to a timer, whose try is also cancelled at
each moment. Such a call can end with a refusal or a stored error, but must then say why.

To repeat a failure, select its seed: `pytest tests/test_step_properties.py -k 'seed17]'`.
"""

import asyncio
import contextlib
import itertools
import random
import re
import urllib.error
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from typing import Any

import httpx
import limpet
import pytest
from job_queue import JobQueue
from limpet._task import StepRecord, StepStatus
from limpet.testing import FakeCluster, _fake_cluster, _fake_steps
from virtual_time import in_virtual_time

FLAT_SEEDS, NESTED_SEEDS, SEEDS = 40, 55, 135
LEAVES = ["step", "once", "call", "step with a call"]
KINDS = [*LEAVES, "row", "row", "parallel", "parallel", "race", "try", "retry", "same name", "queue"]
NESTED_LEAVES = [*LEAVES, "yield", "yield once", "leave"]
NESTED_KINDS = [*KINDS, *NESTED_LEAVES[-3:], "outer", "outer", "outer once", "retried outer", "yielding outer"]
FAILING_LEAVES = [*LEAVES, "yield", "crash", "crash", "loop", "renamed step", "renamed call"]
FAILING_KINDS = ["row", "parallel", "race", "try", "try", "try", "timeout", "timeout", "retry", "outer", "deep", "deep"]
FAILING_KINDS += ["crashing outer", "crash", "once"]
MAX_FAILURES = 12
EXPECTED_LINES = "the step .* has failed, in call|the step .* waits until it is cancelled again"


@dataclass(frozen=True)
class Part:
    kind: str
    name: str
    parts: tuple["Part", ...] = ()

    def names(self) -> list[str]:
        return [self.name, *(name for part in self.parts for name in part.names())]

    def has_queue(self) -> bool:
        return self.kind == "queue" or any(part.has_queue() for part in self.parts)


def generate(seed: int) -> Part:
    dice, names = random.Random(seed), itertools.count()
    all_kinds, leaves = (KINDS, LEAVES) if seed < FLAT_SEEDS else (NESTED_KINDS, NESTED_LEAVES)
    if seed >= NESTED_SEEDS:
        all_kinds, leaves = FAILING_KINDS, FAILING_LEAVES

    def choose(kinds: list[str], depth: int) -> Part:
        kind, name, count = dice.choice(kinds), f"p{next(names)}", dice.randint(2, 3)
        inner = all_kinds if depth else leaves
        choices = {
            "row": [inner] * count,
            "parallel": [["row"]] * 2 if depth else [LEAVES] * count,
            "race": [["step", "once", "step with a call"]] * count + [LEAVES],
            "try": [LEAVES, inner],
            "queue": [LEAVES],
            "timeout": [["step", "once", "step with a call", "yield"], inner],
            "deep": [inner, inner, ["crash"]],
            "crashing outer": [["fallback"]],
            "fallback": [["step", "call", "step with a call"], ["step", "once", "call"]],
            **dict.fromkeys(["outer", "outer once", "retried outer", "yielding outer"], [inner] * 2),
        }
        return Part(kind, name, tuple(choose(one, max(depth - 1, 0)) for one in choices.get(kind, [])))

    if seed >= NESTED_SEEDS:
        return Part("row", "", tuple(choose(kinds, 1) for kinds in (all_kinds, all_kinds, ["crash"], leaves)))
    return choose(["row", "parallel"] if seed < FLAT_SEEDS else ["row", "parallel", "outer"], 2)


class Declined(Exception):
    pass


class Crash(Exception):
    """No method handles this error."""


def make_errors(text: str) -> list[Exception]:
    class Local(Declined):
        pass

    request = httpx.Request("GET", "http://127.0.0.1/")
    return [
        Declined(text),
        Declined(text, len),
        Local(text),
        httpx.ConnectError(text, request=request),
        urllib.error.HTTPError(str(request.url), 402, text, {}, None),
        ExceptionGroup(text, [Declined()]),
    ]


DECLINED = Declined, httpx.HTTPError, urllib.error.URLError, ExceptionGroup


class World:
    """The services that the methods use, and the record of their effects. Places begin with the method's key."""

    def __init__(self, seed: int) -> None:
        self.dice = random.Random(seed)
        self.tokens = itertools.count()
        self.queue = JobQueue()
        self.faults: set[str] = set()
        self.pass_moment: Callable[[], None] = lambda: None  # the worker can die here
        self.moments = self.kills = 0
        self.once_starts: Counter[str] = Counter()  # by place
        self.crashed: set[str] = set()  # each of these places has failed its method once
        self.reached: dict[str, str] = {}  # the histories of the attempts that have completed a call
        self.stored: set[tuple[str, str, int]] = set()  # the key, the name and the count of each outcome
        self.effects: dict[str, set[str]] = defaultdict(set)  # histories by place, in all attempts
        self.step_ids: dict[str, set[str]] = defaultdict(set)  # by place
        self.runs: dict[str, set[str]] = defaultdict(set)  # the IDs of the ledger's calls, by argument
        self.callers: dict[str, set[str]] = defaultdict(set)  # the places that have made these calls
        self.answers: dict[str, set[str]] = defaultdict(set)  # the results of these calls, by place

    def effects_inside(self, key: str, part: Part) -> dict[str, set[str]]:
        names = {f"{key}/{name}" for name in part.names()}
        return {place: histories for place, histories in self.effects.items() if place.partition(".")[0] in names}

    async def pause(self) -> None:
        if seconds := self.dice.choice([0, 0, 1, 1, 2, 5]):
            await asyncio.sleep(seconds / 1000)

    async def act(self, may_fail: bool) -> str:
        await self.pause()
        if may_fail and self.dice.random() < 0.35:
            raise self.dice.choice(make_errors(f"declined{next(self.tokens)}"))
        return f"ok{next(self.tokens)}"


class Attempt:
    """Interprets a method. `run` returns the history after a part, and whether the part's last action has failed."""

    def __init__(self, world: World, key: str, prefix: str = "") -> None:
        self.world, self.key, self.call = world, key, limpet.current_call()
        self.prefix = prefix  # of the names on the wire, in the function of an outer step
        self.reached: dict[str, str] = {}  # histories by place

    async def run(self, part: Part, history: str, *, is_queued: bool = False) -> tuple[str, bool]:
        name, parts = part.name, part.parts
        if part.kind == "call":
            return await self.call_ledger(name, history, is_queued)
        if part.kind in LEAVES:
            return await self.step(part.kind, name, name, history, is_queued=is_queued)
        if special := getattr(self, "run_" + part.kind.replace(" ", "_"), None):
            return await special(part, history)
        if part.kind in NESTED_LEAVES:
            return await self.take_items(part.kind, name, history)
        if "outer" in part.kind:
            return await self.take_outer(part, history)
        if part.kind == "queue":
            return await self.world.queue.add(lambda: self.run(parts[0], history, is_queued=True))
        if part.kind == "race":
            return await self.run(parts[-1], await self.race(parts[:-1], history))
        if part.kind in ("try", "fallback"):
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

    async def run_crash(self, part: Part, history: str) -> tuple[str, bool]:
        if part.name not in self.world.crashed:
            self.world.crashed.add(part.name)
            raise Crash
        return history, False

    async def run_timeout(self, part: Part, history: str) -> tuple[str, bool]:
        try:
            return await asyncio.wait_for(self.run(part.parts[0], history), 0.0025)
        except TimeoutError:
            return await self.run(part.parts[1], f"{history} {part.name}:timeout")

    async def run_loop(self, part: Part, history: str) -> tuple[str, bool]:
        """Uses one name for different things, so the call must fail after an error."""
        for number in range(1, 4):
            history, _ = await self.step("step", part.name, f"{part.name}.{number}", history, count=number)
        return history, False

    async def run_renamed_step(self, part: Part, history: str) -> tuple[str, bool]:
        return await self.step("once", f"{part.name} v{self.world.kills}", part.name, history)

    async def run_renamed_call(self, part: Part, history: str) -> tuple[str, bool]:
        with contextlib.suppress(limpet.CallError):
            await Ledger.key(part.name).pay([f"{self.key}/{part.name}", f"v{self.world.kills}"])
        return history, False

    async def run_deep(self, part: Part, history: str) -> tuple[str, bool]:
        """Lets another key interpret the parts. Its failure fails this method too."""
        current[part.name] = Part("row", "", part.parts)
        end, reached = await Branch.key(f"{self.key}>{part.name}").run([part.name, history])
        self.reached |= reached
        return end, False

    async def run_crashing_outer(self, part: Part, history: str) -> tuple[str, bool]:
        """The function fails after its fallback and one more step, and the method retries it."""

        async def function() -> tuple[str, dict[str, str]]:
            inner = Attempt(self.world, self.key, f"{self.prefix}1:{part.name}\0")
            end, _ = await inner.run(part.parts[0], history)
            end, _ = await inner.step("safe", "receipt", f"{part.name}.receipt", end)
            await inner.run_crash(part, end)
            return end, inner.reached

        try:
            end, reached = await limpet.step(part.name, function)
        except Crash:
            end, reached = await limpet.step(part.name, function, retry=True)
        self.reached |= reached
        return end, False

    async def take_items(self, kind: str, name: str, history: str) -> tuple[str, bool]:
        world, place = self.world, f"{self.key}/{name}"
        self.reached[place] = history

        async def function() -> AsyncIterator[str]:
            self.note_start(name, 1)
            world.effects[place].add(history)
            for number in range(3):
                yield await world.act(may_fail=kind != "leave" and number > 0)
                world.pass_moment()

        items = []
        try:
            async with limpet.yielding_step(name, function, at_most_once=kind == "yield once") as stream:
                async for item in stream:
                    items.append(item)
                    if kind == "leave":
                        break
        except (*DECLINED, limpet.StepInterrupted) as error:
            return f"{history} {name}:{items}{error}", True
        return f"{history} {name}:{items}", False

    async def take_outer(self, part: Part, history: str) -> tuple[str, bool]:
        """The function's result includes the places that it has reached, because later attempts skip them."""
        world, name = self.world, part.name

        async def function() -> tuple[str, dict[str, str]]:
            self.note_start(name, 1)
            inner = Attempt(world, self.key, f"{self.prefix}1:{name}\0")
            end, _ = await inner.run(Part("row", "", part.parts), history)
            world.pass_moment()
            await world.pause()
            return end, inner.reached

        async def generator() -> AsyncIterator[tuple[str, dict[str, str]]]:
            yield await function()

        async def fail_after_inner_steps() -> None:
            self.note_start(name, 1)
            inner = Attempt(world, self.key, f"{self.prefix}1:{name}\0")
            await inner.step("safe", "first", f"{name}.first", history)
            raise Declined

        if part.kind == "retried outer":
            for _ in range(2):
                with contextlib.suppress(Declined):  # a later attempt can get the outcome at once
                    outcome = await limpet.step(name, fail_after_inner_steps, returns=Any, retry=True)
                    self.reached |= outcome[1] | {f"{self.key}/{name}.first": history}
                    return outcome[0], False
            self.reached[f"{self.key}/{name}.first"] = history
        try:
            if part.kind == "yielding outer":
                [(end, reached)] = [item async for item in limpet.yielding_step(name, generator)]
            else:
                end, reached = await limpet.step(
                    name, function, at_most_once=part.kind == "outer once", retry=part.kind == "retried outer"
                )
        except limpet.StepInterrupted:  # its inner steps have taken effect, but no attempt returns to them
            self.reached |= {place: one for place, [one, *_] in world.effects_inside(self.key, part).items()}
            return f"{history} {name}:interrupted", True
        self.reached |= reached
        return end, False

    def note_start(self, name: str, count: int) -> None:
        if (self.key, self.prefix + name, count) in self.world.stored:
            self.world.faults.add("a stored step has run again")
        self.world.step_ids[f"{self.key}/{self.prefix}{name}/{count}"].add(limpet.step_id())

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
        """All tries are one step with one ID, and share one call."""
        for number in range(3):
            history, has_failed = await self.step("step with a call", name, f"{name}.{number}", history, retry=True)
            if not has_failed:
                break
            history, _ = await self.step("safe", f"{name}.refresh{number}", f"{name}.refresh{number}", history)
        return history, has_failed

    async def step(
        self,
        kind: str,
        name: str,
        place: str,
        history: str,
        *,
        count: int = 1,
        is_queued: bool = False,
        retry: bool = False,
    ) -> tuple[str, bool]:
        world, place = self.world, f"{self.key}/{place}"
        self.reached[place] = history

        async def function() -> list[str]:
            self.note_start(name, count)
            world.effects[place].add(history)
            world.once_starts[place] += kind == "once"
            if kind == "step with a call":
                argument = f"{self.key}/{name}"
                await self.send(Ledger.key(name).book, argument, argument if retry else place)
            return [place, history, await world.act(may_fail=kind != "safe")]

        try:
            take = self.call.step if is_queued else limpet.step
            *origin, token = await take(name, function, at_most_once=kind == "once", retry=retry)
        except (*DECLINED, limpet.CallError, limpet.StepInterrupted) as error:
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
        current["world"].runs[argument].add(limpet.current_call_id())
        return await current["world"].act(may_fail=True)

    @limpet.method(at_most_once=True)
    async def pay(self, place_and_version: list[str]) -> None:
        current["world"].once_starts[place_and_version[0]] += 1
        current["world"].pass_moment()
        await asyncio.sleep(0)


@app.stateful()
class Branch(limpet.Stateful):
    async def run(self, name_and_history: list[str]) -> tuple[str, dict[str, str]]:
        attempt = Attempt(current["world"], self.key)
        end, _ = await attempt.run(current[name_and_history[0]], name_and_history[1])
        return end, attempt.reached


@app.stateful()
class Shop(limpet.Stored[dict[str, str]]):
    @limpet.method(retries=MAX_FAILURES)
    async def order(self) -> None:
        attempt = Attempt(current["world"], self.key)
        await attempt.run(current["method"], "")
        current["world"].reached |= attempt.reached

    async def plan(self) -> None:
        self.timer("order").order_in_timer()

    async def order_in_timer(self) -> None:
        await self.order()


async def call_shop(cluster: FakeCluster, keys: list[str], *, is_timer: bool) -> str:
    """Returns the text of the last failure, or "" if the calls have completed."""
    if not is_timer:
        try:
            await asyncio.gather(*(Shop.key(key).order() for key in keys))
        except limpet.CallError as error:
            return f"{error.code} {error.reason}"
        return ""
    await Shop.key("ann").plan()
    await cluster.advance("0s")
    while (timer := cluster.timers(Shop, "ann").get("order")) and timer.failures <= MAX_FAILURES:
        await cluster.advance(timer.due - cluster.now)
    return f"{getattr(timer.error, 'code', '')} {timer.error}" if timer else ""


async def play(method: Part, seed: int, fatal_moment: int | None, event: str = "kill") -> World:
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
        pass_moment()
        return earlier

    def pass_moment() -> None:
        world.moments += 1
        if world.moments == fatal_moment and event == "cancel":
            for task in cluster._timer_calls:
                task.cancel()
        elif world.moments == fatal_moment:
            world.kills += 1
            cluster._kill()
            if world.queue.consumer:  # it dies with its process
                world.queue.consumer.cancel()
            world.queue = JobQueue()

    world.pass_moment = pass_moment

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(_fake_steps.FakeSteps, "put", put_and_kill)
        patch.setattr(_fake_cluster._Attempt, "put_step", put_slowly)
        async with FakeCluster(app) as cluster:
            keys = ["ann", "bob", "dan"] if method.has_queue() else ["ann"]
            failure = await call_shop(cluster, keys, is_timer=is_timer(seed))
    check(world, failure, may_fail=seed >= NESTED_SEEDS)
    return world


def is_timer(seed: int) -> bool:
    return seed >= NESTED_SEEDS and seed % 2 == 0


def check(world: World, failure: str, *, may_fail: bool) -> None:
    step_ids = [one for ids in world.step_ids.values() for one in ids]
    answers = [one for answers in world.answers.values() for one in answers]
    for fault, is_found in {
        "an effect lies on another path than the result": any(
            len(histories) > 1 if failure else histories != {world.reached.get(place)}
            for place, histories in world.effects.items()
        ),
        "work with at_most_once has begun twice": any(count > 1 for count in world.once_starts.values()),
        "the call has failed without a good reason": failure
        and not (may_fail and re.search("step_refused|is used again|can't begin|Note from Limpet", failure)),
        "a call was made twice": any(len(runs) > len(world.callers[text]) for text, runs in world.runs.items()),
        "a call has got the answer of another call": len(answers) > len(set(answers)),
        "a step has two IDs, or two steps have one": not len(set(step_ids)) == len(step_ids) == len(world.step_ids),
    }.items():
        if is_found:
            world.faults.add(fault)


async def find_faults(seed: int) -> dict[str, set[str]]:
    """Returns the faults by the moment at which the worker has died, or the timer's try was cancelled."""
    method = generate(seed)
    worlds = {"never": await play(method, seed, None)}
    for moment in range(1, worlds["never"].moments + 1):
        for event in ["kill", "cancel"] if is_timer(seed) else ["kill"]:
            worlds[f"{event} at {moment}"] = await play(method, seed, moment, event)
    return {moment: world.faults for moment, world in worlds.items() if world.faults}


@pytest.mark.parametrize("seed", range(SEEDS), ids="seed{}".format)
@in_virtual_time
async def test_kill_changes_nothing(
    seed: int, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("limpet._instances._step_log.stack_of", lambda _: "")  # tracebacks in the log would take long
    if seed % 3 == 0:  # as in a busy worker, and with uvloop
        monkeypatch.setattr("limpet._instances._step_order.is_loop_idle", lambda _: False)
    assert await find_faults(seed) == {}, generate(seed)
    assert seed >= NESTED_SEEDS or all(re.match(EXPECTED_LINES, line) for line in caplog.messages)
