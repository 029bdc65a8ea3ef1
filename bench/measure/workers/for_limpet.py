"""Limpet's Python worker for `make peer-bench`."""

import os

import limpet
from pydantic import BaseModel

STEPS_PER_CALL = 10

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


async def identity(n: int) -> int:
    return n


@app.stateful(idle="24h")
class Steps(limpet.Stateful):
    async def run(self, message: dict[str, int]) -> int:
        n = message["n"]
        for _ in range(STEPS_PER_CALL):
            n = await limpet.step("identity", identity, n)
        return n


if __name__ == "__main__":
    app.worker("peer-bench", slots=int(os.environ["SLOTS"])).start()
