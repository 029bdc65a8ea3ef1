"""Prints the CPU time of a stored call in a fake cluster, which uses the worker's code for states."""

import asyncio
import contextlib
import time

import limpet
from limpet.testing import FakeCluster
from pydantic import BaseModel

app = limpet.App()


class Item(BaseModel):
    id: int
    text: str


class Memory(BaseModel):
    count: int = 0
    lines: list[str] = []
    items: list[Item] = []


@app.stateful()
class Kept(limpet.Stored[Memory]):
    async def add(self) -> int:
        self.state.count += 1
        return self.state.count

    async def fail(self) -> None:
        self.state.count += 1
        raise limpet.AppError("refused", "refused")


async def main() -> None:
    cases: list[tuple[str, int, dict[str, object]]] = [
        ("small", 500, {"count": 1}),
        ("500 kB in 500 strings", 30, {"lines": ["x" * 1000] * 500}),
        ("500 kB in 10,000 objects", 5, {"items": [{"id": number, "text": "x" * 28} for number in range(10_000)]}),
    ]
    for name, calls, fields in cases:
        async with FakeCluster(app) as cluster:
            await cluster.set_state(Kept, "k", fields)
            for method in "add", "fail":
                rounds = []
                for _ in range(5):
                    began = time.process_time()
                    for _ in range(calls):
                        with contextlib.suppress(limpet.CallError):
                            await getattr(Kept.key("k"), method)()
                    rounds.append((time.process_time() - began) / calls)
                print(f"{name}, {method}: {1000 * min(rounds):.2f} ms")


if __name__ == "__main__":
    asyncio.run(main())
