"""Steps that run a program with checks of its own: the examples, pytest, the type checker and the fault lab."""

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from xml.etree import ElementTree

from runner import Report, check_program, run_program
from sdks import CACHE, GO, PYTHON, TOP, TYPESCRIPT, Sdk, build_go
from testbed import Testbed


def example(sdk: Sdk, directory: Path, report: Report, tls: str = "", victim: str = "") -> None:
    """Starts two workers of an example, and its runner, which fails if the tasks of a run used different workers.

    Then it kills the victim, which is "leader" or the "first" node of the SDKs, and starts the runner again.
    """
    if sdk is GO:
        worker, runner = ([build_go(TOP / "examples/go", name, f"example-{name}")] for name in ("worker", "run"))
    elif sdk is TYPESCRIPT:
        node = ["env", "-C", str(TOP / "examples/typescript"), "node", "--import", "tsx"]
        worker, runner = [*node, "src/worker.ts"], [*node, "src/run.ts"]
    elif sdk is PYTHON:
        worker, runner = ([sdk.python, str(TOP / f"examples/python/{name}.py")] for name in ("worker", "run"))
    else:  # the documented workflows, with the SDK 1 for which they were written
        worker, runner = ([*sdk.command("run_snippet"), name] for name in ("worker", "run"))
    with Testbed(directory, tls=tls) as bed:
        for name in ("worker-1", "worker-2"):
            bed.start_program(name, 1, [*worker, name])
        bed.wait_until_ready()
        check_program(directory / "run.log", report, runner, bed.env(1, runner))
        if victim:
            bed.cluster.kill(bed.cluster.leader() if victim == "leader" else 1)
            check_program(directory / "run-after-kill.log", report, runner, bed.env(1, runner))


def batches(sdk: Sdk, directory: Path, report: Report) -> None:
    with Testbed(directory) as bed:
        check_program(directory / "batches.log", report, sdk.command("batches"), bed.env(1))


def topics(directory: Path, report: Report) -> None:
    check_program(directory / "topics.log", report, [*PYTHON.command("topics"), directory])


def contracts(directory: Path, report: Report) -> None:
    check_program(directory / "check.log", report, ["scripts/sdk-check.sh"])


def generated_programs(sdk: Sdk, directory: Path, report: Report) -> None:
    command = [sys.executable, "tests/hatchet/programs/driver.py", "--sdk", sdk.name, "--count", 16, "--dir", directory]
    check_program(directory / "driver.log", report, command)


def liveness(scenario: str, times: int, directory: Path, report: Report) -> None:
    """Runs a measured scenario of the fault lab, without limits on its delays."""
    flags = ["--dir", directory, "--only", scenario, "--times", times]
    command = [build_go(TOP, "bench/measure", "measure"), "liveness", *flags, "--workers", 50, "--no-aims"]
    check_program(directory / "lab.log", report, command)


def check_types(package: str, directory: Path, report: Report) -> None:
    status, output = run_program(directory / "tsc.log", ["npm", "--prefix", package, "run", "--silent", "check"])
    if status != 0:
        report.faults.append(f"status {status}:\n{output}")


def pytest(arguments: Sequence[str], directory: Path, report: Report) -> None:
    """Runs pytest, and counts each test. A skipped test has failed."""
    env = {**os.environ, "PYTHONPATH": f"{os.environ['PYTHONPATH']}:{CACHE / 'pytest'}"}
    results = directory / "results.xml"
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "--junit-xml", results, *arguments]
    status, output = run_program(directory / "pytest.log", command, env)
    passed = 0
    for case in ElementTree.parse(results).iter("testcase") if results.exists() else ():
        if problems := [part for part in case if part.tag in {"failure", "error", "skipped"}]:
            report.faults.append(f"{case.get('name')}: {problems[0].tag}: {problems[0].get('message')}")
        else:
            passed += 1
    if not report.faults and (status != 0 or passed == 0):
        report.faults.append(f"status {status}, and the output ends with:\n{output[-1500:]}")
    report.counts = passed, len(report.faults)
    report.figures.append(f"{passed} tests passed")
