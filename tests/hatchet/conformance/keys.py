"""Tests sticky keys with chats whose messages are counted in the memory of workers.

The key worker of an SDK gets its name and the directory for saved chats as arguments.
"""

import itertools
import json
from collections import Counter
from functools import partial
from pathlib import Path
from typing import Any

from judge import Judge
from killer import NodeKiller
from processes import at_once, each, until
from results import Results
from sdks import Sdk
from testbed import PATIENCE, Testbed

MEMORY = "key-keeps-state-in-memory"
WARM = "key-is-cold-then-warm"
DRAIN = "key-is-handed-over-by-drain"
RELEASE = "key-is-released-by-metadata"
CHILDREN = "key-is-not-inherited"
PROMISES = (MEMORY, WARM, DRAIN, RELEASE, CHILDREN)

CHATS = 6
BURST = 5
KILLS = 3

Answer = dict[str, Any]


class Chats(Judge):
    def __init__(self, sdk: Sdk, bed: Testbed, results: Results) -> None:
        super().__init__(sdk, bed, results)
        self._store = bed.directory / "store"
        self._store.mkdir()
        self._numbers = itertools.count(1)
        self._sent: Counter[int] = Counter()

    def _check(self, promise: str, ok: bool, *seen: object) -> None:
        self.results.check(promise, ok, str(seen))

    def _say(self, chat: int, metadata: dict[str, str] | None = None, children: bool = False) -> Answer:
        self._sent[chat] += 1
        return self._send(chat, self._sent[chat], metadata, children)

    def _send(self, chat: int, number: int, metadata: dict[str, str] | None = None, children: bool = False) -> Answer:
        ended = self.execute(
            "say", {"chat": chat, "text": f"message {number}", "children": children}, metadata=metadata
        )
        if ended.answer is None:
            raise RuntimeError(f"run {ended.run} of chat {chat}: {ended.error}")
        return ended.answer["say"]

    def _saved(self, chat: int, fence: str) -> str:
        """Waits for the free run of a chat, and returns its reason."""

        def read() -> str | None:
            saved = json.loads((self._store / str(chat)).read_text())
            return saved["reason"] if int(saved["fence"]) >= int(fence) else None

        return until(f"the free run of chat {chat}", 60, read)

    def _open(self, chat: int) -> Answer:
        """Sends the first messages of a chat at the same time, and then one more."""
        self._sent[chat] = BURST
        first = each(partial(self._send, chat), range(1, BURST + 1))
        last = self._say(chat, children=True)
        places = {(answer["worker"], answer["fence"]) for answer in (*first, last)}
        self._check(MEMORY, len(places) == 1 and last["count"] == self._sent[chat], first, last)
        self._check(WARM, (last["loaded"], last["state"]) == ("cold", "warm"), last)
        pin = {"limpet.pin.key": str(chat), "limpet.pin.state": "warm", "limpet.pin.fence": last["fence"]}
        self._check(CHILDREN, [child["entries"] for child in last["children"]] == [{}, pin], last)
        return last

    def _continue(self, chat: int, before: Answer, drained: str) -> None:
        """Continues a chat during a drain, and then releases its key."""

        def is_reloaded(old: Answer, new: Answer) -> bool:
            return int(new["fence"]) > int(old["fence"]) and (new["loaded"], new["count"]) == ("cold", self._sent[chat])

        for _ in range(BURST):
            self._say(chat)
        reason = self._saved(chat, before["fence"]) if before["worker"] == drained else ""
        after = self._say(chat)
        if reason:
            has_moved = after["worker"] != drained and is_reloaded(before, after)
            self._check(DRAIN, reason == "drained" and has_moved, reason, before, after)
        else:
            self._check(MEMORY, after["fence"] == before["fence"] and after["count"] == self._sent[chat], before, after)

        last = self._say(chat, {"limpet.release": "true"})
        reason = self._saved(chat, last["fence"])
        again = self._say(chat)
        self._check(RELEASE, reason == "released" and is_reloaded(last, again), reason, last, again)

    def start_workers(self) -> None:
        """Starts workers until there are two."""
        while len(self.bed.workers) < 2:
            number = next(self._numbers)
            name = f"chat-{number}"
            self.bed.start_program(name, 1 + number % 3, [*self.sdk.command("key_worker"), name, str(self._store)])
        self.bed.wait_until_ready()

    def round(self) -> None:
        """Tests each promise with new chats, and removes one worker."""
        chats = range(len(self._sent), len(self._sent) + CHATS)
        opened = each(self._open, chats)
        drained = opened[0]["worker"]
        drain = partial(self.bed.cluster.ask_text, "worker", "drain", drained, "--wait")
        at_once(
            partial(until, f"the drain of {drained}", PATIENCE, drain),
            *(partial(self._continue, chat, before, drained) for chat, before in zip(chats, opened, strict=True)),
        )
        self.bed.kill_worker(drained)


def play(sdk: Sdk, directory: Path, results: Results) -> None:
    with Testbed(directory) as bed:
        chats = Chats(sdk, bed, results)
        bed.start_caller(sdk, 3)
        chats.start_workers()
        if not results.has_kills:
            chats.round()
            return
        with NodeKiller(bed.cluster) as killer:
            while killer.kills < KILLS and not killer.fault:
                chats.start_workers()
                chats.round()
        results.remarks.append(killer.note())
