"""Compares the results that the SDK returned with the records that the tasks have written."""

from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from itertools import pairwise

from evidence import Line, dropped_runs, executions
from specs import DAG_TASKS

# A node may acknowledge a late report after it has sent the task again. The task then begins within this time.
CROSSING_SECONDS = 1


@dataclass
class Outcome:
    strategy: str
    run: str = ""  # id from the server's response; empty if the trigger call failed
    answer: dict[str, dict[str, str]] | None = None
    error: str = ""  # exception of the trigger call or of the result
    finished_at: float = 0

    def __str__(self) -> str:
        return f"{self.strategy} run {self.run or '(not acknowledged)'}"


@dataclass
class Findings:
    # For each strategy, the number of runs, of complete runs, and of runs that used a single worker.
    figures: dict[str, tuple[int, int, int]] = field(default_factory=dict)
    doubled: int = 0
    client_errors: int = 0
    strays: int = 0
    dropped: int = 0  # runs that failed because the SDK dropped a completion report, see python/reports.py
    faults: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        parts = [
            f"{name} {complete}/{runs} complete, {one}/{runs} one worker"
            for name, (runs, complete, one) in self.figures.items()
        ]
        parts += [f"{self.doubled} doubled", f"{self.client_errors} client errors"]
        if self.dropped:
            parts.append(f"{self.dropped} runs failed by completions that the SDK dropped")
        if self.strays:
            parts.append(f"{self.strays} repeated triggers")
        return ", ".join(parts)


@dataclass(frozen=True)
class Excuses:
    """The deviations that a scenario allows."""

    # The scenario fills the workers, so SOFT runs may move.
    soft_may_move: bool = False
    # When a node fails, the SDKs repeat a trigger without a response, so there may be two runs. The Python SDKs also
    # drop the reports that the node has not answered yet, and only their workers record this.
    node_killed: bool = False
    # The begin and end of a time in which no node could store reports. The cluster sends an attempt of this time to its
    # worker again, unless the SDK repeats its report within 2 seconds after the worker has reconnected.
    outage: tuple[float, float] | None = None


def check(outcomes: list[Outcome], evidence: list[Line], excuses: Excuses) -> Findings:
    """Returns the faults of the server. It must not lose runs and reports that it has acknowledged."""
    found = Findings(client_errors=sum(1 for o in outcomes if o.error))
    lines = executions(evidence)
    by_run = group(lines, lambda line: line.run)
    dropped = dropped_runs(evidence) if excuses.node_killed else set()
    for strategy in ("hard", "soft"):
        may_move = strategy == "soft" and excuses.soft_may_move
        found.figures[strategy] = _figures(strategy, outcomes, by_run, dropped, may_move, found)

    for executed in group(lines, lambda line: line.task_run).values():
        begins = [line for line in executed if line.event == "begin"]
        ends = [line for line in executed if line.event == "end"]
        if len(ends) > 1:
            found.doubled += 1
            if len(begins) != len(ends) or not _is_repeat_excused(begins, evidence, excuses):
                found.faults.append(f"a task run ended {len(ends)} times: {describe(ends)}")
        for attempt in group(begins, lambda line: str(line.attempt)).values():
            if len(attempt) > 1:
                found.doubled += 1
                if not _is_repeat_excused(attempt, evidence, excuses):
                    found.faults.append(f"one attempt began {len(attempt)} times: {describe(attempt)}")

    for run in by_run.keys() - {outcome.run for outcome in outcomes}:
        found.strays += 1
        if not excuses.node_killed:
            found.faults.append(f"run {run} was executed, but the client knows no such run")
        if by_run[run][0].workflow == "hard" and len({line.worker for line in by_run[run]}) > 1:
            found.faults.append(f"the unknown hard run {run} ran on several workers: {describe(by_run[run])}")
    return found


def _is_repeat_excused(begins: list[Line], evidence: list[Line], excuses: Excuses) -> bool:
    """Reports whether an attempt began twice on the same worker, because the cluster didn't learn of the first time.

    That happens during an outage, or if a node is killed and no node acknowledges a report of the attempt in time.
    Only the workers of SDKs that drop reports record the acknowledgements, so the other SDKs have no such excuse.
    """
    if len(begins) != 2:
        return False
    first, second = begins
    if (first.attempt, first.worker) != (second.attempt, second.worker):
        return False
    if excuses.outage and excuses.outage[0] <= first.at <= excuses.outage[1] < second.at:
        return True
    acknowledged = [line for line in evidence if line.event.endswith("acknowledged") and line.worker == first.worker]
    was_known = any(
        (line.task_run, line.attempt) == (first.task_run, first.attempt) and line.at < second.at - CROSSING_SECONDS
        for line in acknowledged
    )
    return excuses.node_killed and bool(acknowledged) and not was_known


def _figures(
    strategy: str,
    outcomes: list[Outcome],
    by_run: dict[str, list[Line]],
    dropped: set[str],
    may_move: bool,
    found: Findings,
) -> tuple[int, int, int]:
    own = [outcome for outcome in outcomes if outcome.strategy == strategy]
    complete = one_worker = 0
    for outcome in own:
        executed = by_run.get(outcome.run, [])
        fault = _incomplete(outcome, executed)
        if not fault:
            complete += 1
        elif outcome.run in dropped and "TIMED_OUT" in fault:
            found.dropped += 1
        else:
            found.faults.append(f"{outcome}: {fault}; {describe(executed)}")
        workers = {line.worker for line in executed}
        workers |= {where["worker"] for where in (outcome.answer or {}).values()}
        if len(workers) == 1 and "" not in workers:
            one_worker += 1
        elif not may_move:
            found.faults.append(f"{outcome} ran on {len(workers)} workers: {describe(executed)}")
    return len(own), complete, one_worker


def _incomplete(outcome: Outcome, executed: list[Line]) -> str:
    """Returns why a run is not complete, or an empty text.

    In a complete run, each task has a result, and the records show that the task ended on the worker in this result.
    """
    if outcome.answer is None:
        return outcome.error or "no answer"
    for task in DAG_TASKS:
        worker = outcome.answer.get(task, {}).get("worker", "")
        if not any(line.event == "end" and line.task == task and line.worker == worker for line in executed):
            return f"answered that {task} ran on {worker or 'nothing'}, which no evidence says"
    return ""


def describe(lines: list[Line]) -> str:
    if not lines:
        return "nothing was executed"
    return ", ".join(f"{line.at % 1000:.3f} {line.event} {line.task}#{line.attempt} {line.name}" for line in lines)


def group(lines: Iterable[Line], key: Callable[[Line], str]) -> dict[str, list[Line]]:
    groups: dict[str, list[Line]] = defaultdict(list)
    for line in lines:
        groups[key(line)].append(line)
    return groups


def longest_silence(lines: list[Line], since: float) -> float:
    """Returns the longest time in seconds, counted from since, in which no task began."""
    begins = [line.at for line in lines if line.event == "begin" and line.at >= since]
    return max((b - a for a, b in pairwise([since, *begins])), default=0.0)
