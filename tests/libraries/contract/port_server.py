"""The server of test_ports.py. It answers each GET with facts about its process and the request.

FILES is the prefix of its key's files in the store. A request for /hold creates KEY.held, and is answered when KEY.go
exists. The server appends "answered" to KEY.events before this answer, and "terminated" shortly after SIGTERM.
With the argument "daemon", it starts a descendant in a session of its own. With that or "closing", each answer
ends its connection.
"""

import json
import os
import signal
import subprocess
import sys
import time
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer


def file_of(name):
    return Path(os.environ["FILES"] + name)


def note(event):
    with file_of("events").open("a") as events:
        events.write(event + "\n")


def terminate(*_):
    time.sleep(0.1)  # a worker that doesn't wait would go on meanwhile
    note("terminated")
    os._exit(0)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        if self.path == "/hold":
            file_of("held").touch()
            while not file_of("go").exists():
                time.sleep(0.01)
            note("answered")
        process = {"pid": os.getpid(), "daemon": daemon and daemon.pid, "cwd": os.getcwd(), "env": dict(os.environ)}
        request = {"path": self.path, "user": self.headers["Limpet-User"], "host": self.headers["Host"]}
        body = json.dumps(process | request).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        if (
            daemon or "closing" in sys.argv
        ):  # these servers get killed, and a request on a pooled connection would then fail
            self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(body)


class Server(ThreadingTCPServer):
    allow_reuse_address = True
    request_queue_size = 128


if __name__ == "__main__":
    daemon = subprocess.Popen(["sleep", "300"], start_new_session=True) if "daemon" in sys.argv else None
    signal.signal(signal.SIGTERM, terminate)
    Server(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
