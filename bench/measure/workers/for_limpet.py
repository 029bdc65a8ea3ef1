"""Limpet's Python worker for `make peer-bench`."""

import os

import limpet
from pydantic import BaseModel

app = limpet.App()


class Count(BaseModel):
    count: int = 0


@app.stateful(idle="24h")
class Echo(limpet.Stateful):
    async def run(self, message: dict[str, int]) -> int:
        return message["n"]


@app.stateful(idle="24h")
class Counter(limpet.Stored[Count]):
    async def run(self, message: dict[str, int]) -> int:
        self.state.count += message["n"]
        return self.state.count


if __name__ == "__main__":
    app.worker("peer-bench", slots=int(os.environ["SLOTS"])).start()
