"""Runs the steps of a suite, several at the same time and each in a process of its own.

The processes are forks, so that the driver imports the library and its SDK only once. The driver makes no calls with
this SDK, so a fork inherits no threads.
"""

import contextlib
import os
import pickle
import re
import shutil
import signal
import sys
import time
import traceback
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NoReturn, Self

from processes import cleanup, end, one_line, signal_group, start
from sdks import CACHE, TOP

# Most steps wait for about half of their time. With more steps, nodes would lack the processor time for heartbeats.
STEPS_PER_CORE = 2
STEP_SECONDS = 600
SHOWN_FAULTS = 10
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@dataclass
class Report:
    """The result of a step. The step has failed if there are faults."""

    figures: list[str] = field(default_factory=list)
    faults: list[str] = field(default_factory=list)
    # The exception that has ended the step. It is also the first fault.
    error: str = ""
    # The numbers of passed and failed tests, if the step has several.
    counts: tuple[int, int] | None = None
    # The rows of a conformance step.
    rows: list[Any] = field(default_factory=list)

    def abort(self, error: str) -> Self:
        self.error = error
        self.faults.insert(0, error)
        return self


@dataclass(frozen=True)
class Step:
    name: str
    # Gets an empty directory for its logs, and fills in the report. An exception counts as a fault.
    play: Callable[[Path, Report], None]
    # No other step runs at the same time.
    is_alone: bool = False


def select(steps: Sequence[Step], parts: Sequence[str]) -> list[Step]:
    """Returns the steps whose name contains a part, or all steps without parts. Each part must select a step."""
    for part in parts:
        if not any(part in step.name for step in steps):
            print(f"no step has {part!r} in its name; the steps are:", *(step.name for step in steps), file=sys.stderr)
            sys.exit(2)
    return [step for step in steps if not parts or any(part in step.name for part in parts)]


def select_shard(steps: Sequence[Step], shard: str) -> list[Step]:
    """Returns every Nth step, beginning with the Kth, for a shard in the form K/N."""
    match = re.fullmatch(r"(\d+)/(\d+)", shard)
    if not match or not 1 <= int(match[1]) <= int(match[2]) <= len(steps):
        print(f"the shard is {shard!r}: must be K/N with K from 1 to N, and N up to {len(steps)}", file=sys.stderr)
        sys.exit(2)
    return list(steps[int(match[1]) - 1 :: int(match[2])])


def run_steps(steps: Sequence[Step], logs: Path, steps_per_core: int = STEPS_PER_CORE) -> dict[str, Report]:
    """Starts the steps in their order, prints the result of each, and returns a report for each."""
    waiting, reports = list(steps), {}
    steps_at_once = steps_per_core * len(os.sched_getaffinity(0))
    running: dict[int, tuple[Step, float]] = {}
    for what in STOP_SIGNALS:
        signal.signal(what, lambda *_: _interrupt(SystemExit(130)))
    try:
        while waiting or running:
            wanted = [*(step for step, _ in running.values()), *waiting[:1]]
            has_room = len(wanted) <= (1 if any(step.is_alone for step in wanted) else steps_at_once)
            if waiting and has_room:
                step = waiting.pop(0)
                running[_fork(step, logs)] = step, time.monotonic()
                continue
            pid, status, usage = os.wait4(-1, 0)
            step, began = running.pop(pid)
            file = logs / step.name / "report.pickle"
            lost = Report().abort(f"the step ended without a report, with status {os.waitstatus_to_exitcode(status)}")
            reports[step.name] = pickle.loads(file.read_bytes()) if status == 0 and file.exists() else lost
            times = f"{time.monotonic() - began:.0f} s, CPU {usage.ru_utime + usage.ru_stime:.0f} s"
            _print(step, reports[step.name], times, logs)
    finally:
        for pid in running:
            os.kill(pid, signal.SIGTERM)
        for pid in running:
            os.waitpid(pid, 0)
    return reports


def _interrupt(error: BaseException) -> NoReturn:
    """Raises the error for a signal. Further signals must not interrupt the cleanup."""
    for what in (*STOP_SIGNALS, signal.SIGALRM):
        signal.signal(what, lambda *_: None)
    raise error


def _fork(step: Step, logs: Path) -> int:
    directory = logs / step.name
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    sys.stdout.flush()
    if pid := os.fork():
        return pid
    status, report = 1, Report()
    try:
        with directory.with_suffix(".log").open("wb") as log:
            os.dup2(log.fileno(), 1)
            os.dup2(log.fileno(), 2)
        # SystemExit passes through the handlers of ordinary errors.
        signal.signal(signal.SIGALRM, lambda *_: _interrupt(SystemExit(f"no end after {STEP_SECONDS} s")))
        signal.alarm(STEP_SECONDS)
        try:
            with cleanup:
                step.play(directory, report)
        except BaseException as err:
            traceback.print_exc()
            report.abort(f"{type(err).__name__}: {one_line(err)}")
        print(*report.figures, *report.faults, sep="\n", flush=True)
        (directory / "report.pickle").write_bytes(pickle.dumps(report))
        status = 0
    finally:
        os._exit(status)


def _print(step: Step, report: Report, times: str, logs: Path) -> None:
    print(f"{'FAIL' if report.faults else 'pass'}  {step.name} ({times})  {', '.join(report.figures)[:250]}")
    for fault in report.faults[:SHOWN_FAULTS]:
        print("      " + fault[:3000].replace("\n", "\n      "))
    if report.faults:
        print(f"      {len(report.faults)} faults; logs: {logs / step.name}*")
    sys.stdout.flush()


def counts_file(suite: str) -> Path:
    """Returns the file for the numbers of passed, failed and skipped tests, and deletes its old content."""
    file = Path(os.environ.get("TEST_RESULTS") or CACHE) / "counts" / suite
    file.parent.mkdir(parents=True, exist_ok=True)
    file.unlink(missing_ok=True)
    return file


def run_program(log: Path, command: Sequence[object], env: Mapping[str, str] = os.environ) -> tuple[int, str]:
    """Runs a program in the root of the repository. Returns its exit status and its output."""
    program = start(log, env, *map(str, command), cwd=TOP)
    try:
        program.wait()
    finally:
        # After SIGINT, a program stops the cluster that it has started.
        signal_group(program, signal.SIGINT)
        with contextlib.suppress(Exception):
            program.wait(30)
        end(program, signal.SIGKILL)
    return program.returncode, log.read_text(errors="replace")


def check_program(log: Path, report: Report, command: Sequence[object], env: Mapping[str, str] = os.environ) -> None:
    """Runs a program that checks something itself. It must succeed, and print a line that begins with "kept"."""
    status, output = run_program(log, command, env)
    report.figures += re.findall(r"^kept +(.*)", output, re.MULTILINE)[-1:]
    if broken := re.search(r"^(BROKEN|SPREAD).*(\n.*){0,12}", output, re.MULTILINE):
        report.faults.append(broken[0])
    elif status != 0 or not re.search(r"^kept ", output, re.MULTILINE):
        report.faults.append(f"status {status}, and the output ends with:\n{output[-1500:]}")
