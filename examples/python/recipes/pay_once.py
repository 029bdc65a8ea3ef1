import logging
from typing import Annotated

import limpet
from pydantic import BaseModel, Field

app = limpet.App()
Cents = Annotated[int, Field(strict=True, gt=0, le=1_000_000)]  # without strict, `true` would be 1 cent


async def ask_bank(order: str, cents: int) -> None:
    print(f"charging {cents} cents for {order}")  # call your payment service here


class Payment(BaseModel):
    status: str = "new"
    cents: int = 0


@app.stateful()
class Order(limpet.Stored[Payment]):
    async def pay(self, cents: Cents) -> str:
        if self.state.status == "new":  # a second click changes nothing
            self.state = Payment(status="paying", cents=cents)
            self.timer("charge").charge(cents)  # runs when "paying" is stored
        if cents != self.state.cents:
            raise limpet.AppError("other_amount", f"The payment is for {self.state.cents} cents.")
        return self.state.status

    @limpet.method(timer_only=True)  # another caller would have new steps, and pay again
    async def charge(self, cents: int) -> None:
        try:
            await limpet.step("bank", ask_bank, self.key, cents, at_most_once=True)
            self.state.status = "paid"
        except Exception:  # the bank has failed, or the worker has died during the step
            logging.exception("ask the bank about the order %s", self.key)
            self.state.status = "unknown"


if __name__ == "__main__":
    app.worker("orders").start()
