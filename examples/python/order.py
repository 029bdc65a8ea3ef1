"""A workflow with three tasks.

"order.py worker NAME" starts a worker, and "order.py" starts a run.
"""

import asyncio
import sys
from datetime import timedelta

from hatchet_sdk import Context, Hatchet
from pydantic import BaseModel


class Order(BaseModel):
    item: str
    price: int


hatchet = Hatchet()  # reads the address and the token from the environment
order = hatchet.workflow(name="order", input_validator=Order, on_events=["order:placed"])


@order.task()
def reserve(input: Order, ctx: Context) -> dict[str, str]:
    return {"shelf": f"A7 ({input.item})"}


@order.task(retries=3, backoff_factor=2, backoff_max=timedelta(seconds=60))
def charge(input: Order, ctx: Context) -> dict[str, int]:
    if ctx.attempt_number == 1:
        raise ConnectionError("the bank does not answer")
    return {"paid": input.price}


@order.task(parents=[reserve, charge], execution_timeout=timedelta(minutes=10))
async def ship(input: Order, ctx: Context) -> dict[str, str]:
    shelf = ctx.task_output(reserve)["shelf"]
    for step in [f"fetched from {shelf}", "packed", "shipped"]:
        await ctx.aio_put_stream(step)
        await asyncio.sleep(0.5)
    return {"parcel": "P-1001"}


async def main() -> None:
    run = await order.aio_run(Order(item="lamp", price=40), wait_for_result=False)
    async for step in hatchet.runs.aio_subscribe_to_stream(run.workflow_run_id):
        print(step)
    result = await run.aio_result()
    print("parcel", result["ship"]["parcel"])


if __name__ == "__main__":
    if sys.argv[1:2] == ["worker"]:
        hatchet.worker(sys.argv[2], workflows=[order]).start()
    else:
        asyncio.run(main())
