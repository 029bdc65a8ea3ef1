"""Runs the rows of state_table.py."""

import contextlib
import functools
import json
import os
import queue
import subprocess
import sys
import threading
from pathlib import Path

import pytest
from driver import ROOT, WAIT_SECONDS, unique_class, wait_until
from state_table import TABLE


def command_of(language, folder):
    here = Path(__file__).parent
    if language == "python":
        return ["env", f"PYTHONPATH={ROOT / 'sdk/python'}", sys.executable, here / "state_program.py"]
    if language == "typescript":
        return ["node", ROOT / "sdk/typescript/test/programs/state.mjs"]
    source = here / "state_program/main.go"
    subprocess.run(["go", "build", "-trimpath", "-o", folder / "program", source], cwd=ROOT, check=True)
    return [folder / "program"]


class Program:
    """A running program. It uses its library's fake cluster unless it gets a bed with nodes."""

    def __init__(self, command, bed):
        self._bed, self._suffix, self._lines, self._log = bed, unique_class(), queue.Queue(), []
        env = {"PATH": os.environ["PATH"], "CLASS_SUFFIX": self._suffix}
        env |= {**bed.cluster.env, "LIMPET_BIN": bed.cluster.program} if bed else {}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        self._process = subprocess.Popen([*command, "nodes" if bed else "fake"], env=env, text=True, **pipes)
        threading.Thread(target=self._read, daemon=True).start()

    def play(self, row):
        results, self._log = [], []
        if row.stored and self._bed:
            self._bed.set_state(self._bed.key_of(row.cls + self._suffix, "ann"), row.stored)
        elif row.stored:
            self._ask("import", row.cls, "ann", row.stored)
        for step in row.steps.split(", "):
            if step == "update":
                self._ask("update", row.cls)
            elif step.endswith(" leaves"):
                self._leave(row.cls, step.removesuffix(" leaves"))
            elif (result := self._ask("call", row.cls, *step.split("."))) is not None:
                results.append(result)
        return results + ["warning" for line in self._log if row.warns_of and row.warns_of in line and "WARN" in line]

    def close(self):
        with self._process:
            self._process.kill()

    def _leave(self, cls, key):
        if not self._bed:
            self._ask("leave", cls, key)
            return
        name = f"{cls}{self._suffix}/{key}"
        self._bed.cluster.run("key", "release", name)
        wait_until(lambda: self._bed.ask("key", "get", name)["key"]["state"] == "unbound", "the key has left")

    def _ask(self, *request):
        print(json.dumps(request), file=self._process.stdin, flush=True)
        while not (line := self._lines.get(timeout=WAIT_SECONDS)).startswith("answer "):
            assert line, "the program has ended:\n" + "".join(self._log)
            self._log.append(line)
        return json.loads(line.removeprefix("answer "))

    def _read(self):
        with contextlib.suppress(ValueError):  # `close` closes the pipe
            for line in self._process.stdout:
                self._lines.put(line)
        self._lines.put("")


@pytest.fixture(scope="module")
def program_of(request, tmp_path_factory):
    bed = None if request.config.getoption("fakes") else request.getfixturevalue("real_bed")
    with contextlib.ExitStack() as cleanup:

        @functools.cache
        def start(language):
            command = command_of(language, tmp_path_factory.mktemp("program"))
            return cleanup.enter_context(contextlib.closing(Program(command, bed)))

        yield start


ROWS = [pytest.param(row, id=name, marks=pytest.mark.languages(*row.results)) for name, row in TABLE.items()]


@pytest.mark.parametrize("row", ROWS)
def test_row_has_its_result(program_of, language, row):
    assert program_of(language).play(row) == row.results[language]
