"""Promises about runs on workers without faults."""

import json
from collections import defaultdict
from functools import partial
from itertools import pairwise

from evidence import Line, executions
from judge import Judge, places, together, unique_text
from pins import REFUSALS
from processes import at_once, each
from results import ID
from sdks import Snippet
from specs import DAG_TASKS, FAILURES, Task, Workflow, chain, children, dag, single
from testbed import CallError

FIRST, SECOND = Task("first", seconds=0.15), Task("second")
FLAKY = Task("flaky", kind="flaky", count=FAILURES, retries=FAILURES + 1)
ROUND_ROBIN = "GROUP_ROUND_ROBIN"
REFUSAL_PROMISES = {"plain": "child-refused-without-strategy", "absent": "child-refused-not-registered"}
IDS, ONE_SLOT = "worker-id-equal-in-all-tasks", "parent-on-worker-with-one-slot"


def main_workflows(parent_timeout: int) -> list[Workflow]:
    return [
        *(dag(sticky, 0.15) for sticky in ("SOFT", "HARD")),
        *(chain(f"flaky-{sticky.lower()}", sticky, Task("left"), FLAKY) for sticky in ("SOFT", "HARD")),
        *(
            single(f"parent-{sticky.lower()}", sticky, kind="spawn", timeout=parent_timeout)
            for sticky in ("SOFT", "HARD")
        ),
        single("kid", "SOFT"),
        single("plain", ""),
        single("plain-run", ""),
        chain("limited", "HARD", FIRST, SECOND, limit=ROUND_ROBIN),
        chain("shared-a", "HARD", FIRST, SECOND, limit=ROUND_ROBIN, limit_name="shared"),
        chain("shared-b", "HARD", FIRST, SECOND, limit=ROUND_ROBIN, limit_name="shared"),
        chain("latest", "SOFT", Task("first", kind="gate", timeout=parent_timeout), SECOND, limit="CANCEL_IN_PROGRESS"),
    ]


def one_slot_workflows(parent_timeout: int) -> list[Workflow]:
    """Only the workers with one slot register the absent children."""
    return [
        single("narrow-parent", "SOFT", kind="spawn", timeout=parent_timeout),
        *(single(f"narrow-{sticky.lower()}", sticky) for sticky in ("SOFT", "HARD")),
        single("absent", "SOFT"),
        single("absent-run", "SOFT"),
    ]


def has_all_attempts(attempts: list[int]) -> bool:
    """Reports whether the list has each attempt from 0 to the last one, which is not one of the failing attempts."""
    return len(set(attempts)) > FAILURES and set(attempts) == set(range(max(attempts) + 1))


class Sticky(Judge):
    def round(self, runs: int, fan_outs: int) -> None:
        # If the workflows alternated, so could the workers, and each workflow would stay on one of them.
        each(self._dag, ["soft"] * runs + ["hard"] * runs)
        at_once(
            lambda: each(self._retry, ["flaky-soft", "flaky-hard"] * runs),
            *(partial(self._snippet, snippet, runs) for snippet in self.sdk.snippets),
            lambda: self._limit("limit-kept", ["limited"] * runs),
            lambda: self._limit("shared-limit-kept", ["shared-a", "shared-b"] * (runs // 2)),
            self._newest,
        )
        for way in self.sdk.child_ways:
            promise = "child-on-parents-worker" + (f"-{way}" if len(self.sdk.child_ways) > 1 else "")
            each(partial(self._family, promise, [way] * 2), ["parent-soft", "parent-hard"] * (runs // 2))
        self._webhook_worker()
        # One parent at a time, so that its worker has slots for all children.
        for _ in range(fan_outs if "fan-out-100" in self.results else 0):
            self._family("fan-out-100", ["runmany"] * 100, "parent-soft")

    def _dag(self, workflow: str) -> None:
        promise, ended = f"{workflow}-same-worker", self.execute(workflow)
        if not self.has_answer(promise, ended):
            return
        lines = self.bed.evidence.begins(ended.run)
        ids = [ended.answer.get(task, {}).get("worker", "") for task in DAG_TASKS]
        is_whole = {line.task for line in lines} == set(DAG_TASKS)
        self.results.check(promise, is_whole and together(lines), f"run {ended.run}: {places(lines)}", ids[0])
        is_same = len(set(ids)) == 1 and ids[0] != "" and {line.worker for line in lines} == set(ids)
        self.results.check(IDS, is_same, f"run {ended.run} answered {ids}", ids[0])
        roots = [line for line in lines if line.task != "join"]
        ok = len(roots) > 1 and together(roots)
        self.results.check("parallel-tasks-on-same-worker", ok, f"run {ended.run}: {places(roots)}", ids[0])

    def check_ids(self, lines: list[Line]) -> None:
        """Each worker process must give all its tasks one id, which no other process has."""
        ids: dict[str, set[str]] = defaultdict(set)
        for line in executions(lines):
            ids[line.name].add(line.worker)
        distinct = set().union(*ids.values()) - {""}
        if any(len(own) != 1 for own in ids.values()) or len(distinct) != len(ids):
            self.results.check(IDS, False, f"the processes gave their tasks the ids {dict(ids)}")

    def _retry(self, workflow: str) -> None:
        promise, ended = "retries-stay-on-worker", self.execute(workflow)
        lines = self.bed.evidence.begins(ended.run)
        text = f"run {ended.run}: {places(lines)}"
        if lines and not together(lines):  # this breaks the promise even if the run failed
            self.results.check(promise, False, text)
        elif self.has_answer(promise, ended):
            attempts = [line.attempt for line in lines if line.task == "flaky"]
            # An attempt may never reach its worker if the node between them is killed.
            ok = len(attempts) > FAILURES if self.is_lenient else has_all_attempts(attempts)
            ids = {output["worker"] for output in ended.answer.values()} | {line.worker for line in lines}
            self.results.check(promise, ok and len(ids) == 1, text, min(ids))

    def _snippet(self, snippet: Snippet, runs: int) -> None:
        """The examples return only some of their workers, so the others come from `limpet run get`."""
        all_ended = each(self.execute, [snippet.workflow] * runs)
        listed = self.ask("run", "list", "--workflow", snippet.child, "--limit", "1000") if snippet.child else []
        child_of = {run.get("parent_task_run"): run["id"] for run in listed}
        for ended in all_ended:
            if not self.has_answer("snippet", ended):
                continue
            tasks, answered = self.show(ended.run)["tasks"], ID.findall(json.dumps(ended.answer))
            kids = [self.show(child_of[task["id"]])["tasks"][0] for task in tasks if task["id"] in child_of]
            if snippet.child and not kids:
                self.results.miss("snippet", f"run {ended.run}: its child is not listed")
                continue
            ids = answered + [task.get("worker", "") for task in tasks + kids]
            ids += [next(iter(ID.findall(kid.get("output", ""))), "") for kid in kids]
            ok = len(answered) == snippet.ids and len(set(ids)) == 1
            self.results.check("snippet", ok, f"run {ended.run} answered {ended.answer}, and used {ids}", ids[0])

    def _limit(self, promise: str, workflows: list[str]) -> None:
        """Starts runs with the same key together. They must run one after the other."""
        if promise not in self.results:
            return
        spans = []
        for ended in each(partial(self.execute, input={"key": unique_text()}), workflows):
            if self.has_answer(promise, ended):
                # Use the times that the tasks recorded. The result arrives later: the next run may start before the SDK
                # has received the answer to its report.
                lines = executions(self.bed.evidence.lines(ended.run))
                spans.append((lines[0].at, lines[-1].at, ended.run))
        for before, after in pairwise(sorted(spans)):
            text = f"run {after[2]} began {before[1] - after[0]:.3f} s before run {before[2]} had ended"
            self.results.check(promise, after[0] >= before[1], text)

    def _newest(self) -> None:
        """Starts runs with the same key, each during the previous one. Only the last run must complete."""
        promise, gate, runs = "limit-cancels-older-runs", self.bed.directory / unique_text(), []
        if promise not in self.results:
            return
        with self.testing(promise):
            try:
                for _ in range(3):
                    runs.append(self.trigger("latest", {"key": gate.name, "gate": str(gate)}))
                    self.wait_for_begin(runs)
            finally:
                gate.touch()
            *older, newest = each(self.result, runs)
            for ended in older if self.has_answer(promise, newest) else ():
                reason = ended.error
                if self.sdk.omits_cancel_reason and reason.startswith("CANCELLED"):
                    reason = str(self.show(ended.run))
                text = f"the older run {ended.run} gave {ended.answer or ended.error}"
                self.results.check(promise, "DISPLACED_BY_LIMIT" in reason, text)

    def _family(self, promise: str, ways: list[str], parent: str) -> None:
        ended = self.execute(parent, {"steps": [children("kid", ways)]})
        if not self.has_answer(promise, ended):
            return
        worker, (step,) = ended.answer[parent]["worker"], ended.answer[parent]["steps"]
        if step["error"]:
            self.fail(promise, ended.run, step["error"])
            return
        text = f"{step['workers'].count(worker)} of {len(step['workers'])} children on the parent's worker"
        ok = worker != "" and step["workers"] == [worker] * len(ways)
        self.results.check(promise, ok, text, None if promise == "fan-out-100" else worker)

    def _webhook_worker(self) -> None:
        promise = "webhook-worker-refused"
        if promise not in self.results:
            return
        with self.testing(promise):
            try:
                self.bed.call("register_webhook_worker", id="5d3fb4d7-6b6f-4c1a-9d0e-2f1f0a7c9b11")
                self.results.check(promise, False, "a worker with a webhook id was registered")
            except CallError as err:
                if "webhook" not in str(err).lower():
                    raise
                self.results.check(promise, True, "")
                self.results.note(promise, str(err))

    def refusals(self, runs: int) -> None:
        """This is a round of its own, because the TypeScript SDK repeats each refused call for 13 seconds."""
        each(self._refusal, list(REFUSALS) * runs)
        for child, promise in REFUSAL_PROMISES.items():
            if created := self.ask("run", "list", "--workflow", child):
                self.results.check(promise, False, f"{len(created)} runs of {child} were created")

    def _refusal(self, child: str) -> None:
        promise, expected = REFUSAL_PROMISES[child], REFUSALS[child]
        ways = [way for way in self.sdk.child_ways if way in (self.sdk.child_ways[0], "runmany")]
        steps = [children(child, [way], wait=False) for way in ways]
        if f"{promise}-run" in self.results:  # last, because an accepted call uses up an index of children
            steps.append(children(f"{child}-run", ["run"], wait=False))
        ended = self.execute("parent-soft", {"steps": steps})
        if not self.has_answer(promise, ended):
            return
        errors = [step["error"] for step in ended.answer["parent-soft"]["steps"]]
        for way, error in zip(ways, errors, strict=False):
            if error and expected not in error:
                self.results.miss(promise, f"{way}: {error}")
            else:
                self.results.check(promise, error != "", f"{way}: not refused")
                self.results.note(promise, f"{way}: {error}")
        for error in errors[len(ways) :]:
            if expected in error:
                self.results.check(f"{promise}-run", True, "")
            else:
                why = "the SDK's run() sends no sign of sticky, so no server can refuse it"
                self.results.skip(f"{promise}-run", f"{why}; {error or 'it started an ordinary child'}")

    def one_slot(self, runs: int) -> None:
        """Starts parents that wait for their sticky child on a worker with one slot, two at a time."""
        numbers = iter(range(runs))

        def lane(_: int) -> None:
            for number in numbers:
                if not self._narrow_parent("narrow-soft" if number % 2 else "narrow-hard", number % 4 < 2):
                    return  # a blocked parent keeps the only slot

        each(lane, range(2))

    def _narrow_parent(self, child: str, wait: bool) -> bool:
        """Returns False if the parent was blocked."""
        ended = self.execute("narrow-parent", {"steps": [children(child, self.sdk.child_ways[:1], wait)]})
        if ended.answer is None:
            if not ended.run or self.is_dropped(ended.run):
                self.results.miss(ONE_SLOT, ended.error)
                return True
            self.results.check(ONE_SLOT, False, f"{child}: run {ended.run}: {ended.error}")
            return False
        worker, (step,) = ended.answer["narrow-parent"]["worker"], ended.answer["narrow-parent"]["steps"]
        refused, is_here = step["error"], step["workers"] == [worker]
        if refused and "slot" not in refused.lower():
            self.results.miss(ONE_SLOT, f"{child}: {refused}")
        else:
            ok = bool(refused) or is_here or child == "narrow-soft"
            self.results.check(ONE_SLOT, ok, f"{child} on {step['workers']}, its parent on {worker}")
        where = "the parent's worker" if is_here else "another worker"
        self.results.note(ONE_SLOT, f"{child} refused: {refused}" if refused else f"{child} done on {where}")
        return True
