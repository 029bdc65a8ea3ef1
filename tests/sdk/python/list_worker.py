"""The Python worker of the lab's scenario "classes": list_worker.py NAME KIND STORE_URL

faults/lab/classes_worker.go describes the methods, and faults/lab/classes_store.go the store.
"""

import asyncio
import json
import sys
from typing import Any
from urllib.parse import urlsplit

import limpet

NAME, KIND, STORE = sys.argv[1:]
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


@app.stateful(name="python", idle="10s", fenced=True)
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


if __name__ == "__main__":
    app.worker(NAME, drain_timeout="10s").start()
