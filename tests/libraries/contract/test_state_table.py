"""Runs the rows of state_table.py with today's libraries, and with the libraries of a release in LIMPET_RELEASE."""

import contextlib
import functools
import json
import os
import queue
import shutil
import subprocess
import sys
import threading
from pathlib import Path

import pytest
from driver import ROOT, WAIT_SECONDS, unique_class, wait_until
from state_table import TABLE


def command_of(language, source, folder):
    """Returns the command of a language's program, with the library in the checkout `source`."""
    if language == "python":
        program = ROOT / "tests/libraries/contract/state_program.py"
        return ["env", f"PYTHONPATH={source / 'sdk/python'}", sys.executable, program]
    path = {"typescript": "sdk/typescript/test/programs/state.mjs", "go": "tests/libraries/contract/state_program/main.go"}
    program = source / path[language]
    if source != ROOT:
        program.parent.mkdir(exist_ok=True)
        shutil.copy(ROOT / path[language], program)
    if language == "typescript":
        return ["node", program]
    subprocess.run(["go", "build", "-trimpath", "-o", folder / "program", program], cwd=source, check=True)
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
        def start(language, source):
            command = command_of(language, source, tmp_path_factory.mktemp("program"))
            return cleanup.enter_context(contextlib.closing(Program(command, bed)))

        yield start


ROWS = [pytest.param(row, id=name, marks=pytest.mark.languages(*row.today)) for name, row in TABLE.items()]


@pytest.mark.parametrize("row", ROWS)
def test_row_has_todays_result(program_of, language, row):
    assert program_of(language, ROOT).play(row) == row.today[language]


@pytest.mark.needs_nodes
@pytest.mark.last_release
@pytest.mark.parametrize("row", ROWS)
def test_row_has_its_recorded_result_since_0_2_0(program_of, language, row):
    release = Path(os.environ["LIMPET_RELEASE"])
    want = row.released.get((release.name, language), row.today[language])
    assert program_of(language, release).play(row) == want
