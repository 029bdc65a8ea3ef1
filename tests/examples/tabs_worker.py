"""The worker of test_tabs.py: tabs_worker.py NAME. Its class stores each event that it publishes."""

import asyncio
import itertools
import sys
from pathlib import Path

import limpet
from pydantic import BaseModel

app = limpet.App()
name = sys.argv[1]


class Log(BaseModel):
    events: list[str] = []


@app.stateful()
class Room(limpet.Stored[Log]):
    async def add(self, text: str) -> None:
        self._publish(f"{limpet.current_user()} {text} first")
        self._publish(f"{limpet.current_user()} {text} second")

    async def fail(self, text: str) -> None:
        self._publish(f"failed {text}")
        raise limpet.AppError("refused", "on purpose")

    async def hang(self) -> None:
        """Publishes an event. The first attempt then writes its worker's name to the file hanging, and never ends."""
        self._publish(f"hang on {name}")
        if not Path("hanging").exists():
            Path("hanging").write_text(name)
            await asyncio.Event().wait()

    async def count(self) -> None:
        for number in itertools.count():
            await self.stream(f"{number} ")
            await asyncio.sleep(0.1)

    @limpet.method(shared=True)
    async def snapshot(self) -> tuple[list[str], str]:
        return self.state.events, self.cursor

    def _publish(self, event: str) -> None:
        self.state.events.append(event)
        self.publish(event)


app.worker(name).start()
