"""Scenarios with few runs and no killed nodes: sticky children, and a HARD run whose worker is killed."""

import re
from pathlib import Path

import specs
from evidence import Line
from processes import at_once, each, one_line, until
from runner import Report
from sdks import Sdk
from specs import Task, Workflow, single
from testbed import PATIENCE, CallError, Testbed

from cluster import NODES

PARENTS = 30
# The error of a refused child must contain this text. `plain` has no sticky strategy, and the worker of the parent
# doesn't register `absent`.
REFUSALS = {"plain": "strategy", "absent": "not registered"}
# The schedule timeout of the stranded run is long enough to see the run wait after its worker has lost its lease.
STRANDED_SECONDS = 15


def names_timeout_and_worker(error: str) -> bool:
    """Reports whether the error of a HARD run explains that it waited too long for its worker."""
    return bool(re.search("schedul", error, re.IGNORECASE) and re.search("worker", error, re.IGNORECASE))


def children(sdk: Sdk, directory: Path, report: Report) -> None:
    """Sticky children must run on the worker of their parent. The server must refuse the others without a run."""
    parent = single("parent", "HARD", kind="spawn", timeout=PATIENCE)
    with Testbed(directory, [parent, single("kid", "SOFT"), single("plain", ""), single("absent", "SOFT")]) as bed:
        # One worker has slots for all parents and children, because children may move if their worker is full.
        for node in NODES:
            bed.start_worker(sdk, f"worker-{node}", 4 * PARENTS, node, ["parent", "kid", "plain"])
        bed.start_worker(sdk, "stranger", 4 * PARENTS, 1, ["absent", "kid"])
        bed.start_caller(sdk, bed.cluster.leader())
        bed.wait_until_ready()

        way = sdk.child_ways[0]
        allowed = [specs.children("kid", [way, way, "run"])]
        forbidden = [specs.children(name, [way]) for name in REFUSALS]
        families = each(
            lambda steps: bed.call("result", run=bed.call("trigger", workflow="parent", input={"steps": steps}))[
                "parent"
            ],
            [allowed + forbidden] + [allowed] * (PARENTS - 1),
        )
        for family in families:
            if not family["worker"] or family["steps"][0]["workers"] != [family["worker"]] * 3:
                report.faults.append(f"the parent ran on {family['worker']}, its children on {family['steps'][0]}")
        report.figures.append(f"{len(families)} parents with three children each")
        for (name, text), step in zip(REFUSALS.items(), families[0]["steps"][1:], strict=True):
            if text not in step["error"]:
                report.faults.append(f"the child {name} gave {step}, want an error with {text!r}")
            if runs := bed.cluster.ask("run", "list", "--workflow", name):
                report.faults.append(f"{len(runs)} runs of {name} were created")
        report.figures.append(f"states equal at seq {bed.cluster.expect_equal_states()}")


def hard_timeout(sdk: Sdk, directory: Path, report: Report) -> None:
    """A HARD run must not leave its killed worker. It must wait, show the reason, and fail with this reason."""
    # On a worker with one slot, one long task runs while the other waits. So the run has a task that never started.
    long = {"seconds": 120, "parents": ("left", "right"), "timeout": 300, "schedule_timeout": STRANDED_SECONDS}
    tasks = (Task("left"), Task("right"), Task("join", **long), Task("join-too", **long))
    with Testbed(directory, [Workflow("stranded", "HARD", tasks)]) as bed:
        leader = bed.cluster.leader()
        bed.start_worker(sdk, "doomed", 1, leader, ["stranded"])
        bed.start_caller(sdk, leader)
        bed.wait_until_ready()
        run = bed.call("trigger", workflow="stranded")

        def long_begins() -> list[Line]:
            return [line for line in bed.evidence.begins(run) if line.task.startswith("join")]

        def reason() -> str | None:
            pins = (pin for pin in bed.cluster.ask("pin", "list") if pin["run_id"] == run)
            return next((pin["why"] for pin in pins if pin["why_code"] == "PIN_WORKER_LOST"), None)

        def strand() -> str:
            until("one of the long tasks to begin", PATIENCE, lambda: long_begins() or None)
            bed.kill_worker("doomed")
            # This worker has free slots and registers the workflow, but the run is pinned to the killed worker.
            bed.start_worker(sdk, "bystander", 10, 1, ["stranded"])
            why = until("pin list to name why the run waits", 30, reason, 0.5)
            bed.wait_until_ready()
            return why

        def rejection() -> str:
            try:
                return f"no error, but the answer {bed.call('result', run=run)}"
            except CallError as err:
                return one_line(err)

        why, error = at_once(strand, rejection)
        if not names_timeout_and_worker(error):
            report.faults.append(f"the error should speak of the schedule timeout and of the worker: {error!r}")
        if any(line.name == "bystander" for line in bed.evidence.lines(run)):
            report.faults.append("the HARD run went to another worker")
        if len(long_begins()) != 1:
            report.faults.append(f"{len(long_begins())} long tasks began on a worker with one slot")
        report.figures += [f"states equal at seq {bed.cluster.expect_equal_states()}", f"waited because: {why}", error]
