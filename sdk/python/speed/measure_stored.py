"""Measures stored classes on three nodes, on Linux: `make stored-speed`. Each part has a cluster of its own."""

import argparse
import asyncio
import base64
import contextlib
import json
import os
import random
import re
import shlex
import signal
import statistics
import sys
import time
import urllib.request
from collections.abc import Awaitable, Callable, Iterable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import limpet
from limpet.testing import DevCluster
from stored_cases import Kept, Plain, app

NODES = (1, 2, 3)
IN_FLIGHT = 64


class Cluster(DevCluster):
    def pid(self, node: int) -> int:
        return int((self.data_dir / f"node-{node}.pid").read_text())

    def http(self, node: int, path: str) -> str:
        port = int(self.url.rpartition(":")[2]) - 1 + 10 * (node - 1)  # the URL is the shared one of all nodes
        with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=30) as answer:
            return str(answer.read().decode())

    def metric(self, node: int, name: str) -> float:
        found = re.search(rf"^{name} (\S+)$", self.http(node, "/metrics"), re.MULTILINE)
        if found is None:
            raise LookupError(f"node-{node} has no metric {name}")
        return float(found[1])

    def leader(self) -> int:
        return next(node for node in NODES if self.metric(node, "limpet_leader"))

    def term(self) -> float:
        return max(self.metric(node, "limpet_elections_total") for node in NODES)

    def import_keys(self, keys: Iterable[dict[str, Any]]) -> None:
        with (file := self.data_dir.parent / "keys.jsonl").open("w") as out:
            out.writelines(json.dumps({"class": "kept", **key}) + "\n" for key in keys)
        with timed("import"):
            self.run("key", "import", str(file))

    def restart(self, node: int) -> None:
        """Starts a killed node, and waits until it serves calls."""
        self.run("dev", "start-node", str(node), "--data-dir", str(self.data_dir))
        while True:
            with contextlib.suppress(OSError):
                self.http(node, "/readyz")
                return
            time.sleep(0.05)


def report(name: str, value: str) -> None:
    print(f"{name:48}{value}", file=sys.__stdout__, flush=True)


@contextlib.contextmanager
def timed(name: str) -> Iterator[None]:
    began = time.perf_counter()
    yield
    report(name, f"{time.perf_counter() - began:.1f} s")


def random_text(size: int) -> str:
    """Returns a text that compression can hardly shorten."""
    return base64.b64encode(random.randbytes(size * 3 // 4)).decode()


def timer_at(due: float) -> list[dict[str, Any]]:
    return [{"name": "wake", "method": "wake", "argument": due, "due": datetime.fromtimestamp(due, UTC).isoformat()}]


def percentiles(seconds: list[float]) -> str:
    cuts = statistics.quantiles(seconds, n=100, method="inclusive")
    return f"least {min(seconds):.3f}, median {cuts[49]:.3f}, p99 {cuts[98]:.3f}, most {max(seconds):.3f} s"


def process_figure(pid: int, file: str, name: str) -> int:
    return int(Path(f"/proc/{pid}/{file}").read_text().partition(f"{name}:")[2].split()[0])


def processor_seconds(pid: int) -> float:
    return sum(int((task / "schedstat").read_text().split()[0]) for task in Path(f"/proc/{pid}/task").iterdir()) / 1e9


async def calls_per_second(call: Callable[[int], Awaitable[object]], seconds: float) -> float:
    began, count = time.perf_counter(), 0

    async def repeat(first: int) -> None:
        nonlocal count
        while time.perf_counter() - began < seconds:
            await call(first + IN_FLIGHT * random.randrange(16))
            count += 1

    await asyncio.gather(*map(repeat, range(IN_FLIGHT)))
    return count / (time.perf_counter() - began)


async def measure_calls(cluster: Cluster, worker: int) -> None:
    """Compares a stored counter with one in memory, in turns. Then it appends to a large state."""
    cases: list[Callable[[int], Awaitable[object]]] = [lambda n: Plain.key(n).add(), lambda n: Kept.key(n).add()]
    turns: list[list[float]] = []
    for number in range(35):
        order = [1, 0] if number % 2 else [0, 1]
        rates = {case: await calls_per_second(cases[case], 1) for case in order}
        turns += [[rates[0], rates[1]]] if number > 4 else []  # the first rounds warm up
    low, median, high = statistics.quantiles(stored / plain for plain, stored in turns)
    report("calls/s in memory, and stored", ", ".join(f"{statistics.median(x):.0f}" for x in zip(*turns, strict=True)))
    report("stored by in memory, with quartiles", f"{median:.2f} [{low:.2f}, {high:.2f}]")

    def read_bytes() -> list[int]:
        return [process_figure(cluster.pid(node), "io", "rchar") for node in NODES]

    count = 100
    for key, lines in [("empty", 0), ("500 kB", 500)]:
        await Kept.key(key).append([random_text(1000) for _ in range(lines)])
        received, used, began = read_bytes(), processor_seconds(worker), time.perf_counter()
        for _ in range(count):
            await Kept.key(key).append([random_text(1000)])
        # The follower without clients receives only the log, in Raft's messages.
        least = min(after - before for before, after in zip(received, read_bytes(), strict=True))
        times = [1000 * (time.perf_counter() - began) / count, 1000 * (processor_seconds(worker) - used) / count]
        report(
            f"append 1 kB to {key}",
            f"{least // count} bytes to a follower, {times[0]:.1f} ms, {times[1]:.2f} in the worker",
        )


async def measure_timers(cluster: Cluster, worker: int) -> None:
    """Measures single timers, and then 100,000 that are due at once while the leader is killed."""
    first = time.time() + 3
    for number in range(200):
        await Kept.key(f"calm-{number}").wake_at(first + number * 0.05)
    await asyncio.sleep(first + 11 - time.time())
    states = [await limpet.read_state(Kept, f"calm-{number}") for number in range(200)]
    report("lateness on a calm cluster", percentiles([state.late[0] for state in states if state]))

    due, count = time.time() + 25, 100_000
    cluster.import_keys({"key": f"many-{n}", "state": {}, "timers": timer_at(due)} for n in range(count))
    await asyncio.sleep(due - time.time())
    for pause in (0.5, 20):  # while their runs are started, and while they are executed
        await asyncio.sleep(pause)
        os.kill(cluster.pid(leader := cluster.leader()), signal.SIGKILL)
        await asyncio.sleep(3)
        cluster.restart(leader)
    while cluster.metric(1, "limpet_stored_timers"):
        await asyncio.sleep(1)
    calls = [
        json.loads(line)["state"].get("late", []) for line in cluster.run("key", "export", "kept/many-").splitlines()
    ]
    lost, repeated = count - sum(map(bool, calls)), sum(len(late) > 1 for late in calls)
    report(f"{count} timers, two leaders killed", f"{lost} lost, {repeated} repeated")
    report("their lateness", percentiles([late[0] for late in calls if late]))


async def measure_size(cluster: Cluster, worker: int) -> None:
    """Operates a cluster with 40,000 keys of 20 kB, each with a timer. Then it fills the quota."""

    def report_memory() -> None:
        for name, title in [("go_memstats_heap_alloc_bytes", "heap"), ("process_resident_memory_bytes", "resident")]:
            report(
                f"memory of the nodes, {title}",
                " ".join(f"{cluster.metric(n, name) / 2**20:.0f}" for n in NODES) + " MiB",
            )

    def written_snapshots() -> set[Path]:
        return set(cluster.data_dir.glob("node-*/**/snapshots/*.tmp"))

    cluster.run("settings", "set", "max-live-bytes=2GiB")
    term, due = cluster.term(), time.time() + 86400
    lines = ([random_text(1000) for _ in range(20)] for _ in range(40_000))
    cluster.import_keys(
        {"key": str(n), "state": {"lines": one}, "timers": timer_at(due)} for n, one in enumerate(lines)
    )
    await asyncio.sleep(10)
    report_memory()

    # Calls that replace their state fill the log, until a node writes a snapshot of the whole state.
    while written_snapshots():
        await asyncio.sleep(0.1)
    while not (writing := written_snapshots()):
        await asyncio.gather(*(Kept.key(f"log-{n}").replace(random_text(200_000)) for n in range(4)))
    longest = 0.0
    with timed("snapshot"):
        while writing & written_snapshots():
            began = time.perf_counter()
            await Kept.key(0).add()
            longest = max(longest, time.perf_counter() - began)
            await asyncio.sleep(0.05)
    report("longest call meanwhile", f"{longest:.2f} s")
    with timed("hash, in limpet cluster status"):
        cluster.run("cluster", "status")
    with timed("backup"):
        cluster.run("snapshot", "save", backup := str(cluster.data_dir.parent / "backup"))
    report("elections until here", f"{cluster.term() - term:.0f}")

    os.kill(cluster.pid(leader := cluster.leader()), signal.SIGKILL)
    with timed("failover, until a call has completed"):
        count = await Kept.key(0).add()
    with timed("restart of that node"):
        cluster.restart(leader)
    with timed("restore, until a call has completed"):
        cluster.run("snapshot", "restore", backup, "--yes")
        if await Kept.key(0).add() != count:
            raise SystemExit("the restore has not returned to the state of the backup")
    report("elections until here, with that failover", f"{cluster.term() - term:.0f}")

    term, number = cluster.term(), 0
    for size in (900_000, 1000):
        with contextlib.suppress(limpet.CallError):
            while number := number + 1:
                await Kept.key(f"full-{number}").replace(random_text(size))
    try:
        await Kept.key(1).append([random_text(5000)])
    except limpet.CallError as error:
        report(
            f"quota full at {cluster.metric(1, 'limpet_stored_bytes') / 2**20:.0f} MiB", f"{error.code}: {error.reason}"
        )
    await Kept.key(2).replace("")
    await Kept.key(1).append([random_text(5000)])
    report("after a call has shrunk another key", f"that call completes; {cluster.term() - term:.0f} elections")
    report_memory()


PARTS = {"calls": measure_calls, "timers": measure_timers, "size": measure_size}


def main() -> None:
    parser = argparse.ArgumentParser(description="Measure stored classes on three nodes of the program in LIMPET_BIN.")
    parser.add_argument("--part", action="append", choices=PARTS, help="measure only this part; can be repeated")
    parser.add_argument(
        "--worker", type=shlex.split, help="command of another worker with the classes of stored_cases.py"
    )
    flags = parser.parse_args()
    for name in flags.part or PARTS:
        # DevCluster prints the log of the worker.
        with (
            contextlib.redirect_stdout(sys.stderr),
            Cluster(nodes=3) as cluster,
            cluster.worker(app, command=flags.worker) as worker,
        ):
            asyncio.run(PARTS[name](cluster, worker.process.pid))
            worker.kill()  # a hand-over of all keys would take long


if __name__ == "__main__":
    main()
