"""The Python worker of the lab's scenario "classes": list_worker.py NAME KIND STORE_URL

faults/lab/classes_worker.go and classes_stored_worker.go describe the methods, and classes_store.go the store.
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


class StoredList(limpet.Stored[dict[str, list[int]]]):
    def _add(self, argument: Fields) -> Fields:
        self.state.setdefault("list", []).append(argument["value"])
        return {"list": self.state["list"]}

    @limpet.method(timeout="3s", retries=2)
    async def read(self, _: Fields) -> Fields:
        return {"list": self.state.get("list", [])}

    @limpet.method(timeout="3s", retries=2)
    async def append(self, argument: Fields) -> Fields:
        return self._add(argument)

    @limpet.method(timeout="3s", retries=2)
    async def relay(self, argument: Fields) -> Fields:
        result = self._add(argument)
        other = await StoredList.key(argument["to"]).append({"value": argument["value"]})
        return result | {"other": other["list"]}

    @limpet.method(timeout="3s", retries=2)
    async def follow(self, argument: Fields) -> Fields:
        result = self._add(argument)
        await asyncio.sleep(argument["pause_ms"] / 1000)
        call = await limpet.start(StoredList.key(self.key).append, {"value": argument["next"]})
        return result | {"run": call.run_id}

    @limpet.method(timeout="1s", retries=1)
    async def remind(self, argument: Fields) -> Fields:
        result = self._add(argument)
        self.timer(str(argument["next"]), after=f"{argument.get('pause_ms', 0)}ms").append({"value": argument["next"]})
        if "child" in argument:
            await limpet.start(StoredList.key(self.key).append, {"value": argument["child"]})
        await asyncio.sleep(argument.get("sleep_ms", 0) / 1000)
        if argument.get("fails"):
            raise RuntimeError("the client has asked for this failure")
        return result


app.stateful(name="python", idle="10s", fenced=KIND != "stored")(StoredList if KIND == "stored" else List)

if __name__ == "__main__":
    app.worker(NAME, drain_timeout="10s").start()
