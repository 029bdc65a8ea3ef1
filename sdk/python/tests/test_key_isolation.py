"""Keys in one process store what they would store in a process each, or their calls are refused.

A random program has calls of three keys, which overlap at their waits. A method assigns global objects (also nested
and cached ones), their shallow copies or their deep copies. It changes its state, leaves a part of its state in a
global, and may fail. Keys leave between their calls. Then each key's calls run again alone, with globals of their own.
There, a refused call fails too.

The rule knows only which objects a state has at the end of a call, and while another call ends. So the generator leaves
out exactly these programs:

* A method changes a global that isn't in its state, or removes a global from its state in the call that has taken it.
  Here, a call assigns each field at most once, and changes objects only through the state.
* A method copies a global that a method can have changed. Here, deep copies come from templates that no state ever has.
  Shallow copies come from a template whose lists are shared, but whose own members never change.
* An object that the library has decoded for one key gets into the state of another key's running call, and the first
  key's call ends first. Here, a call leaves a field in a global only after it has assigned this field.
"""

import asyncio
import copy  # noqa: F401 (the generated statements use it)
import functools
import os
import random
from dataclasses import dataclass, replace
from typing import Any

import limpet
import pytest
from pydantic import BaseModel
from scripted import Keys, keys_of

FIRST_SEED = int(os.environ.get("LIMPET_TEST_SEED", "0"))
PROGRAMS = 30
REFUSED = "limpet.bad_state"
KEYS = "ann", "bob", "cat"
SHARING = {
    "lines": ["world.lines", "world.cart.lines", "world.cached()", "world.left.get('lines', [])"],
    "cart": ["world.cart", "world.shallow.model_copy()", "Cart(lines=[])", "world.left.get('cart', Cart())"],
    "groups": ["world.groups", "{**world.shallow_groups}", "{'g': world.nested[0]}"],
}
COPYING = {name: [f"copy.deepcopy(world.template.{name})"] for name in SHARING}
CHANGES = ["s.lines.append(item)", "s.cart.lines.append(item)", "s.groups['g'].append(item)", "s.cart.note = item"]


class Cart(BaseModel):
    lines: list[str] = []
    note: str = ""


class State(BaseModel):
    lines: list[str] = []
    cart: Cart = Cart()
    groups: dict[str, list[str]] = {"g": []}


class World:
    """The globals of one process."""

    def __init__(self) -> None:
        self.lines, self.cart, self.groups, self.nested = [], Cart(), {"g": []}, ([],)
        self.shallow, self.shallow_groups, self.template = Cart(), {"g": []}, State(lines=["template"])
        self.cached, self.left = functools.cache(list), {}


@dataclass
class Call:
    statements: list[str]
    leaves: bool
    outcome: str = ""
    stored: State | None = None  # after the call


def generate(dice: random.Random, shares: float) -> Call:
    statements = [dice.choice([*CHANGES, "wait", "wait"]) for _ in range(dice.randrange(5))]
    for name in dice.sample(list(SHARING), dice.choice([0, 1, 1, 2])):
        source = dice.choice((SHARING if dice.random() < shares else COPYING)[name])
        statements.insert(dice.randint(0, len(statements)), f"s.{name} = {source}")
        if dice.random() < shares / 2:
            statements.append(f"world.left['{name}'] = s.{name}")
    return Call(statements + ["fail"] * (dice.random() < 0.15), dice.random() < 0.15)


async def play(keys: Keys, world: World, key: str, calls: list[Call], waits: random.Random) -> None:
    async def method(self: Any, call: Call, item: str) -> None:
        for statement in call.statements:
            if statement == "fail":
                raise limpet.AppError("failed", "failed")
            if statement == "wait":
                for _ in range(waits.randrange(60)):
                    await asyncio.sleep(0)
            else:
                exec(statement, globals(), {"s": self.state, "world": world, "item": item})

    for number, call in enumerate(calls):
        try:
            await keys.run(functools.partial(method, call=call, item=f"{key}{number}"), key)
            call.outcome = "completed"
        except limpet.CallError as error:
            call.outcome = error.code
        call.stored = State(**keys.stored(key))
        if call.leaves:
            await keys.reload(key)


async def check_program(seed: int, shares: float) -> list[str]:
    """Returns the outcomes of the calls."""
    dice = random.Random(seed)
    program = {key: [generate(dice, shares) for _ in range(5)] for key in KEYS}
    async with keys_of(State) as keys:
        world = World()
        await asyncio.gather(*(play(keys, world, key, calls, dice) for key, calls in program.items()))
    async with keys_of(State) as keys:
        for key, calls in program.items():
            alone = [replace(call, statements=call.statements + ["fail"] * (call.outcome == REFUSED)) for call in calls]
            await play(keys, World(), key, alone, dice)
            assert [call.stored for call in calls] == [call.stored for call in alone], f"seed {seed}: {program}"
    return [call.outcome for calls in program.values() for call in calls]


@pytest.mark.parametrize("shares", [0, 0.3, 1])
async def test_each_key_stores_what_it_would_store_alone(shares: float) -> None:
    """`shares` is the probability that an assignment takes no deep copy."""
    print(f"LIMPET_TEST_SEED={FIRST_SEED}")
    outcomes = set()
    for seed in range(FIRST_SEED, FIRST_SEED + PROGRAMS):
        outcomes.update(await check_program(seed, shares))
    assert outcomes == {"completed", "failed"} | ({REFUSED} if shares else set())
