"""Tests durable tasks with two workers of one SDK: one connects directly, and one runs under `limpet agent`.

The modes haproxy, haproxy-http and nginx have promises of their own, and put this load balancer between the workers and
the nodes.

The worker reads DURABLE_SETTINGS (see Worker in durable_testbed.py). The input of each run is a program: a tag and a list of steps. The
worker appends a record to a file when the function starts (step 0), after each step, and in each child run (step -1).
"""

import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from durable import trials
from durable.durable_testbed import Run, Testbed, Worker
from durable.proxies import IDLE_TIMEOUT, PROXIES
from killer import NodeKiller
from results import Results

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
    def __init__(self, testbed: Testbed, results: Results) -> None:
        self.testbed, self.results = testbed, results
        self.pool = ThreadPoolExecutor(500)
        self.kills = 0

    @contextmanager
    def killing_nodes(self, how: signal.Signals = signal.SIGKILL) -> Iterator[NodeKiller | None]:
        """Kills the leader, and then the next node every ten seconds. Does nothing in the mode calm."""
        if not self.results.has_kills:
            yield None
            return
        with NodeKiller(self.testbed.cluster, in_turn=True, how=how) as killer:
            yield killer
        self.kills += killer.kills

    def start(self, promise: str, trial: Callable[..., None], worker: Worker, *args: object) -> Future[None]:
        def judge() -> None:
            fault = ""
            try:
                trial(worker, *args)
            except Exception as err:
                fault = f"worker {worker.name}: {err!r}"
                print(promise, fault)
            self.results.check(promise, not fault, fault)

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
            figures = f"{sum(map(trials.used_retries, own))} retries; longest pause {max(map(trials.longest_pause, own)):.0f} s"
            self.results.note(f"proxy-{phase}-{worker.name}", figures)

    def play_behind_proxy(self) -> None:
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
                    runs += [trials.start_proxied(worker) for worker in workers if self.results.can_test(f"proxy-{phase}-{worker.name}")]
                    time.sleep(0.7)
            self.finish_proxied(phase, runs)

    def play(self) -> None:
        direct, agent = self.testbed.direct, self.testbed.agent
        self.test_steps()
        self.test_restarts(Restart(WARM, agent, agent.kill_program, RESTART_TRIALS, "warm"), Restart(KILLED, direct, direct.kill_and_start, 10, "cold"))
        self.test_restarts(Restart(STOPPED, agent, agent.stop_and_start, 10, "warm"))
        self.test_restarts(Restart(COLD, agent, lambda: agent.kill_and_start(lose_state=True), RESTART_TRIALS, "cold"))


def promises(mode: str) -> list[str]:
    return [promise for promise in (PROXY_PROMISES if mode in PROXIES else PROMISES) if promise != HIDDEN or mode != "calm"]


def play(command: list[str], directory: Path, results: Results) -> None:
    """Tests the promises of the results' mode. The command starts a worker of their SDK."""
    proxy, missing_steps = results.mode if results.mode in PROXIES else "", MISSING_STEPS.get(results.sdk, set())
    left_out, why = UNKEEPABLE.get((results.sdk.removesuffix("-1"), results.mode), (set(), ""))
    for promise in left_out:
        results.skip(promise, why)
    for promise, (_, needed) in TRIALS.items():
        if needed in missing_steps:
            results.skip(promise, "the SDK has no such step")
    testbed = Testbed(directory, command, missing_steps, proxy=proxy)
    driver = Driver(testbed, results)
    if results.has_kills:  # SDKs don't wait until the value of a memo is stored, so it can be lost with their node
        testbed.direct.missing_steps = missing_steps | {"memo"}
    try:
        testbed.start_workers()
        if proxy:
            driver.play_behind_proxy()
        else:
            driver.play()
    finally:
        testbed.close()
    results.remarks.append(f"{driver.kills} nodes killed")
