"""Starts HAProxy or nginx in front of a cluster, with the configuration from docs/cluster/proxy.md."""

import os
import re
import shutil
import signal
import socket
from pathlib import Path

from processes import end, start, until

from cluster import NODES, Cluster

PAGE = Path(__file__).resolve().parents[4] / "docs" / "cluster" / "proxy.md"
PROXIES = ("haproxy", "haproxy-http", "nginx")
IDLE_TIMEOUT = 20  # seconds; replaces the timeouts of one hour


def configuration(kind: str, cluster: Cluster, address: str) -> str:
    """Returns the first configuration from the page. Only its addresses, its long timeouts and TLS are changed."""
    text = re.findall(rf"```{kind.removesuffix('-http')}\n(.*?)```", PAGE.read_text(), re.DOTALL)[0]
    text = re.sub(r"^.*ssl_.*\n| check-ssl verify none| ssl\b", "", text, flags=re.MULTILINE)
    text = text.replace("grpcs://", "grpc://").replace("https://", "http://")
    if kind == "haproxy-http":  # the page describes these changes
        text = text.replace("mode tcp", "mode http").replace(":7077", ":7077 proto h2")
    for node in NODES:
        text = text.replace(f"10.0.0.{node}:8888", cluster.http(node).removeprefix("http://"))
        text = text.replace(f"10.0.0.{node}:7077", cluster.address(node))
    text = text.replace("bind :7077", f"bind {address}").replace("listen 7077", f"listen {address}")
    http = f"127.0.0.1:{cluster.base_port + 41}"
    text = text.replace("bind :8888", f"bind {http}").replace("listen 8888", f"listen {http}")
    if re.search(r"10\.0\.0\.|\b(7077|8888)\b", text):
        raise ValueError(f"{PAGE.name} has an address that the test doesn't replace:\n{text}")
    return re.sub(r"\b1h\b", f"{IDLE_TIMEOUT}s", text)


class Proxy:
    def __init__(self, kind: str, cluster: Cluster, directory: Path) -> None:
        port = cluster.base_port + 40  # the cluster has reserved 50 ports, and uses 30
        self.address = f"127.0.0.1:{port}"
        text, path = configuration(kind, cluster, self.address), directory / f"{kind}.conf"
        arguments = ["-db", "-f", str(path)]
        if kind == "nginx":
            temporary = "".join(f"{name}_temp_path temp;\n" for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
            text = f"daemon off;\nmaster_process off;\npid nginx.pid;\nevents {{}}\nhttp {{\naccess_log off;\n{temporary}{text}}}\n"
            arguments = ["-p", str(directory), "-e", "stderr", "-c", str(path)]
        path.write_text(text)
        program = shutil.which(kind.removesuffix("-http"), path=os.environ["PATH"] + ":/usr/sbin")
        if program is None:
            raise FileNotFoundError(f"{kind} is not installed: make trial NAME=proxy installs it")
        self._process = start(directory / f"{kind}.log", os.environ, program, *arguments)
        until(f"{kind} to listen", 10, lambda: socket.create_connection(("127.0.0.1", port)).close() is None)

    def stop(self) -> None:
        end(self._process, signal.SIGTERM)
