"""Starts the programs in the directory ruby. They judge their runs themselves, and print a row for each promise."""

import contextlib
import subprocess
import sys
from pathlib import Path

import rounds
from durable import driver as durable
from killer import NodeKiller
from results import Results
from runner import run_program
from sdks import CACHE, locked
from testbed import Testbed

HOME = Path(__file__).with_name("ruby")
PROMISES = (*rounds.COMMON, "child-on-parents-worker")
WIRE_PROMISES = (
    "soft-same-worker",
    "hard-same-worker",
    "parallel-tasks-on-same-worker",
    "child-on-parents-worker",
    "retries-stay-on-worker",
)


def _find_ruby(results: Results) -> list[str] | None:
    """Returns the command for Ruby with the SDK. If the SDK can't be installed, it skips all promises."""
    with locked("ruby-install"):
        done = subprocess.run([HOME / "install.sh"], stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode == 0:
        return ["env", f"GEM_HOME={CACHE / 'gems'}", "ruby", f"-I{done.stdout.strip()}"]
    if not done.stdout.strip():
        raise RuntimeError(f"install.sh ended with status {done.returncode} and without a reason")
    for row in results.rows():
        results.skip(row.promise, done.stdout)
    return None


def _adopt_rows(bed: Testbed, command: list[object], node: int, results: Results) -> None:
    status, output = run_program(bed.directory / "driver.log", command, bed.env(node))
    for line in output.splitlines():
        if line.startswith("ROW\t"):
            promise, verdict, note = line.split("\t", 5)[3:]
            if verdict == "n/a":
                results.skip(promise, note)
            else:
                results.check(promise, verdict == "kept", note)
                results.note(promise, note)
    if status != 0:
        raise RuntimeError(f"status {status}: {output[-300:]}")


def play(directory: Path, results: Results) -> None:
    if not (ruby := _find_ruby(results)):
        return
    with Testbed(directory) as bed:
        for node in (1, 2):
            bed.start_program(f"ruby-{node}", node, [*ruby, str(HOME / "worker.rb"), f"ruby-{node}"])
        bed.wait_until_ready()
        runs, seconds = (3, 30) if results.has_kills else (5, 0)
        with NodeKiller(bed.cluster) if results.has_kills else contextlib.nullcontext():
            _adopt_rows(bed, [*ruby, HOME / "driver.rb", results.mode, runs, seconds], 3, results)


def play_durable(directory: Path, results: Results) -> None:
    if ruby := _find_ruby(results):
        durable.play([*ruby, str(HOME / "durable_worker.rb")], directory, results)


def play_wire(directory: Path, results: Results) -> None:
    """Makes the calls of the SDK without the SDK. This client doesn't reconnect, so no node may be killed."""
    with Testbed(directory) as bed:
        _adopt_rows(bed, [sys.executable, HOME / "wire.py"], 2, results)
