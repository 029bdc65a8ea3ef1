"""Restate's Python worker for `make peer-bench`. It listens at the port in the variable PORT."""

import logging

import restate
import uvloop

STEPS_PER_CALL = 10

echo = restate.VirtualObject("echo")
counter = restate.VirtualObject("counter")
steps = restate.VirtualObject("steps")


@echo.handler(name="run")
async def run_echo(context: restate.ObjectContext, message: dict[str, int]) -> int:
    return message["n"]


@counter.handler(name="run")
async def run_counter(context: restate.ObjectContext, message: dict[str, int]) -> int:
    count: int = (await context.get("count") or 0) + message["n"]
    context.set("count", count)
    return count


async def identity(n: int) -> int:
    return n


@steps.handler(name="run")
async def run_steps(context: restate.ObjectContext, message: dict[str, int]) -> int:
    n = message["n"]
    for _ in range(STEPS_PER_CALL):
        n = await context.run_typed("identity", identity, n=n)
    return n


if __name__ == "__main__":
    logging.disable(logging.INFO)  # the server would log each call
    uvloop.run(restate.serve(restate.app([echo, counter, steps]), host="127.0.0.1"))
