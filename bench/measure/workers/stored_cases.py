"""The classes that measure_stored.py calls."""

import time
from datetime import UTC, datetime

import limpet
from pydantic import BaseModel

app = limpet.App()


class Memory(BaseModel):
    count: int = 0
    lines: list[str] = []
    late: list[float] = []  # for each call of a timer, the seconds since it was due


@app.stateful()
class Plain(limpet.Stateful):
    count = 0

    async def add(self) -> int:
        self.count += 1
        return self.count


@app.stateful()
class Kept(limpet.Stored[Memory]):
    async def add(self) -> int:
        self.state.count += 1
        return self.state.count

    async def append(self, lines: list[str]) -> None:
        self.state.lines += lines

    async def replace(self, text: str) -> None:
        self.state.lines = [text]

    async def wake_at(self, due: float) -> None:
        self.timer("wake", at=datetime.fromtimestamp(due, UTC)).wake(due)

    async def wake(self, due: float) -> None:
        self.state.late.append(time.time() - due)
