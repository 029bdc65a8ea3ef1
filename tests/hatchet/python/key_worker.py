"""Usage: key_worker.py NAME STORE. A chat worker for tests/hatchet/conformance/keys.py.

It keeps the messages of each chat in its memory, and saves them in the directory STORE only when the key is freed.
"""

import json
import sys
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any

from hatchet_sdk import Context, Hatchet
from pydantic import BaseModel
from versions import concurrency, worker_labels


class Say(BaseModel):
    chat: int
    text: str
    children: bool = False


class Freed(BaseModel):
    key: str
    fence: str
    reason: str


@dataclass
class Chat:
    fence: str
    loaded: str  # limpet.pin.state of the task that has loaded the chat
    texts: set[str]  # a set, because the SDK repeats a trigger whose answer was lost


hatchet = Hatchet()
chats: dict[str, Chat] = {}

CHAT = concurrency(
    "GROUP_ROUND_ROBIN",
    name="limpet.key.chat",
    is_tenant_scoped=True,
    expression="input.chat",
    max_runs=1,
)

# The SDK can lose a completion while a node dies. The task then ends by its timeout.
TIMEOUT = timedelta(seconds=10)


@hatchet.task(name="peek", retries=5, execution_timeout=TIMEOUT)
async def peek(input: None, ctx: Context) -> dict[str, Any]:
    metadata = ctx.additional_metadata or {}
    return {"entries": {name: value for name, value in metadata.items() if name.startswith("limpet.")}}


@hatchet.task(name="say", concurrency=CHAT, input_validator=Say, retries=5, execution_timeout=TIMEOUT)
async def say(input: Say, ctx: Context) -> dict[str, Any]:
    pin = ctx.additional_metadata or {}
    key, state, fence = pin["limpet.pin.key"], pin["limpet.pin.state"], pin["limpet.pin.fence"]
    if key not in chats or chats[key].fence != fence:
        saved = Path(sys.argv[2], key)
        chats[key] = Chat(fence, state, set(json.loads(saved.read_text())["texts"] if saved.exists() else []))
    chat = chats[key]
    chat.texts.add(input.text)
    children = []
    if input.children:
        children = [await peek.aio_run(), await peek.aio_run(additional_metadata={"limpet.key": f"chat/{key}"})]
    return {
        "worker": sys.argv[1],
        "state": state,
        "fence": fence,
        "loaded": chat.loaded,
        "count": len(chat.texts),
        "children": children,
    }


@hatchet.task(name="forget", input_validator=Freed, retries=5, execution_timeout=TIMEOUT)
async def forget(input: Freed, ctx: Context) -> None:
    if chat := chats.pop(input.key, None):
        new = Path(sys.argv[2], input.key + ".new")
        new.write_text(json.dumps({"texts": sorted(chat.texts), "fence": input.fence, "reason": input.reason}))
        new.replace(new.with_suffix(""))


if __name__ == "__main__":
    labels = worker_labels({"limpet.key.chat": "max=100 idle=30m free=forget"})
    hatchet.worker(sys.argv[1], workflows=[say, peek, forget], labels=labels).start()
