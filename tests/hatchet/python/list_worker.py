"""The Python worker of the lab's scenario "classes": list_worker.py NAME KIND STORE_URL

faults/lab/classes_worker.go and classes_stored_worker.go describe the methods, and classes_store.go the store.
"""

import asyncio
import json
import os
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any
from urllib.parse import urlsplit

import limpet

NAME, KIND, STORE = sys.argv[1:]
HOOK_SECONDS = 0.03
RECENT_PERIOD, RECENT_KEPT, LAST_COUNT = 8, 4, 3  # see faults/history/stored_lists.go
Fields = dict[str, Any]

app = limpet.App()


async def post(path: str, request: Fields) -> Fields:
    """Sends a request to the store. It uses no thread, because the key's next call would wait for a late write."""
    store, body = urlsplit(STORE), json.dumps(request).encode()
    async with asyncio.timeout(4):
        reader, writer = await asyncio.open_connection(store.hostname, store.port)
        try:
            writer.write(f"POST {path} HTTP/1.0\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body)
            head, _, answer = (await reader.read()).partition(b"\r\n\r\n")
        finally:
            writer.close()
    if not head.startswith(b"HTTP/1.0 200"):
        raise RuntimeError(f"the store has answered {head[:30]!r}")
    return dict(json.loads(answer))


class List(limpet.Stateful):
    async def load(self) -> None:
        stored = await post("/load", self._row())
        self.values: list[int] = stored["list"]
        if KIND != "no-last-call":
            self.last_call = stored["last_call"] or None

    async def save(self) -> None:
        await post("/save", self._row() | {"list": self.values, "last_call": self.last_call})

    def _row(self) -> Fields:
        return {"worker": NAME, "class": "python", "key": self.key, "fence": self.fence}

    @limpet.method(timeout="3s", retries=2)
    async def read(self, _: Fields) -> Fields:
        return {"list": self.values}

    @limpet.method(timeout="3s", retries=2, save=True)
    async def append(self, argument: Fields) -> Fields:
        self.values.append(argument["value"])
        return {"list": self.values}

    @limpet.method(timeout="3s", retries=2, save=True)
    async def relay(self, argument: Fields) -> Fields:
        self.values.append(argument["value"])
        other = await List.key(argument["to"]).append({"value": argument["value"]})
        return {"list": self.values, "other": other["list"]}

    @limpet.method(timeout="3s", retries=2, save=True)
    async def follow(self, argument: Fields) -> Fields:
        self.values.append(argument["value"])
        await asyncio.sleep(argument["pause_ms"] / 1000)
        call = await limpet.start(List.key(self.key).append, {"value": argument["next"]})
        return {"list": self.values, "run": call.run_id}


class StoredValues(limpet.Stored[dict[str, list[int]]]):
    items = limpet.StoredList(int)
    recent = limpet.StoredList(int)
    phase = "loading"
    running = 0

    async def load(self) -> None:
        await asyncio.sleep(HOOK_SECONDS)
        self.phase = "open"

    async def close(self) -> None:
        self.phase = "closed"
        await asyncio.sleep(HOOK_SECONDS)

    def _result(self) -> Fields:
        return {"list": self.state.get("list", []), "process": f"python/{os.getpid()}", "fence": self.fence}

    def _append_item(self, values: list[int]) -> None:
        """Adds the last of the values to the stored lists."""
        self.items.append(values[-1])
        if len(values) % RECENT_PERIOD == 0:
            self.recent.clear()
            self.recent.extend(values[-RECENT_KEPT:])
        else:
            self.recent.append(values[-1])

    async def _read_items(self) -> Fields:
        stored = {
            "length": len(self.items),
            "last": await self.recent.last(LAST_COUNT),
            "recent": await self.recent.read(0, len(self.items)),
            "items": [item async for item in self.items],
        }
        return {"stored": stored}

    @asynccontextmanager
    async def _adding(self, argument: Fields) -> AsyncIterator[Fields]:
        """Appends the value, and shows it to shared calls until the end of the block."""
        self.state.setdefault("list", []).append(argument["value"])
        self._append_item(self.state["list"])
        self.running = argument["value"]
        try:
            yield self._result() | await self._read_items()
        finally:
            self.running = 0

    @limpet.method(timeout="3s", retries=2)
    async def read(self, _: Fields) -> Fields:
        return self._result() | await self._read_items()

    @limpet.method(timeout="3s", retries=2)
    async def append(self, argument: Fields) -> Fields:
        async with self._adding(argument) as result:
            return result

    @limpet.method(timeout="3s", retries=2)
    async def relay(self, argument: Fields) -> Fields:
        async with self._adding(argument) as result:
            other = await StoredValues.key(argument["to"]).append({"value": argument["value"]})
            return result | {"other": other["list"]}

    @limpet.method(timeout="3s", retries=2)
    async def follow(self, argument: Fields) -> Fields:
        async with self._adding(argument) as result:
            await asyncio.sleep(argument["pause_ms"] / 1000)
            call = await limpet.start(StoredValues.key(self.key).append, {"value": argument["next"]})
            return result | {"run": call.run_id}

    @limpet.method(timeout="1s", retries=1)
    async def remind(self, argument: Fields) -> Fields:
        async with self._adding(argument) as result:
            timer = self.timer(str(argument["next"]), after=f"{argument.get('pause_ms', 0)}ms")
            timer.append({"value": argument["next"]})
            if "child" in argument:
                await limpet.start(StoredValues.key(self.key).append, {"value": argument["child"]})
            await asyncio.sleep(argument.get("sleep_ms", 0) / 1000)
            if argument.get("fails"):
                raise RuntimeError("the client has asked for this failure")
            return result

    @limpet.method(timeout="3s", retries=2, shared=True)
    async def peek(self, argument: Fields) -> Fields:
        first_phase = self.phase
        await asyncio.sleep(argument.get("pause_ms", 0) / 1000)
        result = self._result() | {"running": self.running}
        await asyncio.sleep(argument.get("sleep_ms", 0) / 1000)
        return result | {"phases": [first_phase, self.phase]} | await self._read_items()


if KIND == "stored":
    app.stateful(name="python", idle="10s")(StoredValues)
else:
    app.stateful(name="python", idle="10s", fenced=True, saves="on_leave")(List)

if __name__ == "__main__":
    app.worker(NAME, drain_timeout="10s").start()
