import limpet
from pydantic import BaseModel

app = limpet.App()


class Request(BaseModel):
    status: str = "new"
    cents: int = 0


@app.stateful()
class Refund(limpet.Stored[Request]):
    async def ask(self, cents: int) -> str:
        if self.state.status == "new":
            self.state = Request(status="waiting", cents=cents)
            self.timer("deadline", after="3d").decide(False)
        return self.state.status

    async def decide(self, approved: bool) -> str:
        if self.state.status == "waiting":  # the first decision counts
            self.state.status = "approved" if approved else "declined"
            self.cancel_timer("deadline")
        return self.state.status


if __name__ == "__main__":
    app.worker("refunds").start()
