import limpet
from pydantic import BaseModel

app = limpet.App()


class Wish(BaseModel):
    sender: str
    number: int
    item: str


class Account(BaseModel):
    count: int = 0
    outbox: list[Wish] = []


class Shelf(BaseModel):
    items: list[str] = []
    latest: dict[str, int] = {}  # the latest number of each sender


@app.stateful()
class Customer(limpet.Stored[Account]):
    async def buy(self, item: str) -> int:
        self.state.count += 1
        self.state.outbox.append(Wish(sender=self.key, number=self.state.count, item=item))
        self.timer("deliver").deliver()
        return self.state.count

    async def deliver(self) -> None:
        if self.state.outbox:
            await Warehouse.key("main").receive(self.state.outbox.pop(0))
        if self.state.outbox:
            self.timer("deliver").deliver()


@app.stateful()
class Warehouse(limpet.Stored[Shelf]):
    async def receive(self, wish: Wish) -> None:
        if wish.number > self.state.latest.get(wish.sender, 0):  # otherwise, it is a repeat
            self.state.latest[wish.sender] = wish.number
            self.state.items.append(wish.item)

    async def show(self) -> list[str]:
        return self.state.items


if __name__ == "__main__":
    app.worker("shop").start()
