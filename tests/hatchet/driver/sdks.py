"""The SDKs under test: how their programs start, and in which known ways they differ."""

import contextlib
import fcntl
import os
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

TOP = Path(__file__).resolve().parents[3]
CACHE = TOP / ".cache"


@dataclass(frozen=True)
class Snippet:
    """A workflow of the SDK's documentation. Its answer contains `ids` worker ids."""

    workflow: str
    ids: int
    child: str = ""


@dataclass(frozen=True)
class Sdk:
    name: str
    snippets: tuple[Snippet, ...]
    # The calls that start a child run. The first one tells the server that the child is sticky.
    child_ways: tuple[str, ...]
    # The SDK loses completion reports when its node dies. See python/reports.py.
    drops_reports: bool = False
    # Even while nodes are killed, each acknowledged run completes, and the worker receives each attempt.
    hides_kills: bool = False
    # The error for a cancelled run has no reason.
    omits_cancel_reason: bool = False
    # A batch task can have parents.
    has_batch_parents: bool = False
    # If a stream breaks within this many seconds, the SDK waits 5 s before it reconnects.
    young_stream_seconds: float = 0

    @property
    def python(self) -> str:
        """The interpreter that has this version of the Python SDK."""
        return str(CACHE / f"venv{self.name.removeprefix('python')}/bin/python")

    def command(self, program: str) -> list[str]:
        """Returns the command of a program: worker, caller, durable_worker or key_worker."""
        if self.name == "go":
            return [build_go(TOP / "tests/hatchet/conformance/go", program.removesuffix("_worker"), f"go-{program}")]
        if self.name == "typescript":
            home = TOP / "tests/hatchet/typescript"
            loader = home / "node_modules/tsx/dist/esm/index.mjs"
            return ["node", "--import", str(loader), str(home / f"src/{program.replace('_', '')}.ts")]
        return [self.python, str(TOP / f"tests/hatchet/python/{program}.py")]


PYTHON = Sdk(
    "python",
    (Snippet("StickyWorkflow", 3, "StickyChildWorkflow"),),
    ("run", "runmany"),
    drops_reports=True,
    omits_cancel_reason=True,
    has_batch_parents=True,
)
PYTHON_1 = replace(PYTHON, name="python-1", omits_cancel_reason=False)
TYPESCRIPT = Sdk(
    "typescript", (Snippet("sticky", 1, "child"),), ("runchild", "run", "runmany"), young_stream_seconds=20.5
)
GO = Sdk("go", (Snippet("sticky-dag", 2), Snippet("sticky-task", 1, "child-task")), ("run",), hides_kills=True)


@contextlib.contextmanager
def locked(name: str) -> Iterator[None]:
    """Lets only one step at a time build or install the thing with this name."""
    with (CACHE / f"{name}.lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def build_go(module: Path, package: str, name: str) -> str:
    """Builds a package of a Go module with the flags of the Makefile, and returns the path of the program."""
    program = str(CACHE / "bin" / name)
    command = ["go", "build", "-trimpath", "-tags=grpcnotrace", "-ldflags=-s -w", "-o", program, f"./{package}"]
    with locked("go-build"):
        subprocess.run(command, cwd=module, env={**os.environ, "CGO_ENABLED": "0"}, check=True)
    return program
