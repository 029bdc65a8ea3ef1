"""Adds to the library's DevCluster what tests with faults need: killed nodes, state hashes and the nodes' logs."""

import contextlib
import json
import os
import shutil
import signal
import ssl
import subprocess
import time
import urllib.request
import uuid
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from balancer import Balancer
from limpet.testing import DevCluster
from limpet.testing._dev_cluster import _unrelated_env
from processes import cleanup, is_ours, signal_if_there, until

NODES = (1, 2, 3)


class Cluster:
    def __init__(self, logs: Path, tls: str | None = None) -> None:
        """Starts three nodes of the program LIMPET_BIN. stop copies their logs to the directory.

        tls is "tls", "mtls", or empty for plain text. The default is LIMPET_DEV_TLS.
        """
        tls = os.environ.get("LIMPET_DEV_TLS") if tls is None else tls
        logs.mkdir(parents=True, exist_ok=True)
        self._stack = contextlib.ExitStack()
        self._dev = self._stack.enter_context(DevCluster(nodes=3, tls=tls or None))
        self._stack.callback(self._kill_and_save_logs, logs)
        cleanup.callback(self.stop)
        self.program, self.token = self._dev.program, self._dev.token
        self.tenant = self._dev.env["HATCHET_CLIENT_TENANT_ID"]
        # The cluster has reserved 49 ports from this port on, and uses the first 30.
        self.base_port = int((self._dev.data_dir / "addr").read_text().split(",")[0].rpartition(":")[2])
        self.authority = self._dev.env.get("HATCHET_CLIENT_TLS_ROOT_CA_FILE")
        self.tls = ssl.create_default_context(cafile=self.authority) if self.authority else None

    def stop(self) -> None:
        self._stack.close()

    def _kill_and_save_logs(self, logs: Path) -> None:
        for node in filter(self.alive, NODES):
            signal_if_there(self.pid(node), signal.SIGKILL)
        for log in self._dev.data_dir.glob("node-*/log"):
            shutil.copy(log, logs / f"{log.parent.name}.log")

    def address(self, node: int) -> str:
        return f"127.0.0.1:{self.base_port + 10 * (node - 1)}"

    def http(self, node: int) -> str:
        """Returns the URL of a node's HTTP port."""
        return f"{'https' if self.tls else 'http'}://127.0.0.1:{self.base_port + 10 * (node - 1) + 3}"

    def file_env(self) -> dict[str, str]:
        """Returns the variables that `limpet dev` writes for clients. SDKs must find the others in the token."""
        in_token = ("HATCHET_CLIENT_SERVER_URL", "HATCHET_CLIENT_TENANT_ID")
        return {name: value for name, value in self._dev.env.items() if name not in in_token}

    def env(self, first: int, command: Sequence[str] = ()) -> dict[str, str]:
        """Returns the environment of a client that tries to connect to the given node first.

        A command that starts Node.js gets a single address, which the TypeScript SDK needs. Others get a list.
        """
        order = [first, *(node for node in NODES if node != first)]
        hosts = "ipv4:" + ",".join(self.address(node) for node in order)
        if "node" in command:
            balancer = Balancer([self.base_port + 10 * (node - 1) for node in order])
            self._stack.callback(balancer.close)
            hosts = balancer.address
        own = {name: value for name, value in os.environ.items() if not name.startswith("HATCHET_CLIENT_")}
        return {**own, **self.file_env(), "HATCHET_CLIENT_HOST_PORT": hosts}

    def pid(self, node: int) -> int:
        return int((self._dev.data_dir / f"node-{node}.pid").read_text())

    def alive(self, node: int) -> bool:
        try:
            return is_ours(self.pid(node), str(self._dev.data_dir))
        except (OSError, ValueError):
            return False

    def kill(self, node: int, how: signal.Signals = signal.SIGKILL) -> float:
        """Sends a node a signal and waits for its end. Returns the time of the signal."""
        if not self.alive(node):
            raise RuntimeError(f"node-{node} is not running")
        at = time.time()
        os.kill(self.pid(node), how)
        until(f"the end of node-{node}", 15, lambda: not self.alive(node), 0.01)
        return at

    def restart(self, node: int) -> None:
        """Starts a node that was killed, and waits up to three seconds until it is ready."""
        command = [self.program, "dev", "start-node", str(node), "--data-dir", str(self._dev.data_dir)]
        env = _unrelated_env() | self._dev.env
        # Linux can divide processor time equally between sessions ("autogroup" in sched(7)), and each worker has its
        # own. In the driver's session, the restarted nodes of all steps would share the time of one worker, which is
        # too little to elect a leader while many workers start.
        subprocess.run(command, env=env, stdout=subprocess.DEVNULL, start_new_session=True, check=True)

    def ask_text(self, *args: str) -> str:
        """Runs a limpet command and returns its output. It raises limpet.ClusterError if the command fails."""
        return self._dev.run(*args)

    def ask(self, *args: str) -> Any:
        """Runs a limpet command and returns its JSON output."""
        return json.loads(self.ask_text(*args, "-o", "json"))

    def call(self, path: str, body: Any = None, method: str | None = None) -> Any:
        """Sends a request below /api/v1 to one node after the other, until one accepts it. {tenant} is replaced.

        The default method is POST, or GET without a body. With its request ID, a repeated request applies only once.
        """
        headers = {
            "Authorization": f"Bearer {self.token}",
            "Content-Type": "application/json",
            "Limpet-Request-Id": str(uuid.uuid4()),
        }
        data = None if body is None else json.dumps(body).encode()
        nodes = list(NODES)

        def send() -> Any:
            nodes.append(nodes.pop(0))
            url = f"{self.http(nodes[-1])}/api/v1/{path.format(tenant=self.tenant)}"
            request = urllib.request.Request(url, data, headers, method=method)
            with urllib.request.urlopen(request, timeout=15, context=self.tls) as answer:
                return json.load(answer)

        return until(path, 30, send)

    def leader(self) -> int:
        def ask() -> int | None:
            node = int(self.ask("cluster", "status")["leader"].removeprefix("node-") or 0)
            return node if self.alive(node) else None

        return until("a leader", 30, ask)

    def expect_equal_states(self) -> int:
        """Waits until all nodes have applied the same commands, and returns their number. The hashes must be equal."""

        def ask() -> list[Any] | None:
            status = self.ask("cluster", "status")
            nodes = status["nodes"]
            is_settled = status["leader"] and len(nodes) == len(NODES) and len({node["seq"] for node in nodes}) == 1
            return nodes if is_settled and all(node["state_hash"] for node in nodes) else None

        nodes = until("all three nodes at one seq", 40, ask, 0.2)
        hashes = [node["state_hash"] for node in nodes]
        if len(set(hashes)) != 1:
            raise AssertionError(f"states differ at seq {nodes[0]['seq']}: {hashes}")
        return nodes[0]["seq"]

    def live_workers(self) -> set[str]:
        """Returns the names of the connected workers with a live lease."""
        workers = self.ask("worker", "list")
        return {worker["name"] for worker in workers if worker["lease"] == "live" and worker.get("session")}
