"""The cluster, its two workers and their runs. The runs are controlled through the HTTP API."""

import json
import shutil
import signal
import subprocess
import threading
import uuid
from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from durable.proxies import Proxy
from processes import end, signal_if_there, start, until

from cluster import NODES, Cluster

PATIENCE = 60.0  # seconds

# The times are in seconds. A step fails if a directly connected worker loses its node, so the tasks need retries.
WORKFLOWS = {
    "evicts": {"hard": False, "ttl": 2, "timeout": 15, "retries": 5},
    "stays": {"hard": False, "ttl": 900, "timeout": 20, "retries": 5},
    "times-out": {"hard": False, "ttl": 900, "timeout": 3, "retries": 1},
    "hard-evicts": {"hard": True, "ttl": 2, "timeout": 120, "retries": 0},
    "hard-stays": {"hard": True, "ttl": 900, "timeout": 120, "retries": 0},
    "proxied": {"hard": False, "ttl": 2, "timeout": 45, "retries": 5},
}

Record = dict[str, Any]


def child_processes(parent: int) -> list[int]:
    return [int(pid) for pid in subprocess.run(["pgrep", "-P", str(parent)], capture_output=True, check=False).stdout.split()]


class Testbed:
    def __init__(
        self,
        directory: Path,
        command: list[str],
        missing_steps: set[str],
        workflows: Mapping[str, Record] = WORKFLOWS,
        proxy: str = "",
    ) -> None:
        """If proxy names a load balancer, the workers reach the nodes only through it, and without TLS."""
        shutil.rmtree(directory, ignore_errors=True)
        self.directory, self.workflows = directory, workflows
        self.cluster = Cluster(directory, "" if proxy else None)
        self.call = self.cluster.call
        self.proxy = Proxy(proxy, self.cluster, directory) if proxy else None
        self.direct, self.agent = (Worker(self, name, command, missing_steps) for name in ("direct", "agent"))

    def start_workers(self) -> None:
        self.direct.start()
        self.agent.start()
        until("both workers to register", 90, lambda: {"direct", "agent"} <= self.cluster.live_workers(), 0.5)

    def push(self, key: str, value: str, scope: str | None = None) -> None:
        self.call("tenants/{tenant}/events", {"key": key, "data": {"value": value}, "scope": scope})

    def close(self) -> None:
        self.direct.kill()
        self.agent.kill()
        if self.proxy:
            self.proxy.stop()
        self.cluster.stop()


class Worker:
    """A worker process with workflows of its own. The worker with the name "agent" runs under `limpet agent`."""

    def __init__(self, testbed: Testbed, name: str, command: list[str], missing_steps: set[str]) -> None:
        self.testbed, self.name, self.missing_steps = testbed, name, missing_steps
        self._state = testbed.directory / f"{name}-state"
        self.journal_path = path = testbed.directory / f"{name}.jsonl"
        path.touch()
        self._file, self._lock = path.open(), threading.Lock()
        self._records: dict[str, list[Record]] = defaultdict(list)
        self._process: Any = None
        workflows = [{"name": f"{name}-{kind}", **spec} for kind, spec in testbed.workflows.items()]
        self._env = {**testbed.cluster.env(1, command), "DURABLE_SETTINGS": json.dumps({"name": name, "records": str(path), "workflows": workflows})}
        self._command = command
        addresses = ",".join(map(testbed.cluster.address, NODES))
        if testbed.proxy:
            addresses = self._env["HATCHET_CLIENT_HOST_PORT"] = testbed.proxy.address
        if name == "agent":
            self._env |= {"LIMPET_TOKEN": testbed.cluster.token, "LIMPET_ADDR": addresses}
            self._command = [testbed.cluster.program, "agent", "--state=disk", "--identity", name, "--data-dir", str(self._state), "--", *command]

    def start(self) -> None:
        self._process = start(self.testbed.directory / f"{self.name}.log", self._env, *self._command)

    def kill(self) -> None:
        """Kills all processes of the worker. The program of an agent has a process group of its own."""
        if self._process is None or self._process.poll() is not None:
            return
        self._process.send_signal(signal.SIGSTOP)  # an agent must neither report nor restart its program
        for pid in child_processes(self._process.pid):
            signal_if_there(-pid, signal.SIGKILL)
        end(self._process, signal.SIGKILL)

    def kill_and_start(self, lose_state: bool = False) -> None:
        self.kill()
        if lose_state:
            shutil.rmtree(self._state)
        self.start()

    def kill_program(self) -> None:
        """Kills the program under the agent, which starts it again."""
        (pid,) = child_processes(self._process.pid)
        signal_if_there(pid, signal.SIGKILL)

    def stop_and_start(self, patience: float = 25) -> None:
        """Stops the worker as systemd would. After patience seconds, it kills the worker and raises TimeoutExpired.

        The default is less than the agent's drain timeout of 30 seconds.
        """
        self._process.send_signal(signal.SIGTERM)
        try:
            self._process.wait(patience)
        finally:
            self.kill_and_start()

    def records(self, tag: str) -> list[Record]:
        with self._lock:
            while (at := self._file.tell(), line := self._file.readline())[1].endswith("\n"):
                record = json.loads(line)
                self._records[record["tag"]].append(record)
            self._file.seek(at)  # the last line may be incomplete
            return list(self._records[tag])


class Run:
    """A run of a durable task. A step is the name of its kind, or the seconds of a sleep. "work" only takes time in the worker."""

    def __init__(self, worker: Worker, workflow: str, *steps: str | int, tag: str = "", metadata: dict[str, str] | None = None) -> None:
        """Starts the run, without the steps that the SDK doesn't have."""
        self.worker, self.tag, self._call = worker, tag or uuid.uuid4().hex, worker.testbed.call
        self.steps = [step for step in steps if step not in worker.missing_steps]
        program = [
            {"kind": "sleep", "seconds": step} if isinstance(step, int) else {"kind": step, "key": f"{self.tag}-{number}"}
            for number, step in enumerate(self.steps, 1)
        ]
        body = {"workflowName": f"{worker.name}-{workflow}", "input": {"tag": self.tag, "steps": program}, "additionalMetadata": metadata or {}}
        answer = self._call("stable/tenants/{tenant}/workflow-runs/trigger", body)
        self.id, self.task = answer["run"]["metadata"]["id"], answer["tasks"][0]["taskExternalId"]

    def records(self, step: int) -> list[Record]:
        return [record for record in self.worker.records(self.tag) if record["step"] == step]

    def values(self, step: int) -> set[str]:
        """Returns the results that the attempts have received for a step."""
        return {record["value"] for record in self.records(step)}

    def wait(self, what: str, ask: Any) -> Any:
        return until(f"{what} in run {self.id}", PATIENCE, ask, 0.4)

    def show(self) -> Any:
        return self._call(f"stable/workflow-runs/{self.id}")["tasks"][0]

    def wait_for_open_step(self, step: int) -> None:
        """Waits until the cluster has stored the step, and the step has not ended."""
        path = f"stable/tenants/{{tenant}}/durable-tasks/{self.task}"
        self.wait(f"step {step}", lambda: any(row["nodeId"] == step and not row["isSatisfied"] for row in self._call(path)))

    def wait_for_eviction(self) -> None:
        self.wait("an eviction", lambda: self.show().get("isEvicted", False))

    def push(self, step: int, value: str) -> None:
        self.worker.testbed.push(f"{self.tag}-{step}", value)

    def answer(self, step: int, value: str) -> None:
        """Pushes the event of a step as soon as the task waits for it."""
        self.wait_for_open_step(step)
        self.push(step, value)

    def command(self, name: str) -> None:
        """Cancels or replays the run."""
        self._call(f"stable/tenants/{{tenant}}/tasks/{name}", {"externalIds": [self.task]})

    def restore(self) -> None:
        self._call(f"stable/tasks/{self.task}/restore", {})

    def branch(self, step: int) -> None:
        self._call("stable/tenants/{tenant}/durable-tasks/branch", {"taskExternalId": self.task, "nodeId": step, "branchId": 1})

    def expect(self, ok: bool, fault: str) -> None:
        if not ok:
            raise AssertionError(f"run {self.id}: {fault}")

    def expect_end(self, status: str = "COMPLETED") -> Any:
        task = self.wait("the end", lambda: task if (task := self.show())["status"] not in {"QUEUED", "RUNNING"} else None)
        self.expect(task["status"] == status, f"{task['status']}, want {status}: {task.get('errorMessage')}")
        return task

    def expect_completion(self) -> None:
        """Waits for the end. All attempts must have received the same results, and no other child runs may have started."""
        self.expect_end()
        children = set()
        for number, step in enumerate(self.steps, 1):
            values = self.values(number)
            self.expect(len(values) == 1, f"step {number} ({step}) has the results {values}, want one")
            if step in {"child", "children"}:
                children |= set(values.pop().split())
        want = self.steps.count("child") + 3 * self.steps.count("children")
        self.expect(children == self.values(-1) and len(children) == want, f"the children {self.values(-1)} ran, and the task received {children}")
