"""Tests every public method of the Python SDK's feature clients against a cluster of three nodes.

It finds the methods by reflection, and fails if one of them has no check. It writes the logs of the processes, and the
answers for `make suite NAME=sdk-gaps`, to the directory. LIMPET_BIN is the program to test.
"""

import argparse
import asyncio
import os
import shutil
import signal
import sys
import traceback
import warnings
from importlib.metadata import version
from pathlib import Path

TOP = Path(__file__).resolve().parents[3]
sys.path += [str(TOP / "tests" / "hatchet" / "python"), str(TOP / "sdk" / "python")]

import check_definitions  # noqa: E402, F401 (registers its checks)
import check_runs  # noqa: E402
import check_streams  # noqa: E402, F401 (registers its checks)
import check_triggers  # noqa: E402
from harness import CHECKS, Check, Scene, eventually, plain_name, public_methods  # noqa: E402
from hatchet_sdk import Hatchet  # noqa: E402
from processes import end, install_exit_handlers, start  # noqa: E402
from recorder import Recorder  # noqa: E402
from worker import PASSES, declare  # noqa: E402

from cluster import Cluster  # noqa: E402


def run_check(check: Check, scene: Scene, verified: set[str]) -> list[str]:
    """Runs a check and returns its faults. It adds the methods that the check has declared and called to verified."""
    scene.called.clear()
    title = f"{check.__name__} ({scene.name})"
    try:
        check(scene)
    except Exception:
        return [f"{title}\n{traceback.format_exc(limit=-4)}"]
    finally:
        verified |= {method for method in scene.called if plain_name(method) in CHECKS.get(check, ())}
    called = {plain_name(method) for method in scene.called}
    return [f"{title} doesn't call {method}" for method in CHECKS.get(check, ()) if method not in called]


def run_all(cluster: Cluster, loop: asyncio.Runner, recorder: Recorder) -> tuple[list[str], set[str]]:
    """Runs all checks in both passes. Returns the faults and the methods of the SDK."""
    hatchet = Hatchet()
    worker = eventually("the worker", lambda: next(w for w in hatchet.workers.list() if w.status == "ACTIVE"))
    scenes = [Scene(name, hatchet, cluster, loop, declare(hatchet, name), worker.metadata.id) for name in PASSES]
    for scene in scenes:
        check_runs.start_samples(scene)
        check_triggers.schedule_samples(scene)
    for scene in scenes:
        check_runs.await_samples(scene)
        check_triggers.await_scheduled_samples(scene)

    faults: list[str] = []
    verified: set[str] = set()
    for scene in scenes:
        for check in CHECKS:
            faults += run_check(check, scene, verified)
        faults += run_check(recorder.read_other_routes, scene, verified)

    recorder.find_unimplemented_methods(hatchet)
    methods = set(public_methods(hatchet))
    return faults + [f"no check asserts the answers of {method}" for method in sorted(methods - verified)], methods


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--dir", type=Path, default=TOP / ".cache" / "sdk")
    args = parser.parse_args()
    directory = args.dir / "features"
    shutil.rmtree(directory, ignore_errors=True)
    warnings.filterwarnings("ignore", category=DeprecationWarning)  # deprecated methods must work too
    install_exit_handlers()

    cluster, recorder = Cluster(directory), Recorder()
    os.environ.update(cluster.env(1), HATCHET_CLIENT_TENACITY_MAX_ATTEMPTS="1")  # no call gets a second try
    worker = start(directory / "worker.log", cluster.env(2), sys.executable, str(Path(__file__).with_name("worker.py")))
    try:
        with asyncio.Runner() as loop:
            faults, methods = run_all(cluster, loop, recorder)
    finally:
        recorder.write(directory / "answers.json")
        end(worker, signal.SIGKILL)
        cluster.stop()

    for fault in faults:
        print("BROKEN ", fault)
    print(
        "BROKEN " if faults else "kept   ",
        f"SDK {version('hatchet-sdk')}: {len({plain_name(method) for method in methods})} methods",
        f"({len(methods)} with their aio_ variants), {len(CHECKS)} checks, {len(faults)} faults",
    )
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
