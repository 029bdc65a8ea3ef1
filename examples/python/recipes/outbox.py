from typing import Annotated
from uuid import uuid4

import limpet
from pydantic import BaseModel, Field

app = limpet.App()
Text = Annotated[str, Field(max_length=100)]
BATCH = 100


class Wish(BaseModel):
    sender: Text
    number: int
    item: Text


class Account(BaseModel):
    sender: str = ""
    count: int = 0
    outbox: list[Wish] = []


class Shelf(BaseModel):
    items: list[str] = []
    latest: dict[str, int] = {}  # the latest number of each sender


@app.stateful()
class Customer(limpet.Stored[Account]):
    async def buy(self, item: Text) -> int:
        if not self.state.outbox:  # otherwise, the timer is set, and must keep its place in the key's line
            self.timer("deliver").deliver()
        self.state.sender = self.state.sender or str(uuid4())
        self.state.count += 1
        self.state.outbox.append(Wish(sender=self.state.sender, number=self.state.count, item=item))
        return self.state.count

    @limpet.method(timer_only=True)
    async def deliver(self) -> None:
        try:
            await Warehouse.key("main").receive(self.state.outbox[:BATCH])
            del self.state.outbox[:BATCH]
        except limpet.CallError as error:
            if error.code != "limpet.not_recorded":  # otherwise, a new timer sends the batch again
                raise
        if self.state.outbox:
            self.timer("deliver").deliver()


@app.stateful()
class Warehouse(limpet.Stored[Shelf]):
    async def receive(self, wishes: Annotated[list[Wish], Field(max_length=BATCH)]) -> None:
        for wish in wishes:
            if wish.number > self.state.latest.get(wish.sender, 0):  # otherwise, it is a repeat
                self.state.latest[wish.sender] = wish.number
                self.state.items.append(wish.item)

    async def show(self) -> list[str]:
        return self.state.items


if __name__ == "__main__":
    app.worker("shop").start()
