"""Sends bulk data and many WebSockets through a node that must relay: `make trial NAME=ports-load`.

pytest collects this file only by its name. It needs Linux, because it reads the memory of processes from /proc.
"""

import asyncio
import contextlib
import hashlib
import json
import re
import statistics
import threading
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import aiohttp
from conftest import NODES, Report, Trial
from limpet import blocking
from server import MIB, generate
from worker import Service

BULK_MIB = 2048
MAX_GROWTH_MIB = 100
STALL_SECONDS = 40  # longer than the timeouts of the HTTP port and of a tunnel
WEBSOCKETS = 5000
IDLE_SECONDS = 40


class Memory:
    """Measures by how much the resident memory of each process on the route has grown, from now on."""

    def __init__(self, trial: Trial) -> None:
        roles = {trial.entry_node: "entry node", trial.tunnel_node: "node with the tunnel"}
        pids = {roles.get(n, "third node"): (trial.cluster.data_dir / f"node-{n}.pid").read_text() for n in NODES}
        self._processes = {name: Path("/proc", pid.strip()) for name, pid in sorted(pids.items())}
        self._processes |= {"agent": Path("/proc", str(trial.agent_pid)), "companion": find_companion(trial)}
        for process in self._processes.values():
            (process / "clear_refs").write_text("5")  # resets the peak
        self._start = self._read_mib("VmRSS")

    def peak_growth_mib(self) -> dict[str, float]:
        return {name: peak - self._start[name] for name, peak in self._read_mib("VmHWM").items()}

    def _read_mib(self, field: str) -> dict[str, float]:
        texts = {name: (process / "status").read_text() for name, process in self._processes.items()}
        return {name: int(re.search(rf"{field}:\s+(\d+)", text)[1]) / 1024 for name, text in texts.items()}


def find_companion(trial: Trial) -> Path:
    home = f"HOME={trial.home}".encode()
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            is_companion = (process / "cmdline").read_bytes().endswith(b"\0companion\0")
            if is_companion and home in (process / "environ").read_bytes().split(b"\0"):
                return process
    raise AssertionError("the worker has no companion")


@contextlib.contextmanager
def beside_calls(trial: Trial, report: Report) -> Iterator[None]:
    """Calls the key up to 20 times a second during the block. No call may fail, and no election may begin."""
    must_stop, milliseconds = threading.Event(), []

    def repeat() -> None:
        while not must_stop.wait(0.05):
            start, number = time.monotonic(), len(milliseconds)
            assert blocking.call(Service.key("ada").echo, number) == number
            milliseconds.append((time.monotonic() - start) * 1000)

    term = max(trial.read_metric("limpet_elections_total").values())
    with ThreadPoolExecutor(1) as thread:
        calls = thread.submit(repeat)
        try:
            yield
        finally:
            must_stop.set()
        calls.result()
    median, longest = statistics.median(milliseconds), max(milliseconds)
    report(f"  beside {len(milliseconds)} calls, with a median of {median:.0f} ms and at most {longest:.0f} ms")
    assert max(trial.read_metric("limpet_elections_total").values()) == term


def hash_of(blocks: Iterable[bytes]) -> str:
    digest = hashlib.sha256()
    for block in blocks:
        digest.update(block)
    return digest.hexdigest()


def read_sent_mib(trial: Trial) -> dict[str, int]:
    with trial.open("service/ada/web/sent") as answer:
        return json.load(answer)


def test_bulk_data_and_a_stalled_reader_need_little_memory(trial: Trial, report: Report) -> None:
    def download(name: str):
        return trial.open(f"service/ada/web/download/{name}/{BULK_MIB}")

    def report_rate(name: str, start: float) -> None:
        report(f"{name} of {BULK_MIB} MiB: {BULK_MIB / (time.monotonic() - start):.0f} MiB/s")

    expected = hash_of(generate(BULK_MIB))
    read_sent_mib(trial)  # loads the key
    memory = Memory(trial)
    with beside_calls(trial, report):
        report("no traffic")
        time.sleep(3)

    with download("stalled") as stalled:
        stall_end = time.monotonic() + STALL_SECONDS
        with beside_calls(trial, report):
            start = time.monotonic()
            with trial.open("service/ada/web/upload", generate(BULK_MIB), "PUT") as answer:
                assert answer.read().decode() == expected
            report_rate("upload", start)
        with beside_calls(trial, report):
            start = time.monotonic()
            with download("fast") as answer:
                assert hash_of(iter(lambda: answer.read(MIB), b"")) == expected
            report_rate("download", start)
        with beside_calls(trial, report):
            time.sleep(max(0, stall_end - time.monotonic()))
            report(f"stalled reader: the server could send {read_sent_mib(trial)['stalled']} MiB, and then the rest")
            assert hash_of(iter(lambda: stalled.read(MIB), b"")) == expected

    growth = memory.peak_growth_mib()
    report("peak growth of memory: " + ", ".join(f"{name} {mib:.0f} MiB" for name, mib in growth.items()))
    assert max(growth.values()) < MAX_GROWTH_MIB


def test_idle_websockets_stay_open(trial: Trial, report: Report) -> None:
    async def echo(socket: aiohttp.ClientWebSocketResponse, text: str) -> None:
        await socket.send_str(text)
        assert await socket.receive_str() == text

    async def use_websockets() -> None:
        async with aiohttp.ClientSession(headers=trial.headers, connector=aiohttp.TCPConnector(limit=0)) as session:
            start, url, sockets = time.monotonic(), trial.url("service/ada/web/echo"), []
            while len(sockets) < WEBSOCKETS:
                sockets += await asyncio.gather(*(session.ws_connect(url) for _ in range(50)))
            report(f"opened {WEBSOCKETS} WebSockets in {time.monotonic() - start:.1f} s")
            for number, socket in enumerate(sockets):
                await echo(socket, f"before {number}")
            await asyncio.sleep(IDLE_SECONDS)
            for name, mib in memory.peak_growth_mib().items():
                report(f"{name}: {mib:.0f} MiB more memory, or {mib * 1024 / WEBSOCKETS:.1f} KiB for each WebSocket")
            await asyncio.gather(*(echo(socket, f"after {number}") for number, socket in enumerate(sockets)))
            report(f"each WebSocket answered after {IDLE_SECONDS} s without a message")

    read_sent_mib(trial)  # loads the key
    memory = Memory(trial)
    with beside_calls(trial, report):
        asyncio.run(use_websockets())
