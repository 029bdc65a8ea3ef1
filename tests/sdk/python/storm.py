"""Tests sticky runs with the published SDK, in most modes with many runs at a time, and in some while a node is killed.

Prints one line with the results. If a check fails, it also prints the faults and exits with status 1.
"""

import argparse
import asyncio
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from check import Outcome, check, longest_silence
from children import children
from processes import install_exit_handlers
from stage import Config, Report, Stage, all_at_one_follower, one_at_each
from stranded import hard_timeout
from versions import SDK_NAME, crons
from workflows import StormInput, declare

SLOTS = 50
LOAD_TIMEOUT = 70  # seconds; runs that have not finished by then count as failed
SHOWN_FAULTS = 10
# The maximum time in seconds without a new task after a node was killed. SDKs give up after a longer time.
LONGEST_GAP = 20


async def run_one(workflow: Any, outcome: Outcome, given: StormInput, deadline: float) -> None:
    try:
        async with asyncio.timeout_at(deadline):
            ref = await workflow.aio_run(given, wait_for_result=False)
            outcome.run = ref.workflow_run_id
            outcome.answer = await ref.aio_result()
    except Exception as err:
        outcome.error = " ".join(str(err).split()) or repr(err)


async def run_load(stage: Stage, config: Config, quarter: Callable[[], Any] | None) -> list[Outcome]:
    """Starts HARD and SOFT runs alternately, and waits until all have finished.

    Up to config.window runs are unfinished at a time. When a quarter of the runs have finished, quarter is called in a
    separate thread.
    """
    workflows = declare(stage.hatchet)
    outcomes = [Outcome(strategy) for _ in range(config.runs) for strategy in ("hard", "soft")]
    numbers = iter(range(len(outcomes)))
    deadline = asyncio.get_running_loop().time() + LOAD_TIMEOUT
    finished = 0
    beside: list[asyncio.Task[Any]] = []

    async def lane() -> None:
        nonlocal finished
        for number in numbers:
            outcome = outcomes[number]
            given = StormInput(number=number, sleep_seconds=config.sleep_seconds)
            await run_one(workflows[outcome.strategy], outcome, given, deadline)
            finished += 1
            if quarter is not None and finished == len(outcomes) // 4:
                beside.append(asyncio.create_task(asyncio.to_thread(quarter)))

    await asyncio.gather(*(lane() for _ in range(config.window)))
    await asyncio.gather(*beside)
    return outcomes


def storm(config: Config, seats: Callable[[int], list[int]], victim: Callable[[Stage], int] | None) -> Report:
    report = Report()
    stage = Stage(config, SLOTS, seats)
    killed: list[tuple[int, float]] = []

    def strike() -> None:
        assert victim is not None
        node = victim(stage)
        killed.append((node, stage.cluster.kill(node)))

    try:
        outcomes = asyncio.run(run_load(stage, config, strike if victim else None))
        lines = stage.lines()
        found = check(outcomes, lines, node_killed=victim is not None)
        report.faults += found.faults
        report.faults += [f"{name} ended by itself" for name in stage.lost()]
        report.parts.append(str(found))
        if victim is not None and not killed:
            report.faults.append("no node was killed")
        if victim is None:
            http_without_node_1(stage, outcomes[0].run, report)
        for node, at in killed:
            gap = longest_silence(lines, at)
            report.parts.append(f"gap {gap:.2f}s after node-{node}")
            if gap > LONGEST_GAP:
                report.faults.append(f"no task began for {gap:.2f} s, more than {LONGEST_GAP} s")
            stage.cluster.restart(node)
        stage.hashes(report)
    finally:
        stage.stop()
    return report


def http_without_node_1(stage: Stage, run: str, report: Report) -> None:
    """Tests SDK functions that use HTTP while node-1 is down.

    The SDK sends these requests to the HTTP address in the token.
    """
    stage.cluster.kill(1)
    try:
        stage.hatchet.runs.get(run)
        crons(stage.hatchet).list()
        stage.hatchet.filters.list()
        report.parts.append("HTTP calls without node-1")
    except Exception as err:
        report.faults.append(f"an HTTP call failed while node-1 was dead: {err!r}")
    stage.cluster.restart(1)


def follower_of_workers(stage: Stage) -> int:
    """Returns the follower that all workers are connected to."""
    return all_at_one_follower(stage.cluster.leader())[0]


MODES: dict[str, Callable[[Config], Report]] = {
    "calm": lambda config: storm(config, one_at_each, None),
    "leader-kill": lambda config: storm(config, one_at_each, lambda stage: stage.cluster.leader()),
    "follower-kill": lambda config: storm(config, all_at_one_follower, follower_of_workers),
    "children": children,
    "hard-timeout": hard_timeout,
}


def main() -> int:
    top = Path(__file__).resolve().parents[3]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mode", choices=MODES)
    parser.add_argument("--binary", type=Path, default=top / "bin" / "limpet")
    parser.add_argument("--dir", type=Path, default=top / ".cache" / "sdk" / SDK_NAME)
    parser.add_argument("--runs", type=int, default=200)
    parser.add_argument("--sleep", type=float, default=0.2)
    parser.add_argument("--window", type=int, default=24)
    args = parser.parse_args()
    install_exit_handlers()
    config = Config(args.binary, args.dir / args.mode, args.runs, args.sleep, args.window)
    try:
        report = MODES[args.mode](config)
    except Exception as err:
        report = Report(faults=[repr(err)])
    verdict = "BROKEN" if report.faults else "kept  "
    print(f"{verdict}  {SDK_NAME:10}  {args.mode}  {', '.join(report.parts)}")
    for fault in report.faults[:SHOWN_FAULTS]:
        print(f"        {fault}")
    if len(report.faults) > SHOWN_FAULTS:
        print(f"        and {len(report.faults) - SHOWN_FAULTS} more")
    return 1 if report.faults else 0


if __name__ == "__main__":
    status = main()
    # Flush the output, because the SDK's threads may delay the end of the process.
    sys.stdout.flush()
    sys.exit(status)
