"""Records of the executed tasks. The tasks write them themselves, so tests don't need to trust the server.

Each worker process has its own file, with one JSON object in each line. Each line is written with a separate system
call, so no line is lost if the process is killed. The workers of all SDKs write this format.
"""

import json
import os
import threading
import time
from collections import defaultdict
from dataclasses import asdict, dataclass
from pathlib import Path


@dataclass(frozen=True)
class Line:
    # "begin" and "end" are about the task, "acknowledged" and "dropped" about its completion report, and
    # "start-acknowledged" about its start report.
    event: str
    at: float  # Unix time in seconds
    pid: int
    name: str  # name of the worker process
    worker: str  # worker id that the SDK returned to the task
    task_run: str
    run: str
    task: str
    attempt: int  # number of earlier attempts
    workflow: str


class Recorder:
    def __init__(self, directory: Path, name: str) -> None:
        self._name = name
        path = directory / f"{name}-{os.getpid()}.jsonl"
        self._file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)

    def write(self, event: str, worker: str, task_run: str, run: str, task: str, attempt: int, flow: str = "") -> None:
        line = Line(event, time.time(), os.getpid(), self._name, worker, task_run, run, task, attempt, flow)
        os.write(self._file, (json.dumps(asdict(line)) + "\n").encode())


class Evidence:
    """Reads the files of all workers while they grow."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir()
        self.directory = directory
        self._lock = threading.Lock()
        self._offsets: dict[Path, int] = defaultdict(int)
        self._by_run: dict[str, list[Line]] = defaultdict(list)

    def lines(self, run: str | None = None) -> list[Line]:
        """Returns the lines of a run, or all lines, ordered by time."""
        with self._lock:
            for path in self.directory.glob("*.jsonl"):
                with path.open("rb") as file:
                    file.seek(self._offsets[path])
                    *rows, _ = file.read().split(b"\n")  # the last line is empty or still being written
                for row in rows:
                    self._offsets[path] += len(row) + 1
                    line = Line(**json.loads(row))
                    self._by_run[line.run].append(line)
            runs = self._by_run if run is None else [run]
            return sorted((line for run in runs for line in self._by_run[run]), key=lambda line: line.at)

    def begins(self, run: str) -> list[Line]:
        """Returns the lines that the tasks of a run recorded when they began."""
        return [line for line in self.lines(run) if line.event == "begin"]


def executions(lines: list[Line]) -> list[Line]:
    """Returns the lines about the begin and end of tasks, without the lines about reports."""
    return [line for line in lines if line.event in {"begin", "end"}]


def dropped_runs(lines: list[Line]) -> set[str]:
    """Returns the runs with a completion report that the SDK dropped and that no node has acknowledged."""
    acknowledged = {line.task_run for line in lines if line.event == "acknowledged"}
    return {line.run for line in lines if line.event == "dropped" and line.task_run not in acknowledged}
