from typing import Annotated

import limpet
from pydantic import BaseModel, Field, StrictBool

app = limpet.App()
Cents = Annotated[int, Field(strict=True, gt=0, le=1_000_000)]  # without strict, `true` would be 1 cent


class Request(BaseModel):
    status: str = "new"
    cents: int = 0


@app.stateful()
class Refund(limpet.Stored[Request]):
    async def ask(self, cents: Cents) -> str:
        if self.state.status == "new":
            self.state = Request(status="waiting", cents=cents)
            self.timer("deadline", after="3d").decide(False)
        if cents != self.state.cents:
            raise limpet.AppError("other_amount", f"The request is for {self.state.cents} cents.")
        return self.state.status

    async def decide(self, approved: StrictBool) -> str:
        if self.state.status == "waiting":  # the first decision counts
            self.state.status = "approved" if approved else "declined"
            self.cancel_timer("deadline")
        return self.state.status


if __name__ == "__main__":
    app.worker("refunds").start()
