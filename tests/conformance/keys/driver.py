"""Tests sticky keys with chats whose messages are counted in the memory of workers.

Usage: driver.py SDK calm|kills COMMAND..., with the variable LIMPET_BIN. COMMAND starts a worker, and gets its name and
the directory for saved chats. Prints one row for each promise, with the columns ROW, SDK, mode, promise, verdict and note.
"""

import asyncio
import itertools
import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

TOP = Path(__file__).resolve().parents[3]
sys.path[:0] = [str(TOP / "tests/conformance/python"), str(TOP / "tests/sdk/python")]

from killer import NodeKiller
from processes import end, install_exit_handlers, start, until
from results import Results
from testbed import Testbed, one_line

MEMORY = "key-keeps-state-in-memory"
WARM = "key-is-cold-then-warm"
DRAIN = "key-is-handed-over-by-drain"
RELEASE = "key-is-released-by-metadata"
CHILDREN = "key-is-not-inherited"

CHATS = 6
BURST = 5
KILLS = 3


class Trial:
    def __init__(self, testbed: Testbed, directory: Path, command: list[str]) -> None:
        self._testbed, self._dir, self._command = testbed, directory, command
        self._store = directory / "store"
        self._store.mkdir()
        self._numbers = itertools.count(1)
        self._sent: dict[int, int] = {}
        self.workers: dict[str, subprocess.Popen[bytes]] = {}
        self.faults: dict[str, list[str]] = {}

    def _check(self, promise: str, ok: bool, seen: object) -> None:
        self.faults.setdefault(promise, []).extend([] if ok else [str(seen)])

    async def _say(self, chat: int, metadata: dict[str, str] | None = None, children: bool = False) -> dict[str, Any]:
        import key_worker  # it reads the client's settings, which only exist after the cluster has started

        self._sent[chat] = self._sent.get(chat, 0) + 1
        message = key_worker.Say(chat=chat, text=f"message {self._sent[chat]}", children=children)
        ended = await self._testbed.execute(
            lambda: key_worker.say.aio_run(message, wait_for_result=False, additional_metadata=metadata or {})
        )
        if ended.answer is None:
            raise RuntimeError(f"run {ended.run} of chat {chat}: {ended.error}")
        return dict(ended.answer.get("say", ended.answer))

    async def _saved(self, chat: int, fence: str) -> str:
        """Waits for the free run of a chat, and returns its reason."""

        def read() -> str | None:
            saved = json.loads((self._store / str(chat)).read_text())
            return str(saved["reason"]) if int(saved["fence"]) >= int(fence) else None

        return await asyncio.to_thread(until, f"the free run of chat {chat}", 60, read)

    async def _open(self, chat: int) -> dict[str, Any]:
        """Sends the first messages of a chat at the same time, and then one more."""
        first = await asyncio.gather(*(self._say(chat) for _ in range(BURST)))
        last = await self._say(chat, children=True)
        places = {(answer["worker"], answer["fence"]) for answer in (*first, last)}
        self._check(MEMORY, len(places) == 1 and last["count"] == self._sent[chat], (first, last))
        self._check(WARM, (last["loaded"], last["state"]) == ("cold", "warm"), last)
        pin = {"limpet.pin.key": str(chat), "limpet.pin.state": "warm", "limpet.pin.fence": last["fence"]}
        self._check(CHILDREN, [child["entries"] for child in last["children"]] == [{}, pin], last)
        return last

    async def _continue(self, chat: int, before: dict[str, Any], drained: str) -> None:
        """Continues a chat during a drain, and then releases its key."""
        for _ in range(BURST):
            await self._say(chat)
        reason = await self._saved(chat, before["fence"]) if before["worker"] == drained else ""
        after = await self._say(chat)
        if reason:
            moved = after["worker"] != drained and int(after["fence"]) > int(before["fence"]) and after["loaded"] == "cold"
            self._check(DRAIN, reason == "drained" and moved and after["count"] == self._sent[chat], (reason, before, after))
        else:
            self._check(MEMORY, after["fence"] == before["fence"] and after["count"] == self._sent[chat], (before, after))

        last = await self._say(chat, {"limpet.release": "true"})
        reason = await self._saved(chat, last["fence"])
        again = await self._say(chat)
        is_new = int(again["fence"]) > int(last["fence"]) and again["loaded"] == "cold"
        self._check(RELEASE, reason == "released" and is_new and again["count"] == self._sent[chat], (reason, last, again))

    async def start_workers(self) -> None:
        """Starts workers until there are two."""
        cluster = self._testbed.cluster
        while len(self.workers) < 2:
            number = next(self._numbers)
            name, env = f"chat-{number}", cluster.env(1 + number % 3)
            self.workers[name] = start(self._dir / f"{name}.log", env, *self._command, name, str(self._store))
        await asyncio.to_thread(until, "two workers", 90, lambda: self.workers.keys() <= cluster.live_workers())

    async def round(self) -> None:
        """Tests each promise with new chats, and removes one worker."""
        chats = range(len(self._sent), len(self._sent) + CHATS)
        opened = await asyncio.gather(*map(self._open, chats))
        drained = opened[0]["worker"]

        def drain() -> bool:
            self._testbed.cluster.ask("worker", "drain", drained, "--wait")
            return True

        await asyncio.gather(
            asyncio.to_thread(until, f"the drain of {drained}", 90, drain),
            *(self._continue(chat, before, drained) for chat, before in zip(chats, opened)),
        )
        await asyncio.to_thread(end, self.workers.pop(drained), signal.SIGKILL)


async def play(trial: Trial, killer: NodeKiller, calm: bool) -> None:
    await trial.start_workers()
    if not calm:
        killer.begin()
    await trial.round()
    while not calm and killer.kills < KILLS and not killer.fault:
        await trial.start_workers()
        await trial.round()


def main() -> int:
    sdk, mode, *command = sys.argv[1:]
    directory = TOP / ".cache" / "conformance" / f"keys-{sdk}" / mode
    install_exit_handlers()
    testbed = Testbed(Path(os.environ.get("LIMPET_BIN", TOP / "bin" / "limpet")), directory, Results(strict=False), 90)
    trial, killer, trouble = Trial(testbed, directory, command), NodeKiller(testbed.cluster), ""
    try:
        asyncio.run(play(trial, killer, mode == "calm"))
    except Exception as err:
        trouble = one_line(err)
    finally:
        killer.stop()
        for worker in trial.workers.values():
            end(worker, signal.SIGKILL)
        testbed.close()
    faults = {**trial.faults, "driver": [text for text in (trouble, killer.fault) if text]}
    for promise, found in faults.items():
        note = found[0][:600] if found else killer.note()
        print("ROW", f"keys-{sdk}", mode, promise, "broken" if found else "kept", note, sep="\t")
    return 1 if any(faults.values()) else 0


if __name__ == "__main__":
    sys.exit(main())
