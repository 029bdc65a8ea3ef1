"""Measures the time from saving a file to the first answer of the new code under `limpet dev`: `make reload-speed`.

Each program has a stored class and a class with `save` and `load`. Both count their calls, and answer with the count
and the version of their code. The program also binds a port, as a web backend does.
"""

import argparse
import contextlib
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
LIMPET = Path(os.environ.get("LIMPET_BIN", ROOT / "bin/limpet")).resolve()
PATIENCE_SECONDS = 120

PYTHON_SOURCE = """
import socket
from pathlib import Path

import limpet
from pydantic import BaseModel

app, file, server = limpet.App(), Path("count.json"), socket.create_server(("127.0.0.1", PORT))

class Count(BaseModel):
    calls: int = 0

@app.stateful()
class Kept(limpet.Stored[Count]):
    async def count(self) -> list[int]:
        self.state.calls += 1
        return [VERSION, self.state.calls]

@app.stateful()
class Saved(limpet.Stateful):
    async def load(self) -> None:
        self.calls = int(file.read_text()) if file.exists() else 0

    async def save(self) -> None:
        file.write_text(str(self.calls))

    async def count(self) -> list[int]:
        self.calls += 1
        return [VERSION, self.calls]

app.worker("reloaded").start()
"""

TYPESCRIPT_SOURCE = """
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:net';
import { App, Stateful, Stored } from 'limpet';

class Kept extends Stored<{ calls: number }> {
  count() { return [VERSION, ++this.state.calls]; }
}

class Saved extends Stateful {
  calls = 0;
  async load() { this.calls = existsSync('count.json') ? Number(readFileSync('count.json', 'utf8')) : 0; }
  async save() { writeFileSync('count.json', String(this.calls)); }
  count() { return [VERSION, ++this.calls]; }
}

createServer().listen(PORT, '127.0.0.1');
const app = new App();
app.stateful(Kept, { state: { calls: 0 } });
app.stateful(Saved);
await app.worker('reloaded').start();
"""


@dataclass(frozen=True)
class Program:
    launcher: list[str]
    file: str
    source: str


PROGRAMS = {
    "python": Program([sys.executable], "worker.py", PYTHON_SOURCE),
    "typescript": Program(["node", "--import", "tsx"], "worker.mts", TYPESCRIPT_SOURCE),
    "npx": Program(["npx", "--no", "tsx"], "worker.mts", TYPESCRIPT_SOURCE),
}


@dataclass
class Project:
    program: Program
    folder: Path
    port: int  # not an ephemeral port, which another socket could get between two versions
    calls: Counter[str] = field(default_factory=Counter)

    @property
    def env(self) -> dict[str, str]:
        env = {name: value for name, value in os.environ.items() if not name.startswith(("HATCHET_", "LIMPET_"))}
        return env | {"PYTHONPATH": str(ROOT / "sdk/python"), "XDG_CONFIG_HOME": str(self.folder / ".config")}

    def install_packages(self) -> None:
        modules = self.folder / "node_modules"
        (modules / ".bin").mkdir(parents=True)
        (modules / "limpet").symlink_to(ROOT / "sdk/typescript")
        (modules / "tsx").symlink_to(ROOT / "sdk/typescript/node_modules/tsx")
        (modules / ".bin/tsx").symlink_to("../tsx/dist/cli.mjs")
        (self.folder / "package.json").write_text("{}")

    def save(self, version: int) -> None:
        source = self.program.source.replace("VERSION", str(version)).replace("PORT", str(self.port))
        (self.folder / self.program.file).write_text(source)

    def call(self, name: str) -> int:
        """Calls a class, checks its count, and returns the version that has answered."""
        command = [str(LIMPET), "call", f"{name}/key", "count"]
        done = subprocess.run(
            command, cwd=self.folder, env=self.env, timeout=PATIENCE_SECONDS, capture_output=True, check=False
        )
        if done.returncode:
            raise SystemExit(done.stderr.decode())
        version, count = json.loads(done.stdout)
        self.calls[name] += 1
        if count != self.calls[name]:
            raise SystemExit(f"the class {name} has counted {count} of {self.calls[name]} calls")
        return int(version)

    @contextlib.contextmanager
    def serve(self, base_port: int) -> Iterator[None]:
        """Runs `limpet dev` while a `with` block lasts. It prints the output after an error."""
        log = self.folder / "dev.log"
        command = [str(LIMPET), "dev", f"--base-port={base_port}", "--", *self.program.launcher, self.program.file]
        with (
            log.open("w") as out,
            subprocess.Popen(
                command, cwd=self.folder, env=self.env, stdin=subprocess.DEVNULL, stdout=out, stderr=out
            ) as dev,
        ):
            try:
                deadline = time.monotonic() + PATIENCE_SECONDS
                while "serves now" not in log.read_text():
                    if dev.poll() is not None or time.monotonic() > deadline:
                        raise SystemExit("the worker has not started")
                    time.sleep(0.05)
                yield
            except BaseException:
                print(log.read_text(), file=sys.stderr)
                raise
            finally:
                dev.terminate()

    def measure_save(self, version: int) -> float:
        began = time.monotonic()
        self.save(version)
        while self.call("saved") != version:
            if time.monotonic() - began > PATIENCE_SECONDS:
                raise SystemExit(f"version {version} has not answered")
        seconds = time.monotonic() - began
        if self.call("kept") != version:
            raise SystemExit(f"old code has answered after version {version}")
        return seconds


def measure(program: Program, saves: int, base_port: int) -> list[float]:
    with tempfile.TemporaryDirectory() as folder:
        project = Project(program, Path(folder), base_port + 50)
        project.install_packages()
        project.save(0)
        with project.serve(base_port):
            return [project.measure_save(version) for version in range(1, saves + 1)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--saves", type=int, default=10, help="number of saves for each program")
    parser.add_argument("--base-port", type=int, default=27077, help="first port of the cluster")
    parser.add_argument("--only", choices=list(PROGRAMS), help="measure only this program")
    options = parser.parse_args()
    if options.saves < 1:
        parser.error(f"--saves is {options.saves}: must be at least 1")
    print(f"{'program':32} {'median':>8} {'maximum':>8}")
    for name in [options.only] if options.only else PROGRAMS:
        program = PROGRAMS[name]
        times = measure(program, options.saves, options.base_port)
        title = " ".join([Path(program.launcher[0]).name, *program.launcher[1:], program.file])
        print(f"{title:32} {statistics.median(times):6.2f} s {max(times):6.2f} s", flush=True)


if __name__ == "__main__":
    main()
