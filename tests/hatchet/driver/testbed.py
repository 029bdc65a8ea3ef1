"""A cluster with the workers and the caller of one SDK."""

import itertools
import json
import os
import signal
import subprocess
import threading
import time
from collections.abc import Sequence
from concurrent.futures import Future
from dataclasses import asdict
from pathlib import Path
from typing import Any, Self

from evidence import Evidence
from processes import Process, each, end, signal_group, start, until
from sdks import Sdk
from specs import Workflow

from cluster import Cluster

# The longest wait for an answer of the SDK, in seconds. It only ends a failing test.
PATIENCE = 90


class CallError(Exception):
    """The SDK has raised an error."""


class Caller:
    """A process that makes calls of the SDK for the driver, many at the same time.

    It reads one JSON object from each line of its input: {"id", "op", "args"}. It writes each answer as a line to the
    file descriptor in ANSWERS_FD, because SDKs log to the standard output: {"id", "value"} or {"id", "error"}.
    tests/hatchet/python/caller.py describes the operations.
    """

    def __init__(self, log: Path, env: dict[str, str], command: Sequence[str]) -> None:
        reader, writer = os.pipe()
        env = {**env, "ANSWERS_FD": str(writer)}
        self.process = start(log, env, *command, stdin=subprocess.PIPE, pass_fds=[writer])
        os.close(writer)
        self._log, self._ids, self._lock = log, itertools.count(), threading.Lock()
        self._answers: dict[int, Future[dict[str, Any]]] = {}
        threading.Thread(target=self._read, args=(reader,), daemon=True).start()

    def _read(self, descriptor: int) -> None:
        with open(descriptor, encoding="utf-8") as lines:
            for answer in map(json.loads, lines):
                self._answers.pop(answer["id"]).set_result(answer)
        for future in list(self._answers.values()):
            future.set_exception(RuntimeError(f"the caller has ended; see {self._log}"))

    def __call__(self, op: str, patience: float = PATIENCE, /, **args: Any) -> Any:
        """Returns the value of an operation. It raises CallError, or TimeoutError after patience seconds."""
        with self._lock:
            number = next(self._ids)
            future = self._answers[number] = Future()
            self.process.stdin.write(json.dumps({"id": number, "op": op, "args": args}).encode() + b"\n")
            self.process.stdin.flush()
        try:
            answer = future.result(patience)
        except TimeoutError:
            raise TimeoutError(f"the SDK gave no answer to {op} within {patience} s") from None
        if "error" in answer:
            raise CallError(answer["error"])
        return answer.get("value")


class Testbed:
    """Starts a cluster. The end of the `with` block stops the cluster and all programs."""

    call: Caller

    def __init__(self, directory: Path, workflows: Sequence[Workflow] = (), tls: str | None = None) -> None:
        self.directory = directory
        self.evidence = Evidence(directory / "evidence")
        self._settings = {"workflows": list(map(asdict, workflows)), "evidence": str(self.evidence.directory)}
        self.workers: dict[str, Process] = {}
        self.killed_at: dict[str, float] = {}  # the Unix time of each worker's kill
        self._callers: list[Caller] = []
        self.cluster = Cluster(directory, tls)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        for worker in self.workers.values():
            signal_group(worker, signal.SIGCONT)
        processes = [*self.workers.values(), *(caller.process for caller in self._callers)]
        each(lambda process: end(process, signal.SIGTERM, 3), processes)
        self.cluster.stop()

    def env(self, node: int, command: Sequence[str] = (), **settings: Any) -> dict[str, str]:
        """Returns the environment of a program that connects to this node first."""
        # The HTTP clients of the SDKs for Go and Ruby have no setting for a certificate authority.
        trust = {"SSL_CERT_FILE": self.cluster.authority} if self.cluster.authority else {}
        return {**self.cluster.env(node, command), "TEST_SETTINGS": json.dumps(self._settings | settings), **trust}

    def start_program(self, name: str, node: int, command: Sequence[str], **settings: Any) -> None:
        """Starts a program that registers a worker with this name."""
        env = self.env(node, command, name=name, **settings)
        self.workers[name] = start(self.directory / f"{name}.log", env, *command)

    def start_worker(self, sdk: Sdk, name: str, slots: int, node: int, offers: Sequence[str]) -> None:
        self.start_program(name, node, sdk.command("worker"), slots=slots, offers=list(offers))

    def start_caller(self, sdk: Sdk, node: int) -> None:
        command = sdk.command("caller")
        self.call = Caller(self.directory / "caller.log", self.env(node, command), command)
        self._callers.append(self.call)

    def wait_until_ready(self) -> None:
        """Waits until the caller answers and all workers are connected."""
        for caller in self._callers:
            caller("ping", 2 * PATIENCE)

        def is_settled() -> bool:
            return bool(self.lost()) or self.workers.keys() <= self.cluster.live_workers()

        until(f"the workers {', '.join(self.workers)} to connect", 2 * PATIENCE, is_settled, 0.7)
        self.expect_workers()

    def signal_worker(self, name: str, what: signal.Signals) -> None:
        signal_group(self.workers[name], what)

    def kill_worker(self, name: str) -> None:
        """Sends SIGKILL to all processes of a worker at the same time."""
        worker = self.workers.pop(name)
        signal_group(worker, signal.SIGKILL)
        worker.wait()
        self.killed_at[name] = time.time()

    def lost(self) -> list[str]:
        return [name for name, worker in list(self.workers.items()) if worker.poll() is not None]

    def expect_workers(self) -> None:
        """Raises an error if a worker has ended by itself."""
        if lost := self.lost():
            raise AssertionError(f"{', '.join(lost)} ended; see the logs in {self.directory}")
