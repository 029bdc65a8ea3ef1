"""Measures the time from a signal to a worker until its stored key answers on another one: `make loss-speed`.

The cluster has three nodes with the default settings, and the workers are the probes of the contract. It needs Linux.
"""

import argparse
import contextlib
import io
import os
import random
import re
import signal
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from driver import LANGUAGES, Bed, probe, step, unique_class, wait_until
from limpet.testing import DevCluster

LEADERSHIP_SECONDS = 6
WITHOUT_COMPANION = {"LIMPET_COMPANION": "false"}


def report(case, values, unit="s"):
    figures = f"median {statistics.median(values):.2f} {unit}, maximum {max(values):.2f} {unit}, of {len(values)}"
    print(f"{case}: {figures}", file=sys.__stdout__, flush=True)


def children_of(pid):
    return [int(child) for task in Path(f"/proc/{pid}/task").glob("*/children") for child in task.read_text().split()]


def kill_with_children(worker):
    """Freezes all processes first, so that none can report the end of another one, or restart it."""
    pids = [worker.process.pid, *children_of(worker.process.pid)]
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)


def call(bed, key):
    bed.caller("go").send("call", key.request("run", step("add", "1"))).result(300)


def time_until_answer(bed, key, hit, worker):
    began = time.monotonic()
    hit(worker)
    call(bed, key)
    return time.monotonic() - began


def leader_of(bed):
    return bed.ask("cluster", "status")["leader"]


def measure_kills(bed, language, times, *, hit, under_agent=False, after_election=False):
    key, delays = bed.key_of(unique_class("stored")), []
    with contextlib.ExitStack() as workers:

        def start():
            directory = tempfile.mkdtemp(dir=bed.store)
            agent = [bed.cluster.program, "agent", "--state=memory", f"--data-dir={directory}", "--"]
            command = [*agent, *probe(language)] if under_agent else None
            return workers.enter_context(bed.worker(language, key.cls, command=command))

        holder = start()
        call(bed, key)
        for _ in range(times):
            spare = start()
            if after_election:
                bed.cluster.run("lab", "kill", old_leader := leader_of(bed))
                call(bed, key)  # it ends when there is a new leader
            delays.append(time_until_answer(bed, key, hit, holder))
            if after_election:
                bed.cluster.run("lab", "restart", old_leader)
                time.sleep(2)  # so that the node can vote in the next election
            holder = spare
    return delays


def kills(bed, languages, times):
    for language in languages:
        for when, after_election in [("", False), (", just after an election", True)]:
            delays = measure_kills(bed, language, times, hit=lambda w: w.kill(), after_election=after_election)
            report(f"{language}, killed{when}", delays)
            if language != "go":
                delays = measure_kills(bed, language, times, hit=kill_with_children, after_election=after_election)
                report(f"{language}, killed with its companion{when}", delays)
        delays = measure_kills(bed, language, times, hit=kill_with_children, under_agent=True)
        report(f"{language}, killed with its agent", delays)


def elections(bed, languages, times):
    """In each round, the workers of all cases get their signals at random moments of one leadership."""
    faults = {
        "killed": (kill_with_children, {}),
        "killed, without a companion": (kill_with_children, WITHOUT_COMPANION),
        "frozen": (lambda worker: worker.send_signal(signal.SIGSTOP), {}),
    }
    changes = {
        "transferred": lambda: bed.cluster.run("cluster", "transfer-leader"),
        "killed": lambda: bed.cluster.run("lab", "restart", leader_of(bed)),
    }
    cases = [(language, fault) for language in languages for fault in faults if language != "go" or "," not in fault]

    def hit_later(key, hit, worker):
        time.sleep(random.uniform(0, LEADERSHIP_SECONDS))
        try:
            return time_until_answer(bed, key, hit, worker)
        finally:
            worker.kill()

    for how, change_leader in changes.items():
        delays, keys = defaultdict(list), {case: bed.key_of(unique_class("stored")) for case in cases}
        with contextlib.ExitStack() as workers, ThreadPoolExecutor(len(cases)) as threads:

            def start_all(keys=keys, workers=workers):
                return {c: workers.enter_context(bed.worker(c[0], keys[c].cls, env=faults[c[1]][1])) for c in cases}

            holders, living = start_all(), [bed.key(language) for language in languages]
            for key in [*keys.values(), *living]:
                call(bed, key)
            for _ in range(times):
                spares = start_all()
                waits = {c: threads.submit(hit_later, keys[c], faults[c[1]][0], holders[c]) for c in cases}
                while not all(wait.done() for wait in waits.values()):
                    next_change = time.monotonic() + LEADERSHIP_SECONDS
                    change_leader()
                    for key in living:
                        call(bed, key)
                    time.sleep(max(0, next_change - time.monotonic()))
                for case, wait in waits.items():
                    delays[case].append(wait.result())
                    worker = bed.ask("worker", "get", spares[case].id)["worker"]
                    assert int(worker["epoch"]) == 1, f"a living worker has lost its lease: {worker}"
                holders = spares
            assert all(key.events().count("load") == 1 for key in living), "a living worker has lost an instance"
        for (language, fault), values in delays.items():
            report(f"leader {how} every {LEADERSHIP_SECONDS} s; {language}, {fault}", values)


def cost(bed, languages, times):
    """Starts workers with and without a companion in turns, while a call waits for them."""
    for language in (language for language in languages if language != "go"):
        starts, memory, key = defaultdict(list), defaultdict(list), bed.key_of(unique_class("stored"))
        with bed.worker(language, key.cls):
            call(bed, key)
        for kind, env in [("with", {}), ("without", WITHOUT_COMPANION)] * times:
            answer, began = bed.caller("go").send("call", key.request("run")), time.monotonic()
            answer.add_done_callback(lambda _, into=starts[kind], began=began: into.append(time.monotonic() - began))
            with bed.worker(language, key.cls, env=env) as worker:
                wait_until(answer.done, "the call has ended")
                time.sleep(1)  # so that the companion has joined gossip
                for pid in children_of(worker.process.pid):
                    for name, kb in re.findall(r"(RssAnon|RssFile):\s*(\d+)", Path(f"/proc/{pid}/status").read_text()):
                        memory["own" if name == "RssAnon" else "shared"].append(int(kb) / 1024)
        for kind, values in starts.items():
            report(f"{language}, from the start to the first answer, {kind} a companion", values)
        for kind, values in memory.items():
            report(f"{language}, {kind} memory of the companion", values, "MiB")


def main():
    parts = {part.__name__: part for part in (kills, elections, cost)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", action="append", choices=parts, help="measure only this part")
    parser.add_argument("--language", action="append", choices=LANGUAGES, help="use only workers of this language")
    parser.add_argument("--times", type=int, default=20, help="number of measurements of each case")
    flags = parser.parse_args()
    for name in flags.only or parts:
        with tempfile.TemporaryDirectory() as store, DevCluster(nodes=3) as cluster, contextlib.ExitStack() as cleanup:
            cleanup.enter_context(contextlib.redirect_stdout(io.StringIO()))  # the cluster prints each worker's log
            parts[name](Bed(cluster, Path(store), cleanup), flags.language or LANGUAGES, flags.times)


if __name__ == "__main__":
    main()
