"""Generates a program from a seed. Each program follows the rules for durable tasks:

* Steps that can be open at the same time differ in their input, key or length.
* Only the results of steps decide. So each part of a race ends with a step that waits, and not with work.
* All work of an attempt together is shorter than the ttl, because the SDK evicts a task when any branch has waited
  for this time.
"""

import itertools
import random
from collections.abc import Iterator
from typing import Any

from program import FOREVER, Node, Program

# For each ttl in seconds, the milliseconds that the work of an attempt can take. The rest is for a busy machine.
WORK_BUDGETS = {1: 400, 4: 1000, 12: 7000}
MAX_NODES = 30


def generate(seed: int) -> Program:
    dice = random.Random(seed)
    worker = ("agent", "direct")[seed % 2]
    ttl = dice.choices(list(WORK_BUDGETS), (5, 3, 2))[0]
    while True:
        program = Program(seed, worker, ttl, Builder(dice, ttl).root())
        if len(list(program.root.walk())) <= MAX_NODES and is_legal(program):
            return program


def is_legal(program: Program) -> bool:
    for a, b in overlapping_pairs(program.root):
        if a.kind == b.kind == "sleep" and a.seconds == b.seconds:
            return False
        # A wait with a lookback window remembers the time too, in a step that is equal to the memo.
        if any(x.kind == "memo" and (y.kind == "memo" or y.looks_back) for x, y in ((a, b), (b, a))):
            return False
    nodes = list(program.root.walk())
    # SDKs don't wait until the value of a memo is stored, so a directly connected worker can lose it with its node.
    if program.worker == "direct" and any(node.kind == "memo" for node in nodes):
        return False
    return sum(max(node.millis) for node in nodes if node.kind == "work") <= WORK_BUDGETS[program.ttl]


def overlapping_pairs(root: Node) -> Iterator[tuple[Node, Node]]:
    """Yields the pairs of nodes that can run at the same time. Any part of a race can outlast the race."""
    for node in root.walk():
        for first, second in itertools.combinations(node.parts, 2):
            unfinished = racing_nodes(first) if node.kind == "sequence" else first.walk()
            yield from itertools.product(unfinished, second.walk())
        for part, following in itertools.product(node.parts, node.then):
            yield from itertools.product(part.walk(), following.walk())


def racing_nodes(root: Node) -> list[Node]:
    return [node for race in root.walk() if race.kind == "race" for part in race.parts for node in part.walk()]


class Builder:
    """Builds one random tree, which can be illegal."""

    def __init__(self, dice: random.Random, ttl: int) -> None:
        self.dice, self.ttl = dice, ttl
        self.ids = itertools.count(1)
        self.work_left = WORK_BUDGETS[ttl]
        self.has_branched = False
        # If a branch waits for another one, an eviction during work matters. The shortest ttl has too little
        # reserve for that on a busy machine.
        self.can_depend = ttl > min(WORK_BUDGETS)

    def node(self, kind: str, **fields: Any) -> Node:
        return Node(kind, next(self.ids), **fields)

    def chance(self, probability: float) -> bool:
        return self.dice.random() < probability

    def delay(self, least: float = 0) -> float:
        return round(self.dice.uniform(least, 6), 1)

    def root(self) -> Node:
        root = self.sequence(0, self.dice.randint(2, 4))
        if self.chance(0.4):
            parts = self.dice.choice([node for node in root.walk() if node.kind == "sequence"]).parts
            parts.insert(self.dice.randrange(len(parts)), self.node("throw"))
        if self.chance(0.4):  # the next attempt repeats every step
            root.parts.append(self.node("throw"))
        return root

    def sequence(self, depth: int, length: int) -> Node:
        parts: list[Node] = []
        for _ in range(length):
            parts += [*self.work(0.4), self.statement(depth)]
        return self.node("sequence", parts=parts)

    def work(self, probability: float) -> list[Node]:
        """Returns one node of work that is slow in some attempts and fast in others, or no node."""
        if self.work_left < 100 or not self.chance(probability):
            return []
        slow = self.dice.randint(self.work_left // 2, self.work_left)
        self.work_left -= slow
        millis = [slow, 0, self.dice.choice((0, slow // 3, slow))]
        self.dice.shuffle(millis)
        return [self.node("work", millis=millis)]

    def statement(self, depth: int) -> Node:
        if self.chance((0.4, 0.15, 0)[depth]):
            self.has_branched = True
            return self.dice.choice([self.parallel, self.race, *[self.approval] * self.can_depend])(depth + 1)
        match self.dice.choice(("wait", "wait", "wait", "wait", "messages", "memo", "bulk", "detached", "missing")):
            case "wait":
                return self.wait()
            case "messages":
                return self.node("messages", looks_back=True, delays=sorted(self.delay(-4) for _ in range(self.dice.randint(2, 4))))
            case "bulk":
                return self.node("bulk", count=self.dice.randint(2, 4), fails=self.chance(0.3), millis=[self.dice.randrange(2000)])
            case "detached":
                # Without a key, the TypeScript SDK identifies such a child by the number of earlier children.
                # After a branch, this number depends on the worker's speed.
                return self.node("detached", has_child_key=self.has_branched, millis=[self.dice.randrange(2000)])
            case kind:
                return self.node(kind)

    def wait(self) -> Node:
        """Returns a node that ends with the result of one wait or child run."""
        match self.dice.choice(("sleep", "sleep", "event", "lookback", "either", "child", "child", "keyed")):
            case "sleep":
                return self.node("sleep", seconds=self.dice.randint(1, 6))
            case "event":
                return self.node("event", delays=[self.delay()])
            case "lookback":
                return self.node("event", looks_back=True, delays=[self.delay(-4)])
            case "either":
                seconds, delays = self.dice.randint(1, 4), [self.delay()]
                seconds, delays = self.dice.choice(((seconds, delays), (seconds, []), (FOREVER, delays)))
                return self.node("either", seconds=seconds, delays=delays)
            case kind:
                return self.node(kind, fails=kind == "child" and self.chance(0.35), millis=[self.dice.choice((0, 300, 3000))])

    def parallel(self, depth: int) -> Node:
        return self.node("parallel", parts=[self.sequence(depth, self.dice.randint(1, 2)) for _ in range(self.dice.randint(2, 3))])

    def race(self, depth: int) -> Node:
        parts = []
        for _ in range(2):
            before = [self.wait()] if self.chance(0.25) else []
            parts.append(self.node("sequence", parts=[*before, *self.work(0.5), self.wait()]))
        if self.can_depend and self.chance(0.25):
            parts.insert(0, self.node("event"))  # nobody sends it
        return self.node("race", parts=parts, then=[self.statement(2) for _ in parts])

    def approval(self, depth: int) -> Node:
        """Returns two branches: one waits for an event that is sent only after the other has started a child run."""
        before = [self.statement(depth)] if self.chance(0.5) else []
        request = self.node("child", millis=[0])
        answer = self.node("event", looks_back=self.chance(0.5), delays=[self.delay()], asked_by=request.id)
        return self.node("parallel", parts=[answer, self.node("sequence", parts=[*before, *self.work(1), request])])
