"""The trials. Each one raises an exception if its promise is broken."""

import time
import uuid
from itertools import pairwise

from durable.durable_testbed import WORKFLOWS, Run, Worker


def sleep(worker: Worker) -> None:
    """The second sleep is longer than the execution timeout, which must not count while the task is evicted."""
    run = Run(worker, "evicts", 1, 17)
    run.expect_completion()
    begin, first, second = (run.records(step)[0]["time"] for step in range(3))
    run.expect(first - begin >= 0.99 and second - first >= 16.99, f"the sleeps took {first - begin} s and {second - first} s")


def event(worker: Worker) -> None:
    run = Run(worker, "stays", "event")
    run.wait_for_open_step(1)
    run.push(2, "another key")
    run.push(1, "yes")
    run.expect_completion()
    run.expect(run.values(1) == {"yes"}, f"the task received {run.values(1)}")


def early_event(worker: Worker) -> None:
    tag = uuid.uuid4().hex
    worker.testbed.push("approved", "yes", scope=tag)
    worker.testbed.push("approved", "another scope", scope=tag + "-other")
    run = Run(worker, "evicts", "approval", tag=tag)
    run.expect_completion()
    run.expect(run.values(1) == {"yes"}, f"the task received {run.values(1)}")


def finish_after_eviction(run: Run) -> None:
    """Answers the last step of a run when the task is evicted."""
    run.wait_for_open_step(len(run.steps) + 2 * run.steps.count("children"))
    run.wait_for_eviction()
    run.push(len(run.steps), "yes")
    run.expect_completion()
    run.expect(len(run.records(0)) > 1, "the function ran only once")


def children(worker: Worker) -> None:
    finish_after_eviction(Run(worker, "evicts", "child", "children", "event"))


def memo(worker: Worker) -> None:
    finish_after_eviction(Run(worker, "evicts", "memo", "event"))


def eviction(worker: Worker) -> None:
    run = Run(worker, "evicts", "event")
    run.wait_for_eviction()
    starts = len(run.records(0))
    run.restore()
    run.wait("the restored task to start", lambda: len(run.records(0)) > starts)
    finish_after_eviction(run)
    last = run.records(0)[-1]
    run.expect(last["resumed"] == "warm", f"limpet.resumed is {last['resumed']!r}")
    run.expect(worker.name != "agent" or last["retries"] == 0, "an eviction counted as a retry")


def branch(worker: Worker) -> None:
    run = Run(worker, "evicts", "event", "event")
    run.answer(1, "kept")
    run.answer(2, "old")
    run.expect_completion()
    run.branch(2)
    run.answer(2, "new")
    run.expect_end()
    run.expect(run.values(1) == {"kept"} and run.values(2) == {"old", "new"}, f"the results are {run.values(1)} and {run.values(2)}")


def replay(worker: Worker) -> None:
    run = Run(worker, "evicts", "event", "memo", "child")
    run.answer(1, "once")
    run.expect_completion()
    ends = len(run.records(len(run.steps)))
    run.command("replay")
    run.wait("the replay", lambda: len(run.records(len(run.steps))) > ends)
    run.expect_completion()


def cancel(worker: Worker) -> None:
    held, evicted = Run(worker, "stays", "event"), Run(worker, "evicts", "event")
    held.wait_for_open_step(1)
    evicted.wait_for_eviction()
    for run in (held, evicted):
        run.command("cancel")
        run.push(1, "too late")
    time.sleep(3)
    for run in (held, evicted):
        run.expect_end("CANCELLED")
        run.expect(not run.records(1), "the task continued after it was cancelled")


def timeout(worker: Worker) -> None:
    run = Run(worker, "times-out", "event")
    error = run.expect_end("FAILED")["errorMessage"]
    run.expect("time" in error.lower(), f"the error is {error!r}")


def many_steps(worker: Worker) -> None:
    """Takes steps all the time, so that some have no answer when a node dies. The task has no retries."""
    run = Run(worker, "hard-stays", "memo", *["child", 0] * 15, 1)
    run.expect_completion()
    run.expect(len(run.records(0)) == 1, f"the function ran {len(run.records(0))} times")


def start_waiting(worker: Worker, resumed: str, evicted: bool) -> Run:
    """Starts a run, and returns when it waits for an event. A HARD run needs on_lost=repin to continue without its state."""
    workflow = ("hard-" if worker.name == "agent" else "") + ("evicts" if evicted else "stays")
    run = Run(worker, workflow, "memo", "child", "event", metadata={"limpet.on_lost": "repin"} if resumed == "cold" else None)
    run.wait_for_open_step(len(run.steps))
    if evicted:
        run.wait_for_eviction()
    return run


def finish_after_restart(_: Worker, run: Run, resumed: str) -> None:
    run.push(len(run.steps), "yes")
    run.expect_completion()
    first, last = run.records(0)[0], run.records(len(run.steps))[-1]
    run.expect(first["pid"] != last["pid"], "the task ended in its first process")
    after = next(record for record in run.records(0) if record["pid"] == last["pid"])
    run.expect(after["resumed"] == resumed, f"limpet.resumed is {after['resumed']!r}")


def start_proxied(worker: Worker) -> Run:
    """Starts a run that takes steps, works between them, and is evicted once."""
    return Run(worker, "proxied", "work", "child", "work", 0, "work", 4, "work", "child")


def longest_pause(run: Run) -> float:
    """Returns the longest time between two records of a run, in seconds."""
    return max((b["time"] - a["time"] for a, b in pairwise(run.worker.records(run.tag))), default=0.0)


def used_retries(run: Run) -> int:
    return max((record["retries"] for record in run.records(0)), default=0)


def finish_proxied(worker: Worker, run: Run, may_retry: bool) -> None:
    """The run must complete, and no attempt may have waited for its execution timeout."""
    run.expect_completion()
    run.expect(longest_pause(run) < WORKFLOWS["proxied"]["timeout"] - 4, f"it made no progress for {longest_pause(run):.0f} s")
    run.expect(may_retry and worker.name == "direct" or used_retries(run) == 0, f"it used {used_retries(run)} retries")
