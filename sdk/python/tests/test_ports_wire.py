"""The lines about ports, with a companion that the test plays."""

import asyncio
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from limpet._declare import PortOptions
from limpet._task import Command
from limpet._wire.companion import Duties
from limpet._wire.ports import CompanionPorts, Ports
from limpet._wire.requests import Line, Requests
from limpet._wire.thread import on_wire
from tests.test_folders_wire import PROGRAM, install, next_process, start
from tests.virtual_time import in_virtual_time, now

DUTIES = Duties("w", None, has_ports=True, is_only_job=True)
DECLARED = {"web": PortOptions(timedelta(seconds=30), "public")}
COMMAND = Command(["serve"], "/", {"A": "1"})


@pytest.mark.parametrize(
    ("script", "problem"),
    [
        (None, "the worker w can't serve its ports: ports need `limpet companion`, but LIMPET_BIN is"),
        ("exit 3", "has ended with status 3"),
    ],
)
async def test_worker_without_a_companion_says_why(script: Any, problem: str, monkeypatch: Any, tmp_path: Path) -> None:
    monkeypatch.setenv("LIMPET_BIN", str(tmp_path / "missing"))
    if script:
        install(monkeypatch, tmp_path, f"#!/bin/sh\n{script}\n")
    companion = start(DUTIES)
    with pytest.raises(RuntimeError, match=problem):
        await on_wire(companion.wait_for_duties())
    await on_wire(companion.stop())


async def test_next_companion_gets_the_instances_and_a_stop_closes_them(monkeypatch: Any, tmp_path: Path) -> None:
    install(monkeypatch, tmp_path, PROGRAM)
    companion = start(DUTIES)
    async with next_process(tmp_path) as process:
        first = await process.read()
        assert first["has_ports"] and first["disk_only"] and "disk" not in first
        process.write(name="n", resume="r", ports=True)
        assert await on_wire(companion.wait_for_duties()) == await on_wire(companion.name()) == ""
        opening = asyncio.create_task(companion.ports.open("thing", "k", 7, DECLARED, 3))
        opened = (await process.read())["open_ports"]
        port = {"name": "web", "grace_ms": 30_000, "address": "public"}
        assert opened == {"id": opened["id"], "space": "thing", "key": "k", "fence": 7, "folder": 3, "ports": [port]}
        process.write(answer={"id": opened["id"], "numbers": {"web": 20_417}})
        ports = await opening
        await ports.mark_ready()
        assert await process.read() == {"ports_ready": opened["id"]}
        starting = asyncio.create_task(ports.start("web", COMMAND, wait=True))
        line = await process.read()

    async with next_process(tmp_path) as process:
        port["number"] = 20_417
        assert (await process.read())["instances"] == [{**opened, "ports": [port], "is_ready": True}]
        assert await process.read() == line
        process.write(answer={"id": line["start"]["id"]})
        await starting

    async with next_process(tmp_path) as process:
        [restored] = (await process.read())["instances"]
        assert restored["ports"] == [{**port, "start": {**COMMAND._asdict(), "in_load": False}}]
        process.write(ended=opened["id"])
        reading = asyncio.create_task(ports.read_output("web"))
        asked = (await process.read())["port_output"]
        assert asked == {"id": asked["id"], "instance": opened["id"], "port": "web"}
        process.write(answer={"id": asked["id"], "output": "crashed\n"})
        assert await reading == "crashed\n" and ports.needs_reload

    async with next_process(tmp_path) as process:
        assert (await process.read())["instances"][0]["is_ready"] is False
        starting = asyncio.create_task(ports.start("web", COMMAND, wait=True))
        await process.read()
        process.write(lost=opened["id"])
        with pytest.raises(OSError, match="has lost its ports"):
            await starting
        assert ports.is_lost

    async with next_process(tmp_path) as process:
        assert (await process.read())["instances"] == []
        stopping = asyncio.create_task(on_wire(companion.stop()))
        assert (await process.read())["close_ports"]["instance"] == opened["id"]
        assert await process.read() == {"stop": True}
    await stopping
    await ports.close()  # although no companion has answered


class Pipe:
    """Records the lines to each companion."""

    def __init__(self) -> None:
        self.requests = Requests()
        self.ports = Ports(self.requests)
        self.restart()

    def restart(self) -> list[Any]:
        """Returns the lines that the next companion gets."""
        self.lines: list[Any] = []
        self.requests.connect({"instances": self.ports.describe()}, self._write)
        return self.lines

    def _write(self, line: Line | Callable[[], object]) -> None:
        asyncio.get_running_loop().call_soon(line) if callable(line) else self.lines.append(line)

    async def begin(self, work: Any) -> tuple[asyncio.Task[Any], int]:
        """Starts a request, and returns its task and its ID."""
        task = asyncio.create_task(work)
        await asyncio.sleep(0)
        [fields] = self.lines[-1].values()
        return task, fields["id"]

    async def open(self) -> CompanionPorts:
        opening, id = await self.begin(self.ports.open("thing", "k", 7, DECLARED, 0))
        self.requests.finish(id, {"numbers": {"web": 20_417}})
        return await opening


@pytest.mark.parametrize("answer", [None, {"error": "none is free"}])
@in_virtual_time
async def test_unfinished_open_waits_for_its_close(answer: Line | None) -> None:
    pipe = Pipe()
    opening, id = await pipe.begin(pipe.ports.open("thing", "k", 7, DECLARED, 0))
    pipe.requests.finish(id, answer) if answer else opening.cancel()
    await asyncio.sleep(100)
    first, closing = pipe.restart()
    assert first == {"instances": []} and closing["close_ports"]["instance"] == id and not opening.done()
    pipe.requests.finish(closing["close_ports"]["id"], {})
    with pytest.raises(OSError if answer else asyncio.CancelledError):
        await opening


@in_virtual_time
async def test_frozen_companion_delays_a_close_by_15_seconds() -> None:
    closing = asyncio.create_task((await Pipe().open()).close())
    await asyncio.sleep(14.9)
    assert not closing.done()
    await asyncio.sleep(0.2)
    assert closing.done()


@pytest.mark.parametrize(("answer", "is_in_load"), [(None, False), ({"error": "cancelled"}, False), ({}, True)])
@in_virtual_time
async def test_cancelled_start_is_remembered(answer: Line | None, is_in_load: bool) -> None:
    pipe = Pipe()
    ports = await pipe.open()
    earlier, earlier_id = await pipe.begin(ports.start("web", Command(["earlier"], "/", {}), wait=True))
    starting, id = await pipe.begin(ports.start("web", COMMAND, wait=True))
    starting.cancel()
    await asyncio.sleep(1)
    assert pipe.lines[-1] == {"cancel_start": id} and starting.cancelled()
    if answer is not None:
        pipe.requests.finish(id, answer)
    pipe.requests.finish(earlier_id, {})
    await earlier
    [first] = pipe.restart()
    assert first["instances"][0]["ports"][0]["start"] == {**COMMAND._asdict(), "in_load": is_in_load}


@pytest.mark.parametrize("answer", [{}, {"error": "it has ended"}])
@pytest.mark.parametrize("wait", [True, False])
@pytest.mark.parametrize("is_loading", [True, False])
@in_virtual_time
async def test_only_an_awaited_start_belongs_to_load(is_loading: bool, wait: bool, answer: Line) -> None:
    pipe = Pipe()
    ports = await pipe.open()
    if not is_loading:
        await ports.mark_ready()
        await ports.drain(0)
    starting, id = await pipe.begin(ports.start("web", COMMAND, wait))
    line = pipe.lines[-1]["start"]
    assert (line["no_wait"], line["in_load"]) == (not wait, wait and is_loading)
    pipe.requests.finish(id, answer)
    await asyncio.gather(starting, return_exceptions=True)
    [first] = pipe.restart()
    assert first["instances"][0]["ports"][0]["start"] == {
        **COMMAND._asdict(),
        "in_load": line["in_load"] and not answer,
    }


@in_virtual_time
async def test_cancellation_does_not_end_a_process_without_wait() -> None:
    pipe = Pipe()
    starting, _ = await pipe.begin((await pipe.open()).start("web", COMMAND, wait=False))
    starting.cancel()
    await asyncio.sleep(1)
    assert "start" in pipe.lines[-1] and "start" in pipe.restart()[-1]


@in_virtual_time
async def test_close_fails_a_waiting_start_and_all_later_ones() -> None:
    pipe = Pipe()
    ports = await pipe.open()
    starting, _ = await pipe.begin(ports.start("web", COMMAND, wait=True))
    closing, id = await pipe.begin(ports.close())
    for work in starting, ports.start("web", COMMAND, wait=True), ports.mark_ready():
        with pytest.raises(OSError, match="its instance is closed"):
            await work
    closing.cancel()
    again = asyncio.create_task(ports.close())
    await asyncio.sleep(14)  # a close gives up after 15 s
    assert not again.done() and len(pipe.restart()) == 2
    pipe.requests.finish(id, {})
    await again
    assert not pipe.requests._unanswered and not pipe.ports.opened


@pytest.mark.parametrize(("seconds", "waited"), [(300, 31), (10, 11)])
@in_virtual_time
async def test_silent_companion_delays_save_only_briefly(seconds: int, waited: int) -> None:
    pipe = Pipe()
    ports = await pipe.open()
    await ports.mark_ready()
    await ports.drain(seconds)
    assert now() == waited and pipe.lines[-1]["drain_ports"]["timeout_ms"] == seconds * 1000
    [first] = pipe.restart()
    assert first["instances"][0]["is_ready"] is False
