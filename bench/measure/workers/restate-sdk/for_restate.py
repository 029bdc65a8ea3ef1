"""Restate's Python worker for `make peer-bench`. It listens at the port in the variable PORT."""

import logging

import restate
import uvloop

echo = restate.VirtualObject("echo")
counter = restate.VirtualObject("counter")


@echo.handler(name="run")
async def run_echo(context: restate.ObjectContext, message: dict[str, int]) -> int:
    return message["n"]


@counter.handler(name="run")
async def run_counter(context: restate.ObjectContext, message: dict[str, int]) -> int:
    count: int = (await context.get("count") or 0) + message["n"]
    context.set("count", count)
    return count


if __name__ == "__main__":
    logging.disable(logging.INFO)  # the server would log each call
    uvloop.run(restate.serve(restate.app([echo, counter]), host="127.0.0.1"))
