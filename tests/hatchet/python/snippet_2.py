"""The example of snippet_1.py, with the names of the SDK 2."""

from hatchet_sdk import Context, Hatchet

hatchet = Hatchet()

sticky_workflow = hatchet.workflow(
    name="StickyWorkflow",
    sticky="SOFT",
)


@sticky_workflow.task()
def step1a(input: None, ctx: Context) -> dict[str, str | None]:
    return {"worker": ctx.worker_id}


@sticky_workflow.task()
def step1b(input: None, ctx: Context) -> dict[str, str | None]:
    return {"worker": ctx.worker_id}


sticky_child_workflow = hatchet.workflow(name="StickyChildWorkflow", sticky="SOFT")


@sticky_workflow.task(parents=[step1a, step1b])
async def step2(input: None, ctx: Context) -> dict[str, str | None]:
    ref = await sticky_child_workflow.aio_run(
        sticky=True,
        wait_for_result=False,
    )

    await ref.aio_result()

    return {"worker": ctx.worker_id}


@sticky_child_workflow.task()
def child(input: None, ctx: Context) -> dict[str, str | None]:
    return {"worker": ctx.worker_id}
