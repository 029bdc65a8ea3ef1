"""A real cluster for tests, with `limpet dev`, and workers in processes of their own."""

import contextlib
import json
import os
import random
import shlex
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Literal, Self

from limpet._app import App, Target
from limpet._base import _amounts, _settings
from limpet._base._program import find_program
from limpet._errors import ClusterError

if TYPE_CHECKING:
    from hatchet_sdk import Hatchet

_WAIT_SECONDS = 120
_PORTS_PER_NODE = 10
_PORTS_PER_BLOCK = 50  # enough for five nodes, which don't use the last port
_HTTP_PORT_OFFSET = 3
# These commands of `limpet lab` find a cluster by its directory, and not by its address.
_LAB_ACTIONS = ("kill", "kill-worker", "restart", "freeze", "thaw", "status")


class _Process:
    """A process group whose output goes to a file."""

    def __init__(self, command: Sequence[str], env: Mapping[str, str], log: Path) -> None:
        self._log = log
        with log.open("wb") as output:
            self.process = subprocess.Popen(
                command, env=env, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True
            )

    def output(self) -> str:
        """Returns the output of the process so far."""
        return self._log.read_text(encoding="utf-8", errors="replace")

    def send_signal(self, number: int) -> None:
        """Sends a signal to the process and its children."""
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, number)

    def stop(self) -> int:
        """Sends SIGTERM, waits for the end of the process, and returns its exit status."""
        if self.process.poll() is None:
            self.send_signal(signal.SIGTERM)
        try:
            return self.process.wait(_WAIT_SECONDS)
        finally:
            self.kill()

    def kill(self) -> None:
        """Ends the process and its children with SIGKILL."""
        if self.process.poll() is None:
            self.send_signal(signal.SIGKILL)
            self.process.wait()

    def wait_until(self, condition: Callable[[], object], goal: str) -> None:
        deadline = time.monotonic() + _WAIT_SECONDS
        while not condition():
            if self.process.poll() is not None:
                raise ClusterError(f"the process has ended before {goal}:\n{self.output()[-4000:]}")
            if time.monotonic() > deadline:
                raise TimeoutError(f"{_WAIT_SECONDS} seconds have passed before {goal}:\n{self.output()[-4000:]}")
            time.sleep(0.1)


class WorkerProcess(_Process):
    """A running worker. `stop` lets it save its keys, and `kill` doesn't."""

    id: str


class DevCluster:
    """Runs `limpet dev` on free ports while a `with` block lasts. It needs Linux or macOS.

    The program is `LIMPET_BIN`, or else `limpet` in this Python environment or in the PATH.
    """

    env: dict[str, str]
    """The variables that connect an SDK to the cluster."""

    url: str
    """The HTTP address."""

    token: str
    """A token with the role admin."""

    data_dir: Path

    def __init__(self, *, nodes: Literal[1, 3, 5] = 1, tls: Literal["tls", "mtls"] | None = None) -> None:
        self.program = find_program()
        self._nodes = nodes
        self._tls = tls
        self._lab_flags: list[str] = []  # hidden flags of `limpet dev`, for Limpet's own tests

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as cleanup:
            self._directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="limpet-")))
            self.data_dir = self._directory / "data"
            base = cleanup.enter_context(_reserve_ports())
            flags = [f"--nodes={self._nodes}", f"--base-port={base}", f"--data-dir={self.data_dir}"]
            flags += [f"--tls={self._tls}"] if self._tls else []
            # With its own directory for settings, the cluster doesn't use the key of the user's development clusters.
            env = {**_unrelated_env(), "HOME": str(self._directory), "XDG_CONFIG_HOME": str(self._directory)}
            dev = _Process([self.program, "dev", *flags, *self._lab_flags], env, self._directory / "dev.log")
            cleanup.callback(dev.stop)
            dev.wait_until(lambda: "\nReady." in dev.output(), "the cluster has started")
            self._read_env()
            # limpet dev can print Ready shortly before all nodes accept streams.
            ports = [base + node * _PORTS_PER_NODE + _HTTP_PORT_OFFSET for node in range(self._nodes)]
            dev.wait_until(lambda: all(self._is_ready(port) for port in ports), "all nodes are ready")
            self._cleanup = cleanup.pop_all()
        return self

    def __exit__(self, *error: object) -> None:
        self._cleanup.close()

    def client(self) -> "Hatchet":
        """Returns a client of the published SDK for this cluster."""
        return self._target().hatchet()

    @contextlib.contextmanager
    def connect(self, app: App) -> Iterator[None]:
        """Sends the calls of an app's classes to this cluster while a `with` block lasts."""
        previous = app._target, app._fake
        app._target, app._fake = self._target(), None
        try:
            yield
        finally:
            app._target, app._fake = previous

    @contextlib.contextmanager
    def worker(
        self,
        app: App,
        *,
        command: Sequence[str] | None = None,
        env: Mapping[str, str] | None = None,
        resources: Mapping[str, float] | None = None,
    ) -> Iterator[WorkerProcess]:
        """Runs a worker, and connects the app, while a `with` block lasts. Then it stops the worker with SIGTERM.

        By default, the worker imports the module of the app, and serves its classes. `command` starts another
        program instead, such as your own worker with ordinary workflows. `env` adds environment variables.
        All workers share one disk for folders, unless `env` has another `LIMPET_DISK`. `resources` is the option of
        `App.worker` for the default worker, which otherwise gets no keys of a class with a `Resource`.
        """
        if command and resources is not None:
            raise ValueError(f"resources is {resources!r}: must not be set with command; pass it to app.worker there")
        totals = {name: total / _amounts.PER_UNIT for name, total in _amounts.read_totals(resources).items()}
        known = self._ready_workers()
        log = Path(tempfile.mkdtemp(dir=self._directory)) / "worker.log"
        variables = {**_unrelated_env(), **self.env, "PYTHONUNBUFFERED": "1", "PYTHONPATH": os.pathsep.join(sys.path)}
        command = command or [sys.executable, "-m", "limpet.testing._run_worker", json.dumps(totals), *_locate(app)]
        worker = WorkerProcess(command, {**variables, "LIMPET_BIN": self.program, **(env or {})}, log)
        try:
            worker.wait_until(lambda: self._ready_workers() - known, "the worker has connected")
            worker.id = min(self._ready_workers() - known)
            with self.connect(app):
                yield worker
        except BaseException:
            worker.kill()
            raise
        finally:
            worker.stop()
            print(worker.output())  # pytest shows it if the test has failed

    def run(self, *arguments: str) -> str:
        """Runs a command of the program against this cluster, such as `run("key", "list")`, and returns its output."""
        if len(arguments) > 1 and arguments[0] == "lab" and arguments[1] in _LAB_ACTIONS:
            arguments = (*arguments[:2], f"--data-dir={self.data_dir}", *arguments[2:])
        env = {**_unrelated_env(), **self.env}
        done = subprocess.run([self.program, *arguments], env=env, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise ClusterError(f"limpet {shlex.join(arguments)} ended with {done.returncode}: {done.stderr.strip()}")
        return done.stdout

    def _target(self) -> Target:
        namespace = {name: value for name, value in _settings.all_variables().items() if name.endswith("_NAMESPACE")}
        return Target(_settings.read_variables(namespace | self.env))

    def _ready_workers(self) -> set[str]:
        workers = json.loads(self.run("worker", "list", "-o", "json"))
        return {worker["id"] for worker in workers if worker.get("session") and worker["lease"] != "lost"}

    def _read_env(self) -> None:
        self.env = _settings.parse_dev_file((self.data_dir / "env").read_text())
        self.token = self.env["HATCHET_CLIENT_TOKEN"]
        claims = _settings.read_claims(self.token)
        self.url = claims["server_url"]
        # The library and the SDK also read .env files, which may name another cluster.
        self.env |= {"HATCHET_CLIENT_SERVER_URL": self.url, "HATCHET_CLIENT_TENANT_ID": claims["sub"]}

    def _is_ready(self, port: int) -> bool:
        context = ssl.create_default_context(cafile=self.env["HATCHET_CLIENT_TLS_ROOT_CA_FILE"]) if self._tls else None
        if context and self._tls == "mtls":
            context.load_cert_chain(self.env["HATCHET_CLIENT_TLS_CERT_FILE"], self.env["HATCHET_CLIENT_TLS_KEY_FILE"])
        opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
        )
        try:
            with opener.open(f"{'https' if self._tls else 'http'}://127.0.0.1:{port}/api/ready", timeout=5):
                return True
        except OSError:
            return False


def _unrelated_env() -> dict[str, str]:
    """Returns the environment without the variables that could lead to another cluster."""
    return {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("LIMPET_", "HATCHET_CLIENT_"))
        or name in ("HATCHET_CLIENT_NAMESPACE", "LIMPET_COMPANION")
    }


@contextlib.contextmanager
def _reserve_ports() -> Iterator[int]:
    """Yields the first port of a free block, below the range that outgoing connections use.

    A listener on the last port reserves the block, so that tests in other processes skip it, also while its nodes are
    down. The test tools for Go and TypeScript reserve their blocks in the same way.
    """
    blocks = range(10_000, 20_000, _PORTS_PER_BLOCK)
    for base in random.SystemRandom().sample(blocks, len(blocks)):
        last = base + _PORTS_PER_BLOCK - 1
        with contextlib.ExitStack() as reservation:
            try:
                reservation.enter_context(socket.create_server(("127.0.0.1", last)))
                for port in range(base, last):
                    socket.create_server(("127.0.0.1", port)).close()
            except OSError:
                continue
            yield base
            return
    raise ClusterError(f"found no {_PORTS_PER_BLOCK} free ports in a row between 10000 and 20000")


def _locate(app: App) -> list[str]:
    """Returns the name of a variable that contains the app, its module, and the modules of the app's classes."""
    modules = [cls.type.__module__ for cls in app._classes.values()]
    for module in [*modules, *sys.modules]:
        for name, value in list(getattr(sys.modules.get(module), "__dict__", {}).items()):
            if value is app and module != "__main__":
                return [name, module, *modules]
    raise ValueError("a worker can't import this app: declare it at the top level of a module, or pass command=")
