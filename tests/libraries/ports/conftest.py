"""Starts three nodes and a worker for each trial, and selects a node that must relay to reach the worker.

A worker keeps a tunnel to each node that it can reach. This worker runs under an agent, which connects it to one node.
"""

import re
import shutil
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import worker
from limpet.testing import DevCluster

WAIT_SECONDS = 120
METRICS_CACHE_SECONDS = 1
NODES = (1, 2, 3)
HTTP_PORT_OFFSET, BROWSER_PORT_OFFSET = 3, 6

Report = Callable[[str], None]


class Trial:
    """A cluster with one worker. All requests enter at `entry_node`, and only `tunnel_node` has a tunnel."""

    def __init__(self, cluster: DevCluster, home: Path, agent_pid: int) -> None:
        self.cluster, self.home, self.agent_pid = cluster, home, agent_pid
        self.token = cluster.run("token", "create", "--name=trial", "--role=client").strip()
        self.headers = {"Authorization": f"Bearer {self.token}"}
        deadline = time.monotonic() + WAIT_SECONDS
        while not (nodes := self.read_metric("limpet_port_tunnels")):
            assert time.monotonic() < deadline, "the worker has opened no tunnel"
        [self.tunnel_node] = nodes
        self.entry_node = self.tunnel_node % len(NODES) + 1

    def address(self, node: int, offset: int) -> str:
        addresses = (self.cluster.data_dir / "addr").read_text().strip().split(",")
        return f"127.0.0.1:{int(addresses[node - 1].split(':')[1]) + offset}"

    def url(self, port: str) -> str:
        """Returns the entry node's URL for programs. `port` is CLASS/KEY/PORT, and can have a path behind it."""
        return f"http://{self.address(self.entry_node, HTTP_PORT_OFFSET)}/api/v1/port/{port}"

    def open(self, port: str, body: bytes | Iterator[bytes] | None = None, method: str | None = None):
        return open_url(urllib.request.Request(self.url(port), body, self.headers, method=method))

    def _read_cached_metric(self, node: int, name: str) -> float:
        url, token = f"http://{self.address(node, HTTP_PORT_OFFSET)}/metrics", self.cluster.token
        with open_url(urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})) as answer:
            values = re.findall(rf"^{name}(?:{{.*}})? (\S+)$", answer.read().decode(), re.MULTILINE)
        assert values, f"node {node} has no metric {name}"
        return sum(map(float, values))

    def read_metric(self, name: str) -> dict[int, float]:
        """Returns the current value of a metric for each node at which it isn't 0. It adds up the series."""
        time.sleep(METRICS_CACHE_SECONDS)
        return {node: value for node in NODES if (value := self._read_cached_metric(node, name))}


def open_url(request: urllib.request.Request):
    return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=WAIT_SECONDS)


@pytest.fixture
def trial(tmp_path: Path) -> Iterator[Trial]:
    with DevCluster(nodes=len(NODES)) as cluster:
        command = [
            cluster.program,
            "agent",
            "--state=disk",
            f"--data-dir={tmp_path / 'agent'}",
            "--",
            sys.executable,
            worker.__file__,
        ]
        with cluster.worker(worker.app, command=command, env={"HOME": str(tmp_path)}) as agent:
            yield (started := Trial(cluster, tmp_path, agent.process.pid))
            for node in NODES:
                shutil.copy(cluster.data_dir / f"node-{node}/log", tmp_path / f"node-{node}.log")
            assert list(started.read_metric("limpet_port_tunnels")) == [started.tunnel_node]
            assert list(started.read_metric("limpet_port_bytes_total")) == [started.entry_node]


@pytest.fixture
def report(capsys: pytest.CaptureFixture[str]) -> Report:
    def write(line: str) -> None:
        with capsys.disabled():
            print(f"\n    {line}", end=" ", flush=True)

    return write
