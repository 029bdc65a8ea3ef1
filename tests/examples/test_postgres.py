"""examples/postgres with a real server, which listens only on a socket in its own directory."""

import glob
import json
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest
from processes import signal_group, until
from testbed import Testbed

WORKER = Path(__file__).with_name("journal_worker.py")


@pytest.fixture
def database() -> Iterator[str]:
    program = shutil.which("pg_ctl") or max(glob.glob("/usr/lib/postgresql/*/bin/pg_ctl"))
    user = "nobody" if os.getuid() == 0 else None  # PostgreSQL refuses to run as root
    with tempfile.TemporaryDirectory() as directory:
        if user:
            shutil.chown(directory, user)

        def control(*arguments: str) -> None:
            subprocess.run([program, "-s", "-D", "data", *arguments], cwd=directory, user=user, check=True)

        control("init", "-o", "--no-sync --auth trust --username test --encoding UTF8 --no-locale")
        control("start", "-l", "log", "-o", f"-c listen_addresses= -k {directory}")
        try:
            yield f"host={directory} user=test dbname=postgres"
        finally:
            control("stop", "-m", "immediate")


def test_each_entry_counts_once_although_workers_die_and_freeze(bed: Testbed, database: str) -> None:
    def add_until(marker: str, text: str) -> str:
        """Starts a call, and returns its run when the worker has stopped itself at the marker."""
        (bed.directory / marker).touch()
        reply = bed.curl(1, "/api/v1/call/journal/k/add?wait=0s", "--json", json.dumps(text))
        until(marker, 60, lambda: not (bed.directory / marker).exists())
        return json.loads(reply.stdout)["run_id"]

    def replace(old: str, new: str, run: str) -> int:
        bed.start_workers([new], WORKER, DATABASE_URL=database)
        bed.cluster.ask("worker", "drain", old, "--deadline", "1ms")  # sooner than the end of its lease
        return json.loads(bed.curl(1, f"/api/v1/calls/{run}?wait=1m").stdout)["output"]

    large = "é\0" * 400_000
    (bed.directory / "large.json").write_text(json.dumps(large, ensure_ascii=False))
    bed.start_workers(["first"], WORKER, DATABASE_URL=database)
    assert b'"output":1' in bed.curl(1, "/api/v1/call/journal/k/add", "--json", f"@{bed.directory}/large.json").stdout

    assert replace("first", "second", add_until("die-after-save", "two")) == 2
    assert replace("second", "third", add_until("freeze-before-save", "three")) == 3
    assert bed.call("journal/k/add", "four") == 4
    signal_group(bed.processes["second"], signal.SIGCONT)
    until("the refusal of the late write", 60, lambda: "another worker has this journal" in bed.log("second"))

    assert bed.call("journal/k/search", "é") == [0]
    with psycopg.connect(database) as db:
        entries = [bytes(text).decode() for (text,) in db.execute("SELECT text FROM entries ORDER BY number")]
        (last_call,) = db.execute("SELECT last_call FROM journals").fetchone()
    assert (entries, json.loads(last_call)["output"]) == ([large, "two", "three", "four"], 4)
    bed.stop()
