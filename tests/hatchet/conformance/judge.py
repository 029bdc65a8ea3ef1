"""Starts runs through the caller of an SDK, and records what they show about the promises."""

import contextlib
import json
import time
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from evidence import Line
from processes import one_line, until
from results import Results
from sdks import Sdk
from testbed import PATIENCE, CallError, Testbed
from timeouts import explain_timeouts, is_timeout_of_sdk


@dataclass(frozen=True)
class Ended:
    """The result of a run: its outputs by task, or an error. The id is empty if the trigger failed."""

    run: str
    answer: dict[str, Any] | None
    error: str = ""


def unique_text() -> str:
    return f"conform-{uuid.uuid4().hex}"


def places(lines: list[Line]) -> str:
    return ", ".join(f"{line.task}#{line.attempt} on {line.name}" for line in lines)


def together(lines: list[Line]) -> bool:
    """Reports whether all tasks ran in one worker process and got the same worker id."""
    return len({(line.name, line.worker) for line in lines}) == 1 and lines[0].worker != ""


class Judge:
    def __init__(self, sdk: Sdk, bed: Testbed, results: Results) -> None:
        self.sdk, self.bed, self.results = sdk, bed, results
        # Calls and runs may fail because their node was killed.
        self.is_lenient = results.has_kills and not sdk.hides_kills
        self.repeated_calls = 0

    def trigger(self, workflow: str, input: Any = None, **args: Any) -> str:
        """Starts a run and returns its id. If killed nodes excuse it, a failed call is repeated and counted."""
        for _ in range(7 if self.is_lenient else 0):
            try:
                return self.bed.call("trigger", 15, workflow=workflow, input=input, **args)
            except (CallError, TimeoutError):
                self.repeated_calls += 1
                time.sleep(0.3)
        return self.bed.call("trigger", workflow=workflow, input=input, **args)

    def result(self, run: str) -> Ended:
        """Waits for the end of a run. If the SDK gives up because of a killed node, `limpet run get` has the result."""
        try:
            return Ended(run, self.bed.call("result", run=run))
        except (CallError, TimeoutError) as err:
            shown = self.show(run)
            if shown["run"]["status"] != "COMPLETED" or not self.is_lenient:
                timeouts = explain_timeouts(shown["tasks"], self.bed.evidence.lines(), self.bed.killed_at)
                return Ended(run, None, ": ".join([shown["run"]["status"], *timeouts, one_line(err)]))
        self.repeated_calls += 1
        return Ended(run, {task["name"]: json.loads(task.get("output") or "null") for task in shown["tasks"]})

    def execute(self, workflow: str, input: Any = None, **args: Any) -> Ended:
        """Starts a run and waits for its end."""
        try:
            run = self.trigger(workflow, input, **args)
        except (CallError, TimeoutError) as err:
            return Ended("", None, one_line(err))
        return self.result(run)

    def has_answer(self, promise: str, ended: Ended) -> bool:
        """Reports whether a run has completed. Otherwise, it records the failure for the promise."""
        if ended.answer is None:
            self.fail(promise, ended.run, ended.error)
        return ended.answer is not None

    def fail(self, promise: str, run: str, error: str) -> None:
        """Records a run that has failed, or whose trigger has failed."""
        if run and not self.is_lenient:
            self.results.check(promise, False, f"run {run}: {error}")
        else:
            self.results.miss(promise, f"run {run or '(not acknowledged)'}: {error}")

    @contextlib.contextmanager
    def testing(self, *promises: str) -> Iterator[None]:
        """Records a failed call or a wait without an end for the promises. Other exceptions end the step."""
        try:
            yield
        except (CallError, TimeoutError) as err:
            for promise in promises:
                self.results.miss(promise, one_line(err))

    def is_dropped(self, run: str) -> bool:
        """Reports whether a run has timed out because the SDK dropped a completion of it, or of a child."""
        # The caller may give up before the task times out, so wait for the run's end.
        with contextlib.suppress(TimeoutError):
            until("the end of the run", PATIENCE, lambda: int(self.show(run)["run"].get("finished_ms", 0)) > 0, 1)
        lines = self.bed.evidence.lines()
        return any(is_timeout_of_sdk(task, lines) for task in self.show(run)["tasks"])

    def wait_for_begin(self, runs: list[str]) -> None:
        patience = 15 if self.results.has_kills else PATIENCE
        until("all runs to begin", patience, lambda: all(map(self.bed.evidence.begins, runs)))

    def ask(self, *args: str) -> Any:
        """Runs a limpet command until a node answers."""
        return until(" ".join(args), 30, lambda: self.bed.cluster.ask(*args), 0.3)

    def show(self, run: str) -> Any:
        return self.ask("run", "get", run)
