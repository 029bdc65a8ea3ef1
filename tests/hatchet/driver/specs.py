"""Describes workflows. The worker and the caller of each SDK declare them from this description.

Both programs read the variable TEST_SETTINGS, a JSON object with the fields `workflows` and `evidence` (the directory
for evidence.py). A worker also gets `name`, `slots` and `offers`, the names of the workflows that it registers.

Each task returns {"worker": ID}, and records its begin and end. Its kind decides what it does in between:

    sleep  sleeps for `seconds`.
    gate   waits until the file with the path `input.gate` exists.
    flaky  fails in its first `count` attempts, and in the first `count` attempts that its worker process executes.
    spawn  starts the sticky children in `input.steps`, one step after the other; see children. It adds `steps` to its
           output: for each step the `workers` of the children, and the `error` of a failed call.
    batch  is a batch task of up to `count` runs, with an interval of `seconds`. It adds `runs`, the size of the batch,
           to the output for each run, and records nothing.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Any

FAILURES = 2
BATCH = 4
DAG_TASKS = ("left", "right", "join")


@dataclass(frozen=True)
class Task:
    name: str
    kind: str = "sleep"
    seconds: float = 0.02
    parents: tuple[str, ...] = ()
    retries: int = 0
    # The timeouts are in seconds. With 0, the SDK uses its default.
    timeout: int = 0
    schedule_timeout: int = 0
    # If set, this many runs with the same `input.key` may start in a second. They also use the static limit "shared".
    rate: int = 0
    count: int = 0


@dataclass(frozen=True)
class Workflow:
    name: str
    sticky: str  # SOFT, HARD or empty
    tasks: tuple[Task, ...]
    events: tuple[str, ...] = ()
    # The strategy of a concurrency limit of one run for each `input.key`. Workflows with equal limit_name share it.
    limit: str = ""
    limit_name: str = ""
    # If set, `input.key` is the idempotency key.
    is_idempotent: bool = False


def single(name: str, sticky: str, **task: Any) -> Workflow:
    """Returns a workflow with one task of the same name. TypeScript and Go declare it as a standalone task."""
    return Workflow(name, sticky, (Task(name, **task),))


def chain(name: str, sticky: str, *tasks: Task, **settings: Any) -> Workflow:
    """Returns a workflow with consecutive tasks."""
    later = (replace(task, parents=(before.name,)) for before, task in pairwise(tasks))
    return Workflow(name, sticky, (tasks[0], *later), **settings)


def dag(sticky: str, seconds: float) -> Workflow:
    """Returns the workflow "soft" or "hard", with two parallel tasks and a third task that needs both."""
    roots = (Task("left", seconds=seconds), Task("right", seconds=seconds))
    return Workflow(sticky.lower(), sticky, (*roots, Task("join", seconds=seconds, parents=("left", "right"))))


def with_timeout(seconds: int, workflows: Sequence[Workflow]) -> list[Workflow]:
    """Gives this execution timeout to all tasks that have none."""
    return [
        replace(flow, tasks=tuple(replace(task, timeout=task.timeout or seconds) for task in flow.tasks))
        for flow in workflows
    ]


def children(workflow: str, ways: Sequence[str], wait: bool = True) -> dict[str, Any]:
    """Returns a step for a task of the kind spawn. It starts a child for each of the ways, all at the same time.

    A way is one of Sdk.child_ways, and "runmany" starts all children in one call. Without wait, the task uses the call
    that returns a reference, and waits for the result afterwards.
    """
    return {"workflow": workflow, "ways": list(ways), "wait": wait}
