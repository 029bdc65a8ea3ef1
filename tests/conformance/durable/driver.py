#!/usr/bin/env python3
"""Tests durable tasks with one SDK. Usage: driver.py SDK calm|kills|haproxy|haproxy-http|nginx COMMAND...

The command starts a worker of the SDK. One such worker connects directly, and one runs under `limpet agent`. With
`--skip REASON` as the command, all rows are n/a. LIMPET_BIN is the program to test. The last three modes have
promises of their own, and put this load balancer between the workers and the nodes.

The worker reads DURABLE_SETTINGS (see Worker in durable_testbed.py). The input of each run is a program: a tag and a list of steps. The
worker appends a record to a file when the function starts (step 0), after each step, and in each child run (step -1).
"""

import os
import signal
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

TOP = Path(__file__).resolve().parents[3]
sys.path += [str(TOP / "tests" / "conformance" / "python"), str(TOP / "tests" / "sdk" / "python")]

import trials
from durable_testbed import Run, Testbed, Worker
from killer import NodeKiller
from processes import install_exit_handlers
from proxies import IDLE_TIMEOUT, PROXIES

# The steps that an SDK doesn't have.
MISSING_STEPS = {"go": {"approval"}, "ruby": {"approval", "memo", "child", "children"}}
RESTART_TRIALS = 50
# The promises that an SDK can't keep behind a load balancer, and why.
UNKEEPABLE = {
    ("python", "haproxy-http"): (
        {"proxy-stops-direct", "proxy-kills-direct"},
        "HAProxy can cancel the stream when its node ends, and the SDK never opens it again",
    ),
}

Trial = Callable[[Worker], None]
# Each promise has its trial, and the step that the SDK needs for it.
TRIALS: dict[str, tuple[Trial, str]] = {
    "durable-sleep": (trials.sleep, "sleep"),
    "durable-event": (trials.event, "event"),
    "durable-early-event": (trials.early_event, "approval"),
    "durable-children": (trials.children, "children"),
    "durable-memo": (trials.memo, "memo"),
    "durable-eviction": (trials.eviction, "event"),
    "durable-branch": (trials.branch, "event"),
    "durable-replay": (trials.replay, "event"),
    "durable-cancel": (trials.cancel, "event"),
    "durable-timeout": (trials.timeout, "event"),
}
KILLED, HIDDEN, STOPPED = "durable-worker-killed", "durable-agent-hides-kills", "durable-agent-stops"
WARM, COLD = "durable-resumes-warm", "durable-resumes-cold"
PROMISES = (*TRIALS, KILLED, HIDDEN, STOPPED, WARM, COLD)
PROXY_PROMISES = tuple(f"proxy-{phase}-{worker}" for phase in ("idle", "stops", "kills") for worker in ("direct", "agent"))


@dataclass(frozen=True)
class Restart:
    """A restart of a worker while count runs wait. resumed is the expected value of `limpet.resumed`."""

    promise: str
    worker: Worker
    restart: Callable[[], None]
    count: int
    resumed: str


class Driver:
    def __init__(self, testbed: Testbed, has_kills: bool) -> None:
        self.testbed, self.has_kills = testbed, has_kills
        self.pool = ThreadPoolExecutor(500)
        self.faults: dict[str, list[str]] = defaultdict(list)  # one for each trial, empty if the promise was kept
        self.kills = 0
        self.figures: dict[str, list[str]] = defaultdict(list)

    @contextmanager
    def killing_nodes(self, how: signal.Signals = signal.SIGKILL) -> Iterator[NodeKiller | None]:
        """Kills the leader, and then the next node every ten seconds. Does nothing in the mode calm."""
        if not self.has_kills:
            yield None
            return
        killer = NodeKiller(self.testbed.cluster, in_turn=True, how=how)
        killer.begin()
        try:
            yield killer
        finally:
            killer.stop()
            self.kills += killer.kills
        if killer.fault:
            raise RuntimeError(killer.fault)

    def start(self, promise: str, trial: Callable[..., None], worker: Worker, *args: object) -> Future[None]:
        def judge() -> None:
            fault = ""
            try:
                trial(worker, *args)
            except Exception as err:
                fault = f"worker {worker.name}: {err!r}"
                print(promise, fault, file=sys.stderr)
            self.faults[promise].append(fault)

        return self.pool.submit(judge)

    def test_steps(self) -> None:
        """Starts all trials on both workers. If nodes are killed, it repeats this until each node was killed once."""
        futures = []
        with self.killing_nodes() as killer:
            while not futures or killer and killer.kills < 3 and not killer.fault:
                for promise, (trial, needed) in TRIALS.items():
                    workers = (self.testbed.direct, self.testbed.agent)
                    futures += [self.start(promise, trial, worker) for worker in workers if needed not in worker.missing_steps]
                    if killer:
                        futures.append(self.start(HIDDEN, trials.many_steps, self.testbed.agent))
                        time.sleep(1)
        wait(futures)

    def test_restarts(self, *restarts: Restart) -> None:
        """Restarts workers right after the leader was killed. Half of their waiting tasks are evicted before."""
        waiting = [(r, self.pool.submit(trials.start_waiting, r.worker, r.resumed, n % 2 == 1)) for r in restarts for n in range(r.count)]
        runs = [(r, future.result()) for r, future in waiting]
        with self.killing_nodes() as killer:
            if killer:
                killer.wait_for_kill()
            list(self.pool.map(lambda r: r.restart(), restarts))
            wait([self.start(r.promise, trials.finish_after_restart, r.worker, run, r.resumed) for r, run in runs])

    def finish_proxied(self, phase: str, runs: list[Run]) -> None:
        wait([self.start(f"proxy-{phase}-{run.worker.name}", trials.finish_proxied, run.worker, run, phase != "idle") for run in runs])
        for worker in {run.worker for run in runs}:
            own = [run for run in runs if run.worker is worker]
            self.figures[f"proxy-{phase}-{worker.name}"] = [
                f"{sum(map(trials.used_retries, own))} retries",
                f"longest pause {max(map(trials.longest_pause, own)):.0f} s",
            ]

    def play_behind_proxy(self, left_out: set[str]) -> None:
        """Leaves the workers idle for longer than the timeout of the load balancer. Then it restarts each node twice."""
        workers = (self.testbed.direct, self.testbed.agent)
        for run in [Run(worker, "proxied", 0) for worker in workers]:  # SDKs open the stream of steps for their first task
            run.expect_completion()
        time.sleep(IDLE_TIMEOUT + 5)
        self.finish_proxied("idle", [trials.start_proxied(worker) for worker in workers])
        for phase, how in (("stops", signal.SIGTERM), ("kills", signal.SIGKILL)):
            runs: list[Run] = []
            with self.killing_nodes(how) as killer:
                while killer and killer.kills < 3 and not killer.fault:
                    runs += [trials.start_proxied(worker) for worker in workers if f"proxy-{phase}-{worker.name}" not in left_out]
                    time.sleep(0.7)
            self.finish_proxied(phase, runs)

    def play(self) -> None:
        direct, agent = self.testbed.direct, self.testbed.agent
        self.test_steps()
        self.test_restarts(Restart(WARM, agent, agent.kill_program, RESTART_TRIALS, "warm"), Restart(KILLED, direct, direct.kill_and_start, 10, "cold"))
        self.test_restarts(Restart(STOPPED, agent, agent.stop_and_start, 10, "warm"))
        self.test_restarts(Restart(COLD, agent, lambda: agent.kill_and_start(lose_state=True), RESTART_TRIALS, "cold"))


def print_row(sdk: str, mode: str, promise: str, verdict: str, note: str) -> None:
    print("ROW", sdk, mode, promise, verdict, " ".join(note.split())[:400], sep="\t")


def main() -> int:
    sdk, mode, *command = sys.argv[1:]
    if command[0] == "--skip":
        for promise in PROMISES:
            print_row(sdk, mode, promise, "n/a", command[1])
        return 0
    binary = Path(os.environ.get("LIMPET_BIN", TOP / "bin" / "limpet"))
    install_exit_handlers()
    proxy = mode if mode in PROXIES else ""
    left_out, why_left_out = UNKEEPABLE.get((sdk.removesuffix("-1"), mode), (set(), ""))
    testbed = Testbed(binary, TOP / ".cache" / "conformance" / f"durable-{sdk}" / mode, command, MISSING_STEPS.get(sdk, set()), proxy=proxy)
    driver = Driver(testbed, mode != "calm")
    if driver.has_kills:  # SDKs don't wait until the value of a memo is stored, so it can be lost with their node
        testbed.direct.missing_steps = testbed.direct.missing_steps | {"memo"}
    try:
        testbed.start_workers()
        if proxy:
            driver.play_behind_proxy(left_out)
        else:
            driver.play()
    finally:
        testbed.close()
        for promise in PROXY_PROMISES if proxy else PROMISES:
            outcomes = driver.faults[promise]
            faults = list(filter(None, outcomes))
            if outcomes:
                note = [f"{len(outcomes) - len(faults)} of {len(outcomes)} kept", f"{driver.kills} nodes killed", *driver.figures[promise], *faults[:1]]
                print_row(sdk, mode, promise, "broken" if faults else "kept", "; ".join(note))
            elif promise in left_out:
                print_row(sdk, mode, promise, "n/a", why_left_out)
            elif promise in TRIALS and TRIALS[promise][1] in testbed.agent.missing_steps:
                print_row(sdk, mode, promise, "n/a", "the SDK has no such step")
    return 0


if __name__ == "__main__":
    sys.exit(main())
