import limpet
from pydantic import BaseModel

app = limpet.App()


async def ask_bank(order: str, cents: int) -> None:
    print(f"charging {cents} cents for {order}")  # call your payment service here


class Payment(BaseModel):
    status: str = "new"


@app.stateful()
class Order(limpet.Stored[Payment]):
    async def pay(self, cents: int) -> str:
        if self.state.status == "new":  # a second click changes nothing
            self.state.status = "paying"
            self.timer("charge").charge(cents)  # runs when "paying" is stored
        return self.state.status

    async def charge(self, cents: int) -> None:
        if self.state.status != "paying":  # anybody with a token can call this method too
            return
        try:
            await limpet.step("bank", ask_bank, self.key, cents, at_most_once=True)
            self.state.status = "paid"
        except Exception:  # the bank has failed, or the worker has died during the step
            self.state.status = "unknown"


if __name__ == "__main__":
    app.worker("orders").start()
