"""Runs generated durable programs with the published SDKs, while workers get SIGTERM and nodes are killed.

Each SDK has its own cluster with two workers: one connects directly, and one runs under `limpet agent`. Programs start
at a steady rate, and the faults end soon after the last start. The remaining runs hang if none of them makes progress
for a minute after that. `scripts/sdk-test.sh --programs` starts this script.
"""

import argparse
import contextlib
import json
import random
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from pathlib import Path
from typing import Any

from durable.durable_testbed import Testbed, Worker
from generator import WORK_BUDGETS, generate
from killer import NodeKiller
from limpet import ClusterError
from oracle import Entry, judge, select
from processes import install_exit_handlers, until
from program import Node, Program
from sdks import CACHE, PYTHON, PYTHON_1, TYPESCRIPT

COMMANDS = {
    **{sdk.name: [sdk.python, str(Path(__file__).resolve().with_name("worker.py"))] for sdk in (PYTHON, PYTHON_1)},
    "typescript": TYPESCRIPT.command("program_worker"),
}
STARTED = "worker"  # the tag of the line that a worker writes to the journal when it has loaded its SDK
STARTS_PER_SECOND = 2.5
MANY_RUNS = 80  # with more unfinished runs, programs start more slowly, so that a busy machine can catch up
# These times are in seconds.
FAULTS_AFTER_LAST_START = 8
STOP_PATIENCE = 10  # a worker is killed if it still runs this long after SIGTERM
HANG_PATIENCE = 60

# A directly connected worker can lose a step with its node, and then only the execution timeout helps. Under the agent,
# no step may be lost, so the timeout is too long to hide a hang.
TIMEOUTS = {"direct": 25, "agent": 3600}
WORKFLOWS = {f"{ttl}-{timeout}": {"ttl": ttl, "timeout": timeout, "retries": 20} for ttl in WORK_BUDGETS for timeout in TIMEOUTS.values()}

interrupted = threading.Event()


def pause(seconds: float) -> None:
    """Sleeps, or ends the calling thread if the driver has received a signal."""
    if interrupted.wait(seconds):
        raise SystemExit(130)


class Progress:
    """Detects that the runs of a cluster hang. On a busy machine they are slow, but some of them advance."""

    def __init__(self) -> None:
        self.has_faults = True
        self.last = time.monotonic()

    def note(self) -> None:
        self.last = time.monotonic()

    def has_stopped(self) -> bool:
        return not self.has_faults and time.monotonic() - self.last > HANG_PATIENCE


class Trial:
    """One run of a program. It sends the program's events, and waits for the end."""

    def __init__(self, testbed: Testbed, program: Program, tag: str) -> None:
        self.testbed, self.program, self.tag = testbed, program, tag
        self.worker = testbed.agent if program.worker == "agent" else testbed.direct
        self.nodes = list(program.root.walk())
        self.unsent = {node.id: list(zip(node.delays, node.event_values())) for node in self.nodes}
        self.delays_begin: dict[int, float] = {}  # for each node, the time from which its delays count
        self.run = self.task = ""
        self.entries: list[Entry] = []
        self.faults: list[tuple[str, str]] = []
        self.diagnosis = ""

    def journal(self) -> list[Entry]:
        for line in self.worker.records(self.tag)[len(self.entries) :]:
            self.entries.append(Entry(**{name: value for name, value in line.items() if name != "tag"}))
        return self.entries

    def play(self, progress: Progress) -> None:
        output = None
        try:
            self.start()
            task = self.wait_for_end(progress)
            if task is None:
                self.faults.append(("hang", "the run or one of its children doesn't end"))
            elif task["status"] != "COMPLETED":
                self.faults.append(("failed", f"the run is {task['status']}: {task.get('errorMessage', '')[:400]!r}"))
            else:
                output = task["output"].get("value", "")
        except TimeoutError as err:
            self.faults.append(("no-answer", str(err)))
        self.faults += judge(self.program.root, self.journal(), output)
        if self.faults and self.run:
            self.diagnosis = "\n".join(map(self.ask_cluster, (["explain", self.run], ["run", "steps", self.run])))

    def start(self) -> None:
        for node in self.nodes:
            self.send_events(node, 0)
        workflow = f"{self.worker.name}-{self.program.ttl}-{TIMEOUTS[self.worker.name]}"
        body = {"workflowName": workflow, "input": {"tag": self.tag, "root": asdict(self.program.root)}}
        answer = self.testbed.call("stable/tenants/{tenant}/workflow-runs/trigger", body)
        self.run, self.task = answer["run"]["metadata"]["id"], answer["tasks"][0]["taskExternalId"]

    def wait_for_end(self, progress: Progress) -> Any:
        """Returns the task when it has ended and its detached children have started, or None if the run hangs."""
        advances, next_look = 0, 0.0
        while not progress.has_stopped():
            journal = self.journal()
            ended = {entry.node for entry in journal if entry.event == "end"}
            errors = sum(entry.event == "error" for entry in journal)  # each uses a retry, so they can't go on forever
            if len(ended) + errors > advances:
                advances = len(ended) + errors
                progress.note()
            for node in self.nodes:
                if self.unsent[node.id] and (node.id in self.delays_begin or self.can_receive(node, journal)):
                    self.send_events(node, time.monotonic() - self.delays_begin.setdefault(node.id, time.monotonic()))
            if time.monotonic() > next_look:
                next_look = time.monotonic() + (0.5 if self.program.root.id in ended else 3)
                task = self.testbed.call(f"stable/workflow-runs/{self.run}")["tasks"][0]
                detached = [node for node in self.nodes if node.kind == "detached" and select(self.journal(), "end", node)]
                if task["status"] not in {"QUEUED", "RUNNING"} and all(select(journal, "child", node) for node in detached):
                    return task
            pause(0.3)
        return None

    def event_key(self, node: Node) -> str:
        return f"{self.tag}-{node.id}-event"

    def can_receive(self, node: Node, journal: list[Entry]) -> bool:
        """Reports whether the node's events were asked for, and would count if they were sent."""
        if node.asked_by and not any(entry.event == "child" and entry.node == node.asked_by for entry in journal):
            return False
        if node.looks_back:
            return True
        steps = f"stable/tenants/{{tenant}}/durable-tasks/{self.task}"
        return bool(select(journal, "begin", node)) and self.event_key(node) in json.dumps(self.testbed.call(steps))

    def send_events(self, node: Node, elapsed: float) -> None:
        """Sends each of the node's events once, if its delay is less than elapsed seconds."""
        unsent = self.unsent[node.id]
        while unsent and unsent[0][0] < elapsed:
            self.testbed.push(self.event_key(node), unsent.pop(0)[1], self.tag if node.looks_back else None)

    def ask_cluster(self, args: list[str]) -> str:
        try:
            answer = self.testbed.cluster.ask_text(*args)
        except ClusterError as err:
            answer = str(err)
        return f"$ limpet {' '.join(args)}\n{answer.rstrip()}"

    def report(self, sdk: str) -> str:
        errors = Counter(entry.value[:300] for entry in self.journal() if entry.event == "error")
        lines = [
            f'repeat it: make trial NAME=programs ARGS="--sdk {sdk} --seed {self.program.seed} --count 1 --times 30"',
            *(f"{code}: {text}" for code, text in self.faults),
            *(f"{count} attempts raised {error}" for error, count in errors.items()),
            f"journal: the tag {self.tag} in {self.worker.journal_path}",
            *f"{self.program}\n{self.diagnosis}".splitlines(),
        ]
        return "\n    ".join([f"BROKEN  {sdk}, seed {self.program.seed}: {self.faults[0][0]}", *lines])


def restart_repeatedly(worker: Worker, dice: random.Random, stopped: threading.Event) -> int:
    """Sends SIGTERM to the worker and starts it again, at least once and until stopped is set. Returns the count."""
    count = 0
    pause(dice.uniform(3, 7))
    while count == 0 or not stopped.wait(dice.uniform(8, 25)):
        known = len(worker.records(STARTED))
        with contextlib.suppress(subprocess.TimeoutExpired):
            worker.stop_and_start(STOP_PATIENCE)
        until(f"the worker {worker.name} to return", 180, lambda: len(worker.records(STARTED)) > known or interrupted.is_set(), 0.5)
        count += 1
        # On a busy machine, the worker needs long to connect. Without this wait, it might never get to work.
        size = worker.journal_path.stat().st_size
        while worker.journal_path.stat().st_size == size and not stopped.is_set():
            pause(0.5)
    return count


def test_sdk(sdk: str, programs: list[Program], directory: Path) -> bool:
    """Runs the programs in a new cluster, and prints the faults and a summary. Reports whether all runs were right."""
    began = time.monotonic()
    testbed = Testbed(directory / sdk, COMMANDS[sdk], set(), WORKFLOWS)
    trials = [Trial(testbed, program, f"seed{program.seed}-run{number}") for number, program in enumerate(programs)]
    killer, progress, stopped = NodeKiller(testbed.cluster, in_turn=True), Progress(), threading.Event()
    pool = ThreadPoolExecutor(len(trials) + 2)
    try:
        testbed.start_workers()
        killer.begin()
        dice = random.Random(programs[0].seed)
        restarts = [pool.submit(restart_repeatedly, worker, dice, stopped) for worker in (testbed.direct, testbed.agent)]
        plays = []
        for trial in trials:
            plays.append(pool.submit(trial.play, progress))
            pause(1 / STARTS_PER_SECOND if sum(not play.done() for play in plays) < MANY_RUNS else 3)
        pause(FAULTS_AFTER_LAST_START)
        stopped.set()
        killer.stop()
        sigterms = sum(future.result() for future in restarts)
        progress.note()
        progress.has_faults = False
        for play in plays:
            play.result()
    finally:
        stopped.set()
        killer.stop()
        testbed.close()
    if killer.fault:
        raise RuntimeError(killer.fault)

    broken = [trial for trial in trials if trial.faults]
    attempts = sum(max((entry.attempt for entry in trial.journal()), default=0) for trial in trials)
    summary = (
        f"{'BROKEN' if broken else 'kept  '}  {sdk}: {len(trials) - len(broken)} of {len(trials)} programs right, {attempts} attempts, "
        f"{sigterms} SIGTERMs, {killer.kills} nodes killed, {time.monotonic() - began:.0f} s"
    )
    print("\n".join([*(trial.report(sdk) for trial in broken), summary]), flush=True)
    return not broken


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sdk", choices=list(COMMANDS), help="test only this SDK (default: all at the same time)")
    parser.add_argument("--seed", type=int, default=1, help="seed of the first program")
    parser.add_argument("--count", type=int, default=500, help="number of programs for each SDK")
    parser.add_argument("--times", type=int, default=1, help="runs of each program, which meet the faults at different steps")
    parser.add_argument("--dir", type=Path, default=CACHE / "sdk" / "programs", help="directory for logs and journals")
    args = parser.parse_args()
    if args.count < 1 or args.times < 1:
        parser.error("--count and --times must be at least 1")
    programs = [generate(seed) for seed in range(args.seed, args.seed + args.count)] * args.times
    sdks = [args.sdk] if args.sdk else list(COMMANDS)
    install_exit_handlers()
    with ThreadPoolExecutor() as pool:
        try:
            return 0 if all(list(pool.map(lambda sdk: test_sdk(sdk, programs, args.dir.resolve()), sdks))) else 1
        finally:
            interrupted.set()


if __name__ == "__main__":
    sys.exit(main())
