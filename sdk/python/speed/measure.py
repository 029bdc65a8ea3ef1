"""Measures the published SDKs and the libraries for stateful classes on three nodes: `make sdk-speed`.

Each SDK has a program that runs twice, with the arguments `worker` and `caller`. For each turn, the caller reads a line
`[CASE, SECONDS]`, repeats the case for this time, and prints `samples [NUMBER, ...]`. Each round gives every case one
turn, so a change in the speed of the machine affects all cases alike.
"""

import argparse
import contextlib
import io
import json
import os
import statistics
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import limpet
from limpet.testing import DevCluster

HERE = Path(__file__).resolve().parents[3] / "bench/measure/workers"
ROOT = HERE.parents[2]
THROUGHPUT_CASE = "one worker"
WARM_UP_SECONDS = 0.5


@dataclass(frozen=True)
class Program:
    command: list[str]
    cases: list[str]  # the other cases are compared with the first one


PROGRAMS = {
    "python-1": Program(
        [f"{ROOT}/.cache/venv-1/bin/python", f"{HERE}/plain_cases.py"], ["aio_run()", "run()", THROUGHPUT_CASE]
    ),
    "python": Program(
        [sys.executable, f"{HERE}/class_cases.py"], ["aio_run()", "run()", "class call", "first word", THROUGHPUT_CASE]
    ),
    "typescript": Program(
        [f"{ROOT}/sdk/typescript/node_modules/.bin/tsx", f"{ROOT}/bench/measure/workers/cases.mts"],
        ["run()", "class call", "first word", THROUGHPUT_CASE],
    ),
}


@dataclass
class Row:
    sdk: str
    case: str
    caller: subprocess.Popen[str]
    turns: list[list[float]] = field(default_factory=list)

    def take_turn(self, seconds: float) -> list[float]:
        print(json.dumps([self.case, seconds]), file=self.caller.stdin, flush=True)
        for line in self.caller.stdout or []:
            if line.startswith("samples "):  # other lines are the log of the SDK
                return list(json.loads(line.removeprefix("samples ")))
        raise SystemExit(f"the caller for {self.sdk} has ended during the case {self.case!r}")


@contextlib.contextmanager
def start_program(cluster: DevCluster, program: Program) -> Iterator[subprocess.Popen[str]]:
    """Runs the worker and the caller of a program while a `with` block lasts, and yields the caller."""
    env = {name: value for name, value in os.environ.items() if not name.startswith("HATCHET_CLIENT_")} | cluster.env
    command = [*program.command, "caller"]
    with subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as caller:
        try:
            # DevCluster passes on the import path of this process, in which the SDK 2 would hide the SDK 1.
            path = {"PYTHONPATH": str(ROOT / "sdk/python")}
            with cluster.worker(limpet.App(), command=[*program.command, "worker"], env=path) as worker:
                yield caller
                worker.kill()
        finally:
            caller.terminate()


def measure(sdks: list[str], rounds: int, seconds: float, only_latency: bool) -> list[Row]:
    # DevCluster prints the logs of the workers, which have several lines for each run.
    with contextlib.redirect_stdout(io.StringIO()), DevCluster(nodes=3) as cluster, contextlib.ExitStack() as programs:
        callers = {sdk: programs.enter_context(start_program(cluster, PROGRAMS[sdk])) for sdk in sdks}
        rows = [Row(sdk, case, caller) for sdk, caller in callers.items() for case in PROGRAMS[sdk].cases]
        if only_latency:
            rows = [row for row in rows if row.case != THROUGHPUT_CASE]
        for row in rows:
            row.take_turn(WARM_UP_SECONDS)
        for number in range(rounds):
            for row in reversed(rows) if number % 2 else rows:
                row.turns.append(row.take_turn(seconds))
    return rows


def print_table(rows: list[Row]) -> None:
    print(f"{'SDK':12}{'case':12}{'median':>8}{'':8}{'spread':>18}{'ratio':>8}{'samples':>9}")
    first_case: dict[str, list[float]] = {}
    for row in rows:
        medians = [statistics.median(turn) for turn in row.turns]
        bases = first_case.setdefault(row.sdk, medians)
        ratio = statistics.median(median / base for median, base in zip(medians, bases, strict=True))
        unit, ratio_text = ("runs/s", "") if row.case == THROUGHPUT_CASE else ("ms", f"{ratio:.2f}")
        spread = f"{min(medians):.1f} to {max(medians):.1f}"
        print(
            f"{row.sdk:12}{row.case:12}{statistics.median(medians):8.1f} {unit:7}"
            f"{spread:>18}{ratio_text:>8}{sum(map(len, row.turns)):9}"
        )
    print("\nThe spread is the lowest and the highest median of a turn.")
    print("The ratio compares each turn with the first case of the same SDK in the same round.")


def main() -> None:
    parser = argparse.ArgumentParser(description="Measure the SDKs on three nodes of the program in LIMPET_BIN.")
    parser.add_argument("--sdk", action="append", choices=PROGRAMS, help="measure only this SDK; can be repeated")
    parser.add_argument("--rounds", type=int, default=9, help="number of turns of each case (default: 9)")
    parser.add_argument("--seconds", type=float, default=0.3, help="minimum length of a turn (default: 0.3)")
    parser.add_argument("--only-latency", action="store_true", help="don't measure the runs per second of a worker")
    flags = parser.parse_args()
    if flags.rounds < 1:
        parser.error(f"--rounds is {flags.rounds}: must be at least 1")
    sdks = [sdk for sdk in PROGRAMS if sdk in (flags.sdk or PROGRAMS)]
    print_table(measure(sdks, flags.rounds, flags.seconds, flags.only_latency))


if __name__ == "__main__":
    main()
