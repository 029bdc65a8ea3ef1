"""The lines about folders, with a companion that the test plays through two named pipes."""

import asyncio
import contextlib
import json
import os
import signal
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import limpet
import pytest
from limpet._base._settings import Settings
from limpet._wire.companion import Companion, Disk, Duties
from limpet._wire.thread import on_wire, wire_loop

SETTINGS = Settings("token", ("127.0.0.1:1",), "", None)
DISK = Duties("w", Disk("/disk", {"thing": True}), has_ports=False, is_only_job=True)

# Each process has pipes of its own, so that no line of a dead process reaches the next one.
PROGRAM = """#!/bin/sh
mkfifo in-$$ out-$$ && touch started-$$
exec 3<&0
cat <&3 >in-$$ &
exec cat out-$$
"""


def install(monkeypatch: Any, directory: Path, text: str) -> None:
    (program := directory / "limpet").write_text(text)
    program.chmod(0o755)
    monkeypatch.setenv("LIMPET_BIN", str(program))


class Process:
    def __init__(self, directory: Path, pid: str) -> None:
        self.pid = int(pid)
        self.input, self.output = (directory / f"in-{pid}").open(), (directory / f"out-{pid}").open("w")

    async def read(self) -> Any:
        return json.loads(await asyncio.to_thread(self.input.readline))

    def write(self, **line: Any) -> None:
        print(json.dumps(line), file=self.output, flush=True)


@contextlib.asynccontextmanager
async def next_process(directory: Path) -> AsyncIterator[Process]:
    """Kills the process at the end of the block."""
    while not (marks := list(directory.glob("started-*"))):
        await asyncio.sleep(0.005)
    marks[0].unlink()
    process = Process(directory, marks[0].name.removeprefix("started-"))
    with process.input, process.output:
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.kill(process.pid, signal.SIGKILL)


def start(duties: Duties = DISK) -> Companion:
    companion = Companion(SETTINGS, "incarnation", duties)
    wire_loop().call_soon_threadsafe(companion.start)
    return companion


@pytest.mark.parametrize(
    ("script", "problem"),
    [
        (None, "folders need `limpet companion`, but LIMPET_BIN is"),
        ("exit 3", "has ended with status 3"),
        ("""echo '{"name": "n", "disk_error": "permission denied"}'""", "the disk /disk: permission denied"),
    ],
)
async def test_worker_without_a_disk_id_says_why(script: Any, problem: str, monkeypatch: Any, tmp_path: Path) -> None:
    monkeypatch.setenv("LIMPET_BIN", str(tmp_path / "missing"))
    if script:
        install(monkeypatch, tmp_path, f"#!/bin/sh\n{script}\n")
    companion = start()
    with pytest.raises(RuntimeError, match=problem):
        await on_wire(companion.wait_for_duties())
    await on_wire(companion.stop())


async def test_next_companion_gets_the_locks_and_the_unanswered_lines(monkeypatch: Any, tmp_path: Path) -> None:
    install(monkeypatch, tmp_path, PROGRAM)
    companion, lost = start(), asyncio.Event()

    async def begin_open(key: str) -> tuple[asyncio.Task[Any], Any]:
        return asyncio.create_task(companion.folders.open("thing", key, 7, lost.set)), (await process.read())["open"]

    async with next_process(tmp_path) as process:
        first = await process.read()
        assert first["disk"] == {"path": "/disk", "worker_name": "w", "classes": [{"space": "thing", "hard": True}]}
        process.write(name="n", resume="r", disk="d1")
        assert await on_wire(companion.wait_for_duties()) == "d1"
        assert first["disk_only"] and await on_wire(companion.name()) == ""

        for answer in {"is_stale": True}, {"error": "full"}, {"error": "older", "is_final": True}, None:
            opening, line = await begin_open("failing")
            process.write(answer={"id": line["id"], **answer}) if answer else opening.cancel()
            [outcome] = await asyncio.gather(opening, return_exceptions=True)
            kinds = {"full": OSError, "older": limpet.NonRetryableError, None: type(None)}
            assert type(outcome) is (kinds[answer.get("error")] if answer else asyncio.CancelledError)
            assert await process.read() == {"close": line["id"]}

        opening, new = await begin_open("new")
        process.write(answer={"id": new["id"], "path": "/disk/new", "is_new": True})
        folder = await opening
        assert (folder.path, folder.is_new) == (Path("/disk/new"), True)
        marking = asyncio.create_task(folder.mark_loaded())
        assert await process.read() == {"loaded": new["id"]}
        waiting, locked = await begin_open("locked")

    async with next_process(tmp_path) as process:
        assert (await process.read())["folders"] == [{**new, "path": "/disk/new"}]
        assert [await process.read(), await process.read()] == [{"loaded": new["id"]}, {"open": locked}]
        process.write(answer={"id": new["id"]})
        process.write(answer={"id": locked["id"], "path": "/disk/locked"})
        process.write(lost=new["id"])
        await lost.wait()
        assert await marking and folder.is_lost and folder.is_new and not (await waiting).is_new

    async with next_process(tmp_path) as process:
        assert (await process.read())["folders"] == [{**locked, "path": "/disk/locked"}]
        await on_wire(companion.stop())  # takes effect when no folder is open
        folder.close()
        (await waiting).close()
        assert [await process.read() for _ in range(3)] == [
            {"close": new["id"]},
            {"close": locked["id"]},
            {"stop": True},
        ]


async def test_full_pipe_blocks_neither_the_loop_nor_the_answers(monkeypatch: Any, tmp_path: Path) -> None:
    install(monkeypatch, tmp_path, PROGRAM)
    companion = start()
    async with next_process(tmp_path) as process:
        await process.read()
        openings = [asyncio.create_task(companion.folders.open("thing", "k" * 256, 1, object)) for _ in range(2000)]
        first = (await process.read())["open"]["id"]
        process.write(resume="r", answer={"id": first, "is_stale": True})
        assert await openings[0] is None
        for opening in openings:
            opening.cancel()
        await asyncio.wait(openings)
    await on_wire(companion.stop())
