"""Starts the workers of examples/models, and finds their servers among the processes of this machine."""

import contextlib
import re
from dataclasses import dataclass
from pathlib import Path

from testbed import MODELS, Testbed


@dataclass(frozen=True)
class Server:
    pid: int
    worker: str
    model: str


def start_worker(bed: Testbed, name: str, megabytes: int, models: Path, **variables: str) -> None:
    """Gives the worker its own links to the models, so that a server's command line reveals the server's worker."""
    (directory := bed.directory / name).mkdir()
    for file in models.glob("*.gguf"):
        (directory / file.name).symlink_to(file)
    bed.start_workers([name], MODELS / "worker.py", str(megabytes), MODELS=str(directory), **variables)


def start_gateway(bed: Testbed, models: Path) -> str:
    """Returns the base URL for OpenAI's clients."""
    port = bed.cluster.base_port + 32
    bed.start_server("gateway", MODELS / "gateway.py", port, MODELS=str(models))
    return f"http://127.0.0.1:{port}/v1"


def find_servers(bed: Testbed) -> list[Server]:
    """Returns the running servers of the testbed's workers, also if their worker has ended."""
    pattern = re.compile(rf"llama-server\0--model\0{re.escape(str(bed.directory.resolve()))}/([^/]+)/([^/]+)\.gguf\0")
    servers = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):  # The process has ended.
            if found := pattern.search(path.read_text(errors="replace")):
                servers.append(Server(int(path.parent.name), found[1], found[2]))
    return servers
