"""Starts a cluster of three nodes on this machine with `limpet dev`."""

import atexit
import json
import os
import random
import signal
import socket
import ssl
import subprocess
import time
from pathlib import Path
from typing import Any

from processes import end, is_ours, signal_if_there, start, until

NODES = (1, 2, 3)

_reservations: list[socket.socket] = []


def reserve_ports() -> int:
    """Returns the first of 30 free ports on the loopback address. Each of the three nodes needs ten.

    All tests reserve ports in the same way (internal/testtools/testkit/ports.go): they listen on the last port of a block of 50.
    This process does so until it exits.
    """
    for base in random.sample(range(10_000, 20_000, 50), 50):
        try:
            _reservations.append(socket.create_server(("127.0.0.1", base + 49)))
            for port in range(base, base + 30):
                with socket.socket() as probe:
                    probe.bind(("127.0.0.1", port))
        except OSError:
            continue
        return base
    raise RuntimeError("no 30 free ports in a row between 10000 and 20000")


class Cluster:
    def __init__(self, binary: Path, directory: Path) -> None:
        """Starts three nodes that store their data in the directory, and waits until they have a leader."""
        if not binary.exists():
            raise FileNotFoundError(f"no {binary}: build it first (make build)")
        self._binary = str(binary.resolve())
        self._dir = directory.resolve()
        self._data = self._dir / "data"
        self._dir.mkdir(parents=True, exist_ok=True)
        self._starters: list[subprocess.Popen[bytes]] = []
        self.base_port = reserve_ports()
        atexit.register(self._signal_all, signal.SIGKILL)
        try:
            secure = [f"--tls={kind}"] if (kind := os.environ.get("LIMPET_DEV_TLS")) else []
            self._spawn("dev", "dev", "--nodes", "3", "--base-port", str(self.base_port), *secure)
            until("the environment file of limpet dev", 30, lambda: (self._data / "env").exists())
            self.converged("three nodes with a leader", 30)
        except BaseException:
            self.stop()
            raise

    def _spawn(self, name: str, *args: str) -> None:
        command = (self._binary, *args, "--data-dir", str(self._data))
        self._starters.append(start(self._dir / f"{name}.log", os.environ, *command))

    def address(self, node: int) -> str:
        return f"127.0.0.1:{self.base_port + 10 * (node - 1)}"

    def http(self, node: int) -> str:
        """Returns the URL of a node's HTTP port."""
        scheme = "http" if self.tls() is None else "https"
        return f"{scheme}://127.0.0.1:{self.base_port + 10 * (node - 1) + 3}"

    def tls(self) -> ssl.SSLContext | None:
        """Returns a TLS context that trusts the nodes, or None if they don't use TLS."""
        authority = self.file_env().get("HATCHET_CLIENT_TLS_ROOT_CA_FILE")
        return ssl.create_default_context(cafile=authority) if authority else None

    def file_env(self) -> dict[str, str]:
        """Returns the environment variables for clients, which `limpet dev` has written to a file."""
        rows = (self._data / "env").read_text().splitlines()
        return dict(row.split("=", 1) for row in rows if "=" in row and not row.startswith("#"))

    def env(self, first: int) -> dict[str, str]:
        """Returns the environment of a client that tries to connect to the given node first."""
        order = [first, *(node for node in NODES if node != first)]
        hosts = "ipv4:" + ",".join(self.address(node) for node in order)
        return {**os.environ, **self.file_env(), "HATCHET_CLIENT_HOST_PORT": hosts}

    def pid(self, node: int) -> int:
        return int((self._data / f"node-{node}.pid").read_text())

    def alive(self, node: int) -> bool:
        return self._live_pid(node) is not None

    def _live_pid(self, node: int) -> int | None:
        """Returns the process ID of a node, or None if it isn't running. `limpet dev` may remove the file at any time."""
        try:
            pid = self.pid(node)
        except (OSError, ValueError):
            return None
        return pid if is_ours(pid, "limpet") else None

    def _signal_all(self, what: signal.Signals) -> None:
        for pid in filter(None, map(self._live_pid, NODES)):
            signal_if_there(pid, what)

    def kill(self, node: int, how: signal.Signals = signal.SIGKILL) -> float:
        """Sends a node a signal and waits for its end. Returns the time of the signal."""
        pid = self.pid(node)
        if not is_ours(pid, "limpet"):
            raise RuntimeError(f"node-{node}.pid names {pid}, which is no limpet process")
        at = time.time()
        os.kill(pid, how)
        until(f"the end of node-{node}", 5 if how == signal.SIGKILL else 15, lambda: not self.alive(node), 0.01)
        return at

    def restart(self, node: int) -> None:
        self._spawn(f"start-node-{node}", "dev", "start-node", str(node))
        until(f"node-{node} to start", 20, lambda: self.alive(node), 0.02)

    def ask(self, *args: str) -> Any:
        """Runs a limpet command and returns its JSON output."""
        return json.loads(self.ask_text(*args, "-o", "json"))

    def ask_text(self, *args: str) -> str:
        """Runs a limpet command and returns its output. If a node doesn't answer, it tries the next one."""
        last: Exception = RuntimeError("no node is alive")
        env = {**os.environ, **self.file_env(), "LIMPET_TOKEN": self.file_env()["HATCHET_CLIENT_TOKEN"]}
        for node in filter(self.alive, NODES):
            command = [self._binary, *args, "--addr", self.address(node)]
            try:
                return subprocess.run(command, env=env, capture_output=True, text=True, timeout=10, check=True).stdout
            except subprocess.CalledProcessError as err:
                last = RuntimeError(f"limpet {' '.join(args)}: {err.stderr.strip()}")
            except subprocess.TimeoutExpired as err:
                last = err
        raise last

    def leader(self) -> int:
        def ask() -> int | None:
            name = self.ask("cluster", "status")["leader"]
            return int(name.removeprefix("node-")) if name else None

        return until("a leader", 15, ask)

    def converged(self, what: str, timeout: float) -> tuple[int, list[str]]:
        """Waits until all three nodes have applied the same commands. Returns their number and the state hash of each node."""

        def ask() -> tuple[int, list[str]] | None:
            status = self.ask("cluster", "status")
            nodes = status["nodes"]
            if not status["leader"] or len(nodes) != 3 or len({n["seq"] for n in nodes}) != 1:
                return None
            if not all(n["state_hash"] for n in nodes):
                return None
            return nodes[0]["seq"], [n["state_hash"] for n in nodes]

        return until(what, timeout, ask, 0.2)

    def live_workers(self) -> set[str]:
        """Returns the names of the workers with a live lease."""
        return {worker["name"] for worker in self.ask("worker", "list") if worker["lease"] == "live"}

    def stop(self) -> None:
        for starter in self._starters:
            if starter.poll() is None:
                starter.send_signal(signal.SIGTERM)
        self._signal_all(signal.SIGTERM)
        deadline = time.monotonic() + 8
        while any(map(self.alive, NODES)) and time.monotonic() < deadline:
            time.sleep(0.05)
        self._signal_all(signal.SIGKILL)
        for starter in self._starters:
            end(starter, signal.SIGTERM, 3)
