"""The cluster of `make test`: a stored class and sticky runs continue after the leader is killed."""

from pathlib import Path

from processes import until
from runner import Report
from sdks import PYTHON, TOP
from specs import Task, chain
from testbed import PATIENCE, Testbed

from cluster import NODES

# The runs fill the slots of both workers, so each worker gets some.
SLOTS = 4
WORKERS = ("worker-1", "worker-2")
# The stored class of the quickstart. Its worker has the name chat-1.
CHAT = [PYTHON.python, str(TOP / "examples/python/chat.py")]


def play(directory: Path, report: Report) -> None:
    gate = directory / "gate"
    sticky = chain("sticky", "HARD", Task("before", kind="gate", timeout=3 * PATIENCE), Task("after"))
    with Testbed(directory, [sticky]) as bed:

        def say(text: str, want: list[str]) -> None:
            got = bed.cluster.ask("call", "chat/conv-17", "say", text)["output"]
            if got != want:
                report.faults.append(f"the history after {text!r} is {got}, want {want}")

        # The Python SDK loses reports when its own node dies, so all programs connect to a follower.
        leader = bed.cluster.leader()
        follower = next(node for node in NODES if node != leader)
        for name in WORKERS:
            bed.start_worker(PYTHON, name, SLOTS, follower, [sticky.name])
        bed.start_program("chat-1", follower, CHAT)
        bed.start_caller(PYTHON, follower)
        bed.wait_until_ready()

        say("one", ["one"])
        runs = [bed.call("trigger", workflow=sticky.name, input={"gate": str(gate)}) for _ in WORKERS * SLOTS]
        until("the start of all runs", PATIENCE, lambda: all(map(bed.evidence.begins, runs)))

        bed.cluster.kill(bed.cluster.leader())
        report.figures.append(f"node-{bed.cluster.leader()} is the new leader")

        gate.touch()
        for run in runs:
            output = bed.call("result", run=run)
            if output["before"]["worker"] != output["after"]["worker"]:
                report.faults.append(f"the tasks of the HARD run {run} used two workers: {output}")
        report.figures.append(f"{len(runs)} sticky runs")

        # A new worker has nothing in its memory, so it must get the history from the nodes.
        say("two", ["one", "two"])
        bed.kill_worker("chat-1")
        bed.start_program("chat-1", follower, CHAT)
        say("three", ["one", "two", "three"])
        report.figures.append("3 calls of a stored class")
