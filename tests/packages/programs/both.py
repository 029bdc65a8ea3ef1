"""Serves the quickstart's class and a workflow in one worker. With the argument `run`, it calls the workflow."""

import asyncio
import sys

from chat import Chat, app
from hatchet_sdk import Context

relay = app.hatchet.workflow(name="relay", sticky="HARD")


@relay.task(retries=3)
async def ask(input: None, ctx: Context) -> dict[str, list[str]]:
    return {"history": await Chat.key("conv-17").say("plum")}


if __name__ == "__main__":
    if sys.argv[1:] == ["run"]:
        print(asyncio.run(relay.aio_run()))
    else:
        app.worker("both", workflows=[relay]).start()
