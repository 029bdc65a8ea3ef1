"""Promises about workers that are paused, frozen or killed.

Each test affects one of two workers. The runs on the other worker must continue.
"""

import asyncio
import re
import signal
import time
from collections import defaultdict
from dataclasses import dataclass
from typing import Any

from declarations import Workflows
from processes import until
from testbed import Testbed, one_line

WAITS = "hard-waits-until-worker-returns"
MOVES = "soft-moves-when-worker-is-lost"
REFUSED = "hard-schedule-timeout-gives-reason"
APART = 3.0


@dataclass(frozen=True)
class Victim:
    name: str
    id: str
    runs: list[Any]  # the runs that started on this worker


class FaultTests:
    def __init__(self, testbed: Testbed) -> None:
        self._testbed = testbed
        self._results = testbed.results
        self._number = 0

    def start_worker(self) -> None:
        self._number += 1
        self._testbed.start_worker(f"faulty-{self._number}", 60, "faulty", 1 + self._number % 3)

    async def round(self, workflows: Workflows, runs: int) -> None:
        for step in (
            lambda: self._hold(workflows, runs, "pause"),
            lambda: self._hold(workflows, runs, "freeze"),
            lambda: self._kill(workflows, runs),
        ):
            try:
                await step()
            except Exception as err:
                for promise in (WAITS, MOVES, REFUSED):
                    self._results.miss(promise, one_line(err))

    async def _start(self, workflow: Any, runs: int) -> list[Any]:
        calls = (self._testbed.trigger(lambda: workflow.aio_run(wait_for_result=False)) for _ in range(runs))
        return await asyncio.gather(*calls)

    def _victim(self, refs: list[Any]) -> Victim:
        """Waits until all runs have started, and returns the worker that executes most of them."""
        ids = {ref.workflow_run_id for ref in refs}

        def begun() -> Any:
            lines = [line for line in self._testbed.lines() if line.event == "begin" and line.run in ids]
            return lines if {line.run for line in lines} == ids else None

        by: dict[str, list[Any]] = defaultdict(list)
        for line in until("all runs to begin", 15, begun, 0.05):
            by[line.name].append(line)
        lines = max(by.values(), key=len)
        own = {line.run for line in lines}
        return Victim(lines[0].name, lines[0].worker, [ref for ref in refs if ref.workflow_run_id in own])

    async def _hold(self, workflows: Workflows, runs: int, how: str) -> None:
        """Pauses or freezes a worker for some seconds, while it executes the first task of each run."""
        refs = await self._start(workflows.hold, runs)
        victim = await asyncio.to_thread(self._victim, refs)
        since = time.time()
        act = self._pause if how == "pause" else self._freeze
        back = await asyncio.to_thread(act, victim)
        await asyncio.gather(*(self._check_paused(ref, victim, how, since, back) for ref in victim.runs))

    def _pause(self, victim: Victim) -> float:
        self._testbed.pause(victim.id, True)
        try:
            ids = {ref.workflow_run_id for ref in victim.runs}

            def first_ended() -> bool:
                lines = self._testbed.lines()
                ended = {line.run for line in lines if line.task == "first" and line.event == "end"}
                return ids <= ended

            until("the first tasks to end", 15, first_ended)
            time.sleep(APART)
            shown = self._testbed.show(victim.runs[0].workflow_run_id)
            second = next(task for task in shown["tasks"] if task["name"] == "second")
            text = f"run {shown['run']['status']}, task {second['status']}: {second.get('why', '')}"
            self._results.note(WAITS, f"while paused: {text}")
        finally:
            back = time.time()
            self._testbed.pause(victim.id, False)
        return back

    def _freeze(self, victim: Victim) -> float:
        self._testbed.signal_worker(victim.name, signal.SIGSTOP)
        time.sleep(APART + 1)
        back = time.time()
        self._testbed.signal_worker(victim.name, signal.SIGCONT)
        return back

    async def _check_paused(self, ref: Any, victim: Victim, how: str, since: float, back: float) -> None:
        ended = await self._testbed.result(ref)
        lines = self._testbed.start_lines(ended.run)
        elsewhere = [line for line in lines if (line.name, line.worker) != (victim.name, victim.id)]
        second = next((line for line in lines if line.task == "second"), None)
        if elsewhere:
            text = f"{how}: {elsewhere[0].task} of run {ended.run} ran on {elsewhere[0].name}, not on {victim.name}"
            self._results.check(WAITS, False, text)
        elif ended.answer is None and self._testbed.dropped(ended.run):
            self._results.miss(WAITS, f"{how}: the SDK dropped a completion of run {ended.run}: {ended.error}")
        elif ended.answer is None:
            self._results.check(WAITS, False, f"{how}: run {ended.run}: {ended.error}")
        elif second is None or second.at < since:
            self._results.miss(WAITS, f"{how}: run {ended.run} was over before")
        else:
            text = f"{how}: run {ended.run} went on after {second.at - since:.2f} s"
            self._results.check(WAITS, second.at >= back, f"{text}, its worker was back after {back - since:.2f} s")
        self._results.note(WAITS, f"by {how}")

    async def _kill(self, workflows: Workflows, runs: int) -> None:
        """Kills a worker.

        SOFT runs must continue on another worker. HARD runs must wait until they
        fail with a reason.
        """
        moving, stranded = await asyncio.gather(self._start(workflows.move, runs), self._start(workflows.strand, runs))
        victim = await asyncio.to_thread(self._victim, [*moving, *stranded])
        at = time.time()
        await asyncio.to_thread(self._testbed.kill_worker, victim.name)
        dead = time.time()  # on a busy machine, the worker can still start a task after `at`
        await asyncio.gather(
            *(self._check_moved(ref, victim, dead) for ref in victim.runs if ref in moving),
            *(self._check_stranded(ref, victim, at) for ref in victim.runs if ref in stranded),
        )
        self.start_worker()
        await asyncio.to_thread(self._testbed.ready)

    async def _check_moved(self, ref: Any, victim: Victim, at: float) -> None:
        ended = await self._testbed.result(ref)
        after = [line for line in self._testbed.start_lines(ended.run) if line.at > at]
        names = {line.name for line in after}
        if ended.answer is not None and not after:
            self._results.miss(MOVES, f"run {ended.run} was over before")
        elif ended.answer is None and self._testbed.dropped(ended.run):
            self._results.miss(MOVES, f"the SDK dropped a completion of run {ended.run}: {ended.error}")
        else:
            ok = ended.answer is not None and len(names) == 1 and victim.name not in names
            where = ended.error or f"after the kill of {victim.name} it ran on {', '.join(sorted(names))}"
            self._results.check(MOVES, ok, f"run {ended.run}: {where}")

    async def _check_stranded(self, ref: Any, victim: Victim, at: float) -> None:
        ended = await self._testbed.result(ref)
        elsewhere = [line for line in self._testbed.start_lines(ended.run) if line.name != victim.name]
        if elsewhere:
            self._results.check(REFUSED, False, f"run {ended.run} ran on {elsewhere[0].name}, not on {victim.name}")
        elif ended.answer is not None:
            self._results.miss(REFUSED, f"run {ended.run} was over before")
        else:
            text = ended.error
            ok = bool(re.search("schedul", text, re.IGNORECASE) and re.search("worker", text, re.IGNORECASE))
            self._results.check(REFUSED, ok, f"run {ended.run} after {time.time() - at:.0f} s: {text}")
            if ok:
                self._results.note(REFUSED, text)
