"""The workflows of this example. worker.py executes them, and run.py starts them."""

import asyncio

from hatchet_sdk import Context, Hatchet
from pydantic import BaseModel

# The client reads the token, the address and the TLS strategy from the environment variables HATCHET_CLIENT_*.
hatchet = Hatchet()

sticky_workflow = hatchet.workflow(
    name="StickyWorkflow",
    # With SOFT, all tasks of a run use the same worker as long as it is available.
    sticky="SOFT",
)

# The child needs a sticky strategy too. Otherwise, it can't start on the worker of its parent.
sticky_child_workflow = hatchet.workflow(name="StickyChildWorkflow", sticky="SOFT")


@sticky_workflow.task()
def step1a(input: None, ctx: Context) -> dict[str, str | None]:
    return {"worker": ctx.worker_id}


@sticky_workflow.task()
def step1b(input: None, ctx: Context) -> dict[str, str | None]:
    return {"worker": ctx.worker_id}


@sticky_workflow.task(parents=[step1a, step1b])
async def step2(input: None, ctx: Context) -> dict[str, str | None]:
    ref = await sticky_child_workflow.aio_run(
        sticky=True,
        wait_for_result=False,
    )

    result = await ref.aio_result()

    return {"worker": ctx.worker_id, "child": result["child"]["worker"]}


@sticky_child_workflow.task()
def child(input: None, ctx: Context) -> dict[str, str | None]:
    return {"worker": ctx.worker_id}


class HardInput(BaseModel):
    """`sleep` is the duration of hard1a in seconds. Set it to have time to stop the worker during a run."""

    sleep: float = 0


# With HARD, a run never moves to another worker. If its worker stops, the run waits for it.
hard_workflow = hatchet.workflow(
    name="StickyHardWorkflow",
    sticky="HARD",
    input_validator=HardInput,
)


@hard_workflow.task()
async def hard1a(input: HardInput, ctx: Context) -> dict[str, str | None]:
    await asyncio.sleep(input.sleep)
    return {"worker": ctx.worker_id}


@hard_workflow.task()
def hard1b(input: HardInput, ctx: Context) -> dict[str, str | None]:
    return {"worker": ctx.worker_id}


@hard_workflow.task(parents=[hard1a, hard1b])
def hard2(input: HardInput, ctx: Context) -> dict[str, str | None]:
    return {"worker": ctx.worker_id}


WORKFLOWS = [sticky_workflow, sticky_child_workflow, hard_workflow]
