"""The workflows of the tests. Workers execute them, and the test drivers start runs."""

import asyncio
from datetime import timedelta
from typing import Any

from hatchet_sdk import Context, Hatchet
from hatchet_sdk.runnables.workflow import Workflow
from pydantic import BaseModel

from evidence import Recorder
from versions import HARD, SOFT

STORM_TASKS = ("left", "right", "join")

# Tasks take much less time. The timeout only ends tasks whose completion report the SDK has dropped.
STORM_TIMEOUT = timedelta(seconds=20)

# Schedule timeout of the long tasks in the workflow `stranded`.
STRANDED_TIMEOUT = timedelta(seconds=15)


class StormInput(BaseModel):
    number: int
    sleep_seconds: float


def _body(recorder: Recorder | None, sleep_seconds: float | None = None) -> Any:
    """Returns a task that records its begin and end, sleeps in between, and returns the id of its worker."""

    async def body(input: StormInput, ctx: Context) -> dict[str, str]:
        worker = ctx.worker_id
        what = (worker, ctx.task_run_id, ctx.workflow_run_id, ctx.task_name, ctx.retry_count)
        if recorder is not None:
            recorder.write("begin", *what)
        await asyncio.sleep(input.sleep_seconds if sleep_seconds is None else sleep_seconds)
        if recorder is not None:
            recorder.write("end", *what)
        return {"worker": worker}

    return body


def _storm(hatchet: Hatchet, recorder: Recorder | None, name: str, strategy: Any) -> Workflow[StormInput]:
    """Declares a workflow with two parallel tasks, and a third task that waits for both."""
    workflow = hatchet.workflow(name=f"storm-python-{name}", input_validator=StormInput, sticky=strategy)
    left = workflow.task(name="left", execution_timeout=STORM_TIMEOUT)(_body(recorder))
    right = workflow.task(name="right", execution_timeout=STORM_TIMEOUT)(_body(recorder))
    workflow.task(name="join", parents=[left, right], execution_timeout=STORM_TIMEOUT)(_body(recorder))
    return workflow


def _stranded(hatchet: Hatchet, recorder: Recorder | None) -> Workflow[StormInput]:
    """Declares a workflow with two short tasks, followed by two long tasks.

    On a worker with one slot, one of the long tasks runs while the other waits. So when the worker is killed, there is
    a task that has never started.
    """
    workflow = hatchet.workflow(
        name="storm-python-stranded", input_validator=StormInput, sticky=HARD
    )
    left = workflow.task(name="left")(_body(recorder, 0.05))
    right = workflow.task(name="right")(_body(recorder, 0.05))
    for name in ("join", "join-too"):
        workflow.task(
            name=name,
            parents=[left, right],
            schedule_timeout=STRANDED_TIMEOUT,
            execution_timeout=timedelta(minutes=5),
        )(_body(recorder, 120))
    return workflow


class FamilyInput(BaseModel):
    try_forbidden: bool


def _family(hatchet: Hatchet) -> dict[str, Workflow[Any]]:
    """Declares a parent workflow that starts three kinds of children on its own worker.

    The server must reject the children `plain`, which have no sticky strategy, and `absent`, whose workflow the worker
    doesn't support.
    """

    async def where(input: None, ctx: Context) -> dict[str, str]:
        return {"worker": ctx.worker_id}

    child = hatchet.workflow(name="storm-python-child", sticky=SOFT)
    plain = hatchet.workflow(name="storm-python-child-plain")
    absent = hatchet.workflow(name="storm-python-child-absent", sticky=SOFT)
    for workflow in (child, plain, absent):
        workflow.task(name="where")(where)
    parent = hatchet.workflow(
        name="storm-python-parent", input_validator=FamilyInput, sticky=HARD
    )

    async def refusal(workflow: Workflow[Any]) -> str:
        try:
            await workflow.aio_run(sticky=True)
        except Exception as err:
            details = getattr(err, "details", None)  # gRPC errors have a method with a short message
            return str(details() if callable(details) else err)
        return ""

    async def spawn(input: FamilyInput, ctx: Context) -> dict[str, Any]:
        """Returns the workers of the parent and its children, and the errors of the rejected children."""
        results = await asyncio.gather(*(child.aio_run(sticky=True) for _ in range(3)))
        return {
            "worker": ctx.worker_id,
            "children": [result["where"]["worker"] for result in results],
            "plain": await refusal(plain) if input.try_forbidden else "",
            "absent": await refusal(absent) if input.try_forbidden else "",
        }

    parent.task(name="spawn")(spawn)
    return {"parent": parent, "child": child, "plain": plain, "absent": absent}


def declare(hatchet: Hatchet, recorder: Recorder | None = None) -> dict[str, Workflow[Any]]:
    """Declares all workflows. Workers must pass a recorder, test drivers don't need one."""
    return {
        "hard": _storm(hatchet, recorder, "hard", HARD),
        "soft": _storm(hatchet, recorder, "soft", SOFT),
        "stranded": _stranded(hatchet, recorder),
        **_family(hatchet),
    }
