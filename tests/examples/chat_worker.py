"""Runs examples/chat/chat.py with changes for tests: chat_worker.py NAME [CHANGE ...].

In any case, the worker kills itself between a save and its answer if it can remove the file kill-after-save.

echo          replaces the model by an echo of the message. It stops at the word "wait" until the file go exists.
no-save       is a deliberate bug: the method lacks save=True.
no-last-call  is a deliberate bug: the store forgets last_call.
"""

import asyncio
import contextlib
import os
import runpy
import signal
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import limpet

EXAMPLE = Path(__file__).resolve().parents[2] / "examples/chat"
sys.path.insert(0, str(EXAMPLE))

import model  # noqa: E402
import store  # noqa: E402

name, *changes = sys.argv[1:]
real_save, real_method = store.save, limpet.method


class Echo:
    reused = 0

    async def answer(self, messages: list[dict[str, str]]) -> AsyncIterator[str]:
        yield f"{name}:"
        for word in messages[-1]["content"].split(" "):
            await asyncio.sleep(0.1)
            while word == "wait" and not Path("go").exists():
                await asyncio.sleep(0.05)
            yield f" {word}"


def save(key: str, fence: int, messages: list[dict[str, str]], last_call: str | None) -> None:
    real_save(key, fence, messages, None if "no-last-call" in changes else last_call)
    with contextlib.suppress(FileNotFoundError):
        Path("kill-after-save").unlink()
        os.killpg(0, signal.SIGKILL)


def method_without_save(**options: Any) -> Any:
    return real_method(**{**options, "save": False})


store.save = save
if "echo" in changes:
    model.Session, model.load = Echo, lambda: None
if "no-save" in changes:
    limpet.method = method_without_save
runpy.run_path(str(EXAMPLE / "chat.py"), run_name="__main__")
