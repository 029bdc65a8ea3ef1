"""A workflow that loads a language model and uses it. "translate.py NAME" starts a worker."""

import asyncio
import sys

from hatchet_sdk import Context, Hatchet

hatchet = Hatchet()  # reads the address and the token from the environment
translate = hatchet.workflow(name="translate", sticky="HARD")
models: dict[str, str] = {}  # in the memory of this worker, by run


@translate.task()
async def load(input: None, ctx: Context) -> dict[str, str]:
    await asyncio.sleep(20)
    models[ctx.workflow_run_id] = "a loaded model"
    return {}


@translate.task(parents=[load])
async def answer(input: None, ctx: Context) -> dict[str, str]:
    return {"used": models.pop(ctx.workflow_run_id)}


if __name__ == "__main__":
    hatchet.worker(sys.argv[1], workflows=[translate]).start()
