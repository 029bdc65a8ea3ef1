"""Starts the programs of the examples for a cluster, and calls them with curl."""

import json
import signal
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

from processes import end, start, until

from cluster import Cluster

ROOT = Path(__file__).resolve().parents[2]
CHAT = ROOT / "examples/chat"
BROWSER = ROOT / "examples/browser"
INTERPRETER = ROOT / "examples/interpreter"
MODELS = ROOT / "examples/models"
CHAT_WORKER = Path(__file__).with_name("chat_worker.py")

Process = subprocess.Popen[bytes]


class Testbed:
    """Programs run in one directory, which also gets their logs."""

    __test__ = False

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self.cluster = cluster
        self.directory = directory
        self.processes: dict[str, Process] = {}

    def start(self, name: str, *arguments: object, **variables: str) -> Process:
        """Starts a Python program with the environment of the cluster."""
        environment = {**self.cluster.env(1), "OMP_NUM_THREADS": "1", **variables}
        command = ["env", "-C", str(self.directory), sys.executable, *map(str, arguments)]
        self.processes[name] = start(self.directory / f"{name}.log", environment, *command)
        return self.processes[name]

    def start_workers(self, names: list[str], program: Path, *flags: str, **variables: str) -> None:
        """Starts workers, and waits until they have registered."""
        for name in names:
            self.start(name, program, name, *flags, **variables)

        def exited() -> list[str]:
            return [name for name in names if self.processes[name].poll() is not None]

        until(f"the workers {names}", 300, lambda: bool(exited()) or self.cluster.live_workers() >= set(names), 0.3)
        assert not exited(), self.log(exited()[0])

    def start_server(self, name: str, program: Path, port: int, **variables: str) -> None:
        self.start(name, program, port, **variables)
        until(name, 60, lambda: socket.create_connection(("127.0.0.1", port)).close() or True)

    def log(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text()

    def curl(self, node: int, path: str, *flags: str) -> subprocess.CompletedProcess[bytes]:
        token = self.cluster.file_env()["HATCHET_CLIENT_TOKEN"]
        command = ["curl", "-sSN", "-H", f"Authorization: Bearer {token}", *flags, self.cluster.http(node) + path]
        return subprocess.run(command, capture_output=True, check=False)

    def call(self, method: str, argument: object = None) -> Any:
        """Calls CLASS/KEY/METHOD, and returns its output."""
        reply = self.curl(1, f"/api/v1/call/{method}?wait=2m", "--json", json.dumps(argument))
        answer = json.loads(reply.stdout)
        assert answer.get("status") == "COMPLETED", answer
        return answer["output"]

    def stop(self) -> None:
        for process in self.processes.values():
            if process.poll() is None:
                process.terminate()
        for process in self.processes.values():
            end(process, signal.SIGCONT, 10)  # A second SIGTERM would stop the hand-over of the keys.
