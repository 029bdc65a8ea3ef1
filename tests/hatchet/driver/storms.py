"""Scenarios with many HARD and SOFT runs, in most of them while nodes are killed."""

import contextlib
import itertools
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

from check import Excuses, Outcome, check, longest_silence
from processes import at_once, each, one_line, until
from runner import Report
from sdks import Sdk
from specs import dag, with_timeout
from testbed import Testbed

from cluster import NODES

RUNS = 400
TASK_SECONDS = 0.2
# The maximum number of unfinished runs. Each worker has more than twice as many slots, so no worker is ever full, and
# SOFT runs have no reason to move.
WINDOW = 24
SLOTS = 50
# This execution timeout only ends tasks whose completion report the SDK has dropped.
DROPPED_SECONDS = 20
# The maximum time in seconds without a new task after a node was killed. SDKs give up after a longer time.
LONGEST_GAP = 20
# The maximum time in seconds for all runs. They need a tenth of it, unless each run waits for a timeout.
LONGEST_LOAD = 150


def calm(sdk: Sdk, directory: Path, report: Report, window: int = WINDOW) -> None:
    with _stage(sdk, directory, report, has_kills=False) as bed:
        outcomes = _run_load(bed, report, window)
        _judge(bed, report, outcomes, Excuses(soft_may_move=window > WINDOW))
        # The SDKs send these requests to the HTTP address in the token, which must work without node-1.
        bed.cluster.kill(1)
        bed.call("get_metadata", run=outcomes[0].run)
        bed.call("list_crons")
        bed.call("list_filters")
        report.figures.append("HTTP calls without node-1")
        bed.cluster.restart(1)


burst = partial(calm, window=RUNS)


def leader_kill(sdk: Sdk, directory: Path, report: Report) -> None:
    with _stage(sdk, directory, report) as bed:
        _kill_during_load(bed, report, bed.cluster.leader)


def follower_kill(sdk: Sdk, directory: Path, report: Report) -> None:
    """Kills the follower to which all workers are connected. The caller is connected to the other follower."""

    def seats(leader: int) -> tuple[list[int], int]:
        first, second = (node for node in NODES if node != leader)
        return [first] * 3, second

    with _stage(sdk, directory, report, seats=seats) as bed:

        def busiest_follower() -> int:
            workers = Counter(worker["node"] for worker in bed.cluster.ask("worker", "list"))
            return max(set(NODES) - {bed.cluster.leader()}, key=lambda node: workers[f"node-{node}"])

        time.sleep(sdk.young_stream_seconds)
        _kill_during_load(bed, report, busiest_follower)


def restart_all(sdk: Sdk, directory: Path, report: Report) -> None:
    """Kills and restarts all nodes. The cluster must keep all acknowledged runs, and the results of finished runs."""
    with _stage(sdk, directory, report, seconds=2 * TASK_SECONDS) as bed:
        outage: list[float] = []

        def strike() -> None:
            outage.append(time.time())
            each(bed.cluster.kill, NODES)
            time.sleep(0.5)
            each(bed.cluster.restart, NODES)
            bed.cluster.leader()
            outage.append(time.time())

        outcomes = _run_load(bed, report, WINDOW, strike)
        killed, back = outage
        # The outage begins earlier for reports, because those that were on their way when the nodes died are lost too.
        _judge(bed, report, outcomes, Excuses(node_killed=True, outage=(killed - 2, back)))

        listed = {run["id"] for run in bed.cluster.ask("run", "list", "--limit", "2000")}
        report.faults += [f"{one} is not listed" for one in outcomes if one.run and one.run not in listed]
        before = [one for one in outcomes if 0 < one.finished_at < killed]
        for one in before:
            now = until(f"the details of {one}", 5, partial(bed.call, "get_details", run=one.run))
            if now != {"status": "COMPLETED", "outputs": one.answer}:
                report.faults.append(f"{one} had answered {one.answer} and is now {now}")
        report.figures += [f"{len(before)} answers from before compared", f"down {back - killed:.2f}s"]


@contextlib.contextmanager
def _stage(
    sdk: Sdk,
    directory: Path,
    report: Report,
    has_kills: bool = True,
    seconds: float = TASK_SECONDS,
    seats: Callable[[int], tuple[Sequence[int], int]] = lambda leader: (NODES, leader),
) -> Iterator[Testbed]:
    """Starts three workers and a caller. At the end, the workers must still run, and all nodes have the same state.

    seats gets the leader, and returns the nodes that the workers and the caller connect to first. By default each node
    has a worker, so that the failure of any node affects a worker.
    """
    timeout = DROPPED_SECONDS if has_kills and sdk.drops_reports else 0
    with Testbed(directory, with_timeout(timeout, [dag("HARD", seconds), dag("SOFT", seconds)])) as bed:
        workers, caller = seats(bed.cluster.leader())
        for number, node in enumerate(workers, start=1):
            bed.start_worker(sdk, f"worker-{number}", SLOTS, node, ["hard", "soft"])
        bed.start_caller(sdk, caller)
        bed.wait_until_ready()
        yield bed
        bed.expect_workers()
        report.figures.append(f"states equal at seq {bed.cluster.expect_equal_states()}")


def _run_load(bed: Testbed, report: Report, window: int, strike: Callable[[], None] = lambda: None) -> list[Outcome]:
    """Starts HARD and SOFT runs alternately, and waits for them. It calls strike when a quarter has finished."""
    outcomes = [Outcome(strategy) for _ in range(RUNS // 2) for strategy in ("hard", "soft")]
    unstarted, finished = iter(outcomes), itertools.count(1)
    quarter, hanging = threading.Event(), threading.Event()

    def lane() -> None:
        for outcome in unstarted:
            try:
                if hanging.is_set():
                    raise TimeoutError("not started, because an earlier run got no answer")
                outcome.run = bed.call("trigger", workflow=outcome.strategy)
                outcome.answer, outcome.finished_at = bed.call("result", run=outcome.run), time.time()
            except Exception as err:
                outcome.error = one_line(err)
                if isinstance(err, TimeoutError):
                    hanging.set()
            if next(finished) == RUNS // 4:
                quarter.set()

    began = time.monotonic()
    at_once(lambda: quarter.wait() and strike(), *[lane] * window)
    if (seconds := time.monotonic() - began) > LONGEST_LOAD:
        report.faults.append(f"{RUNS} runs took {seconds:.0f} s, more than {LONGEST_LOAD} s")
    return outcomes


def _kill_during_load(bed: Testbed, report: Report, victim: Callable[[], int]) -> None:
    kills: list[tuple[int, float]] = []
    outcomes = _run_load(bed, report, WINDOW, lambda: kills.append((node := victim(), bed.cluster.kill(node))))
    _judge(bed, report, outcomes, Excuses(node_killed=True))
    ((node, at),) = kills
    gap = longest_silence(bed.evidence.lines(), at)
    report.figures.append(f"gap {gap:.2f}s after node-{node}")
    if gap > LONGEST_GAP:
        report.faults.append(f"no task began for {gap:.2f} s, more than {LONGEST_GAP} s")
    bed.cluster.restart(node)


def _judge(bed: Testbed, report: Report, outcomes: list[Outcome], excuses: Excuses) -> None:
    found = check(outcomes, bed.evidence.lines(), excuses)
    report.figures.append(str(found))
    report.faults += found.faults
