"""A durable program as data: a tree that the workers execute with the ordinary calls of their SDK.

Each node returns a string. The workers (worker.py, and programworker.ts for TypeScript) implement these kinds:

    kind      what the worker does                                          result
    sleep     sleeps for `seconds`                                          slept
    event     waits for an event, with a lookback window if `looks_back`    the event's value
    messages  waits for one event for each of `delays`, with one key        the values, joined with +
    either    waits for an event or a sleep of `seconds`, in one or-group   the event's value, or slept
    memo      asks for the remembered time                                  time
    child     awaits a child run, and catches its planned failure           its label, or failed
    keyed     awaits a child run that has an idempotency key                its label
    bulk      awaits `count` child runs; the last one fails if `fails`      the labels, joined with +, or failed
    detached  starts a child run, and doesn't await it                      started
    missing   starts a child of an unknown workflow, and catches the error  refused
    work      lets time pass in the process, without a step                 worked
    throw     raises an error, only once in the run                         passed
    sequence  executes its `parts` one after the other                      (a b)
    parallel  executes its `parts` at the same time                         [a b]
    race      starts its `parts`, and continues with `then[winner]` when    <winner a b>
              the first one ends; the losers go on
"""

from collections.abc import Iterator
from dataclasses import dataclass, field

FOREVER = 3600  # the seconds of a sleep that doesn't end during a test


@dataclass
class Node:
    kind: str
    id: int
    parts: list["Node"] = field(default_factory=list)
    then: list["Node"] = field(default_factory=list)
    seconds: int = 0
    # The durations of work in milliseconds, which the attempts use in turn. A child run has one duration.
    millis: list[int] = field(default_factory=list)
    # For each event, the seconds after which the driver sends it. They count from the start of the child `asked_by`,
    # or else from the start of the run if the wait looks back, or else from the start of the wait. Events with a
    # negative delay are sent before the run starts. A wait without delays gets no event.
    delays: list[float] = field(default_factory=list)
    asked_by: int = 0
    looks_back: bool = False
    count: int = 0
    fails: bool = False
    has_child_key: bool = False

    def walk(self) -> Iterator["Node"]:
        """Yields this node and all nodes below it."""
        yield self
        for node in self.parts + self.then:
            yield from node.walk()

    def child_labels(self) -> list[str]:
        """Returns the labels of the child runs that this node starts."""
        if self.kind == "bulk":
            return [f"{self.id}.{number}" for number in range(self.count)]
        return [str(self.id)] if self.kind in {"child", "keyed", "detached"} else []

    def event_values(self) -> list[str]:
        return [f"e{self.id}.{number}" for number in range(len(self.delays))]

    def lines(self, prefix: str = "") -> list[str]:
        """Returns the tree as indented text."""
        fields = [f"{name}={value}" for name, value in vars(self).items() if value and name not in {"kind", "id", "parts", "then"}]
        below = [line for part in self.parts for line in part.lines()]
        below += [line for winner, node in enumerate(self.then) for line in node.lines(f"if part {winner} wins: ")]
        return [" ".join([f"{prefix}#{self.id} {self.kind}", *fields]), *(f"    {line}" for line in below)]


@dataclass(frozen=True)
class Program:
    seed: int
    worker: str  # direct or agent
    ttl: int  # of the eviction policy, in seconds
    root: Node

    def __str__(self) -> str:
        return "\n".join([f"worker {self.worker}, evicted after {self.ttl} s", *self.root.lines()])
