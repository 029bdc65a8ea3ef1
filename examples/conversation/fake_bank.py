"""Prints each payment that it gets. It doesn't recognize a repeated payment, and would pay twice."""

import argparse
import contextlib
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("port", type=int, nargs="?", default=8200)
parser.add_argument("--delay", type=float, default=3, help="seconds between a payment and its confirmation")
options = parser.parse_args()


class Bank(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        print("paid", self.rfile.read(int(self.headers["Content-Length"])).decode(), flush=True)
        time.sleep(options.delay)
        with contextlib.suppress(ConnectionError):  # The worker was killed.
            self.send_response(204)
            self.end_headers()


with contextlib.suppress(KeyboardInterrupt):
    ThreadingHTTPServer(("127.0.0.1", options.port), Bank).serve_forever()
