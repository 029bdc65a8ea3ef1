"""Judges a run by its program and by the journal that the workers wrote. It asks no node."""

import itertools
from collections import defaultdict
from dataclasses import dataclass

from program import FOREVER, Node

CLOCK_TOLERANCE = 0.5  # seconds by which a sleep can seem too short, because the cluster has its own clock
STEPS = {"sleep", "event", "messages", "either", "child", "keyed", "bulk"}  # the kinds that wait for a stored result


@dataclass(frozen=True)
class Entry:
    """A line of the journal."""

    event: str  # begin or end of a node, won for a race, child for the start of a child run, error for a failed attempt
    node: int = 0
    attempt: int = 0  # the invocation count, which also rises after an eviction
    value: str = ""  # the result of the node, the winner of the race, the label of the child run, or the error
    detail: str = ""  # the part of a result that the program doesn't determine: a time, or IDs of child runs
    time: float = 0


def allowed_results(node: Node) -> set[str]:
    """Returns the results that a node can have without faults. The set is empty if the node never ends."""
    match node.kind:
        case "sequence" | "parallel":
            form = "({})" if node.kind == "sequence" else "[{}]"
            return {form.format(" ".join(values)) for values in itertools.product(*map(allowed_results, node.parts))}
        case "race":
            return {
                f"<{winner} {first} {second}>"
                for winner, part in enumerate(node.parts)
                for first, second in itertools.product(allowed_results(part), allowed_results(node.then[winner]))
            }
        case "event":
            return set(node.event_values())
        case "messages":
            return {"+".join(node.event_values())}
        case "either":
            return set(node.event_values()) | ({"slept"} if node.seconds < FOREVER else set())
        case "child" | "keyed" | "bulk":
            return {"failed" if node.fails else "+".join(node.child_labels())}
        case kind:
            return {{"sleep": "slept", "memo": "time", "detached": "started", "missing": "refused", "work": "worked", "throw": "passed"}[kind]}


def judge(root: Node, journal: list[Entry], output: str | None) -> list[tuple[str, str]]:
    """Returns the faults, each with a code and a description. output is None if the run has not completed."""
    nodes = {node.id: node for node in root.walk()}
    faults = []
    for node in reversed(nodes.values()):  # inner nodes first, because their faults cause those of outer nodes
        faults += judge_results(node, journal, nodes) + judge_children(node, journal)
    # A retry can hide this error, but a legal program must never get it.
    if attempts := [entry.attempt for entry in journal if entry.event == "error" and entry.value.startswith("NonDeterminismError")]:
        faults.append(("non-determinism", f"the cluster refused the steps of the attempts {attempts}"))
    if output is not None and output not in {entry.value for entry in select(journal, "end", root)}:
        faults.append(("wrong-output", f"the run has the output {output!r}, which no attempt returned"))
    return faults


def select(journal: list[Entry], event: str, node: Node) -> list[Entry]:
    return [entry for entry in journal if entry.event == event and entry.node == node.id]


def judge_results(node: Node, journal: list[Entry], nodes: dict[int, Node]) -> list[tuple[str, str]]:
    name, ends = f"#{node.id} {node.kind}", select(journal, "end", node)
    faults = []
    allowed = allowed_results(node)
    if wrong := {entry.value for entry in ends} - allowed:
        faults.append(("wrong-result", f"{name} returned {sorted(wrong)}, want one of {sorted(allowed)[:4]}"))

    if node.kind == "memo":
        ends = [entry for entry in ends if is_confirmed(entry, journal, nodes)]
    compared = select(journal, "won", node) if node.parts else ends
    if len({(entry.value, entry.detail) for entry in compared}) > 1:
        seen = ", ".join(f"attempt {entry.attempt}: {entry.value} {entry.detail}".strip() for entry in compared)
        faults.append(("changed-winner" if node.kind == "race" else "changed-result", f"{name}: {seen}"))

    if slept := [entry.time for entry in ends if entry.value == "slept"]:
        seconds = min(slept) - min(entry.time for entry in select(journal, "begin", node))
        if seconds < node.seconds - CLOCK_TOLERANCE:
            faults.append(("short-sleep", f"{name} ended after {seconds:.1f} s, want {node.seconds} s"))
    return faults


def is_confirmed(memo: Entry, journal: list[Entry], nodes: dict[int, Node]) -> bool:
    """Reports whether the attempt finished a step that it began after the memo.

    SDKs return the value of a memo before it is stored. Only the answer to a later step proves that it has arrived.
    """
    later = [entry for entry in journal[journal.index(memo) :] if entry.attempt == memo.attempt]
    begun = {entry.node for entry in later if entry.event == "begin" and nodes[entry.node].kind in STEPS}
    return any(entry.event == "end" and entry.node in begun for entry in later)


def judge_children(node: Node, journal: list[Entry]) -> list[tuple[str, str]]:
    runs: dict[str, set[str]] = defaultdict(set)
    for entry in select(journal, "child", node):
        runs[entry.value].add(entry.detail)
    faults = [("repeated-child", f"child {label} ran as the runs {sorted(ids)}") for label, ids in runs.items() if len(ids) > 1]
    for received in {entry.detail for entry in select(journal, "end", node) if entry.detail}:
        for label, run in zip(node.child_labels(), received.split()):
            if run not in runs[label]:
                faults.append(("unknown-child", f"the task received the run {run} as child {label}, but no such child ran"))
    return faults
