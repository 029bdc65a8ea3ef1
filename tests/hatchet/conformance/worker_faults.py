"""Promises about workers that are paused, frozen or killed.

Each test affects one of two workers. The first task of each run waits for a file, so the fault always hits this task.
"""

import contextlib
import itertools
import signal
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from judge import Judge, unique_text
from pins import names_timeout_and_worker
from processes import each, until
from specs import Task, Workflow, chain
from testbed import PATIENCE

WAITS = "hard-waits-until-worker-returns"
MOVES = "soft-moves-when-worker-is-lost"
REFUSED = "hard-schedule-timeout-gives-reason"
PAUSE_SECONDS, FREEZE_SECONDS = 3, 4


def workflows(timeout: int) -> list[Workflow]:
    def gated(name: str, sticky: str, schedule_timeout: int, *later: str) -> Workflow:
        task = partial(Task, timeout=timeout, schedule_timeout=schedule_timeout)
        return chain(name, sticky, task("first", kind="gate"), *map(task, later))

    return [
        gated("hold", "HARD", 60, "second"),
        gated("move", "SOFT", 60, "second", "third"),
        gated("strand", "HARD", 4, "second"),
    ]


@dataclass(frozen=True)
class Victim:
    name: str
    id: str
    runs: dict[str, str]  # the workflow of each run that began on this worker
    gate: Path


class WorkerFaults(Judge):
    _numbers = itertools.count(1)
    _lacks_worker = False

    def start_worker(self) -> None:
        number = next(self._numbers)
        self.bed.start_worker(self.sdk, f"faulty-{number}", 60, 1 + number % 3, ["hold", "move", "strand"])

    def round(self, runs: int) -> None:
        if self._lacks_worker:
            self._lacks_worker = False
            self.start_worker()
            with self.testing(WAITS, MOVES, REFUSED):
                self.bed.wait_until_ready()
        for test in (self._pause, self._freeze, self._kill):
            with self.testing(WAITS, MOVES, REFUSED):
                test(runs)

    @contextlib.contextmanager
    def _victim(self, workflows: list[str]) -> Iterator[Victim]:
        """Starts runs, and yields the worker that has begun most of them."""
        gate = self.bed.directory / unique_text()
        try:
            runs = each(partial(self.trigger, input={"gate": str(gate)}), workflows)
            self.wait_for_begin(runs)
            lines = [self.bed.evidence.begins(run)[0] for run in runs]
            (name, worker), _ = Counter((line.name, line.worker) for line in lines).most_common(1)[0]
            yield Victim(name, worker, {line.run: line.workflow for line in lines if line.name == name}, gate)
        finally:
            gate.touch()

    def _pause(self, runs: int) -> None:
        def first_tasks_ended() -> bool:
            return all(any(line.event == "end" for line in self.bed.evidence.lines(run)) for run in victim.runs)

        with self._victim(["hold"] * runs) as victim:
            self.bed.cluster.call(f"workers/{victim.id}", {"isPaused": True}, "PATCH")
            try:
                victim.gate.touch()
                until("the first tasks to end", PATIENCE, first_tasks_ended)
                time.sleep(PAUSE_SECONDS)
                shown = self.show(next(iter(victim.runs)))
                second = next(task for task in shown["tasks"] if task["name"] == "second")
                status = f"run {shown['run']['status']}, task {second['status']}"
                self.results.note(WAITS, f"while paused: {status}: {second.get('why', '')}")
            finally:
                back = time.time()
                self.bed.cluster.call(f"workers/{victim.id}", {"isPaused": False}, "PATCH")
        each(partial(self._check_waited, victim, "pause", back), victim.runs)

    def _freeze(self, runs: int) -> None:
        with self._victim(["hold"] * runs) as victim:
            self.bed.signal_worker(victim.name, signal.SIGSTOP)
            time.sleep(FREEZE_SECONDS)
            back = time.time()
            self.bed.signal_worker(victim.name, signal.SIGCONT)
        each(partial(self._check_waited, victim, "freeze", back), victim.runs)

    def _check_waited(self, victim: Victim, how: str, back: float, run: str) -> None:
        ended, lines = self.result(run), self.bed.evidence.begins(run)
        if elsewhere := [line for line in lines if (line.name, line.worker) != (victim.name, victim.id)]:
            self.results.check(WAITS, False, f"{how}: run {run} ran on {elsewhere[0].name}, not on {victim.name}")
        elif ended.answer is None and self.is_dropped(run):
            self.results.miss(WAITS, f"{how}: the SDK dropped a completion of run {run}: {ended.error}")
        elif ended.answer is None:
            self.results.check(WAITS, False, f"{how}: run {run}: {ended.error}")
        else:
            early = back - next((line.at for line in lines if line.task == "second"), 0)
            self.results.check(WAITS, early <= 0, f"{how}: run {run} went on {early:.2f} s before its worker was back")
        self.results.note(WAITS, f"by {how}")

    def _kill(self, runs: int) -> None:
        """SOFT runs must continue on another worker. HARD runs must wait until they fail with a reason."""
        with self._victim(["move"] * runs + ["strand"] * runs) as victim:
            self.bed.kill_worker(victim.name)
            self._lacks_worker = True
        checks = {"move": partial(self._check_moved, victim), "strand": partial(self._check_stranded, victim)}
        each(lambda run: checks[victim.runs[run]](run), victim.runs)

    def _check_moved(self, victim: Victim, run: str) -> None:
        ended = self.result(run)
        names = {line.name for line in self.bed.evidence.begins(run) if line.at > self.bed.killed_at[victim.name]}
        if ended.answer is None and self.is_dropped(run):
            self.results.miss(MOVES, f"the SDK dropped a completion of run {run}: {ended.error}")
        else:
            ok = ended.answer is not None and len(names) == 1 and victim.name not in names
            where = ended.error or f"after the kill of {victim.name} it ran on {sorted(names)}"
            self.results.check(MOVES, ok, f"run {run}: {where}")

    def _check_stranded(self, victim: Victim, run: str) -> None:
        ended = self.result(run)
        if elsewhere := [line for line in self.bed.evidence.begins(run) if line.name != victim.name]:
            self.results.check(REFUSED, False, f"run {run} ran on {elsewhere[0].name}, not on {victim.name}")
        else:
            self.results.check(
                REFUSED, names_timeout_and_worker(ended.error), f"run {run}: {ended.error or ended.answer}"
            )
            self.results.note(REFUSED, ended.error)
