"""The model, the bank and the backend of conversation_trial.py, in one HTTP server."""

import contextlib
import json
import random
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import urlsplit

from conversation_check import Records, Request
from testbed import ROOT

from cluster import Cluster

FILES = {
    "/": ("text/html", ROOT / "examples/conversation/index.html"),
    "/limpet.mjs": ("text/javascript", ROOT / "sdk/typescript/browser/limpet.mjs"),
}
TOOLS = [[], ["refund"], ["refund"], ["refund"], ["set_reminder", "refund"]]  # the choices for a turn's first answer


class Services(ThreadingHTTPServer):
    request_queue_size = 100

    def __init__(self, cluster: Cluster, records: Records) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.cluster, self.records = cluster, records
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.killed: set[str] = set()  # the names of workers
        self.lock = threading.Lock()
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Handler(BaseHTTPRequestHandler):
    server: Services

    def do_GET(self) -> None:
        if file := FILES.get(urlsplit(self.path).path):
            self.begin(file[0])
            self.wfile.write(file[1].read_bytes())
        else:
            self.send_error(404)

    def do_POST(self) -> None:
        # A killed worker can leave half a request.
        with contextlib.suppress(ConnectionError, json.JSONDecodeError):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            if self.path == "/ticket":
                self.send_ticket(key=urlsplit(self.headers["Referer"]).query)
            elif self.path == "/bank":
                self.server.records.payments.append(json.loads(body))
                time.sleep(random.uniform(0, 0.5))
                self.begin("text/plain")
            else:
                self.answer(json.loads(body)["messages"])

    def send_ticket(self, key: str) -> None:
        methods = ["say", "decide", "stop", "show"]
        request = {"class": "conversation", "key": key, "user": key, "methods": methods, "watch": True}
        ticket = self.server.cluster.call("tickets", request)["ticket"]
        self.begin("text/plain")
        self.wfile.write(ticket.encode())

    def answer(self, messages: list[dict[str, Any]]) -> None:
        turn = next(message["content"] for message in reversed(messages) if message["role"] == "user")
        position = int(messages[-1]["role"] == "tool")
        worker = self.headers["Authorization"].removeprefix("Bearer ")
        with self.server.lock:
            number = len(self.server.records.requests) + 1
            words = [f"r{number}w{n} " for n in range(random.randint(2, 8))]
            request = Request(number, turn, position, worker, "".join(words), [] if position else random.choice(TOOLS))
            self.server.records.requests.append(request)
        self.begin("text/event-stream")
        for word in words:
            time.sleep(random.uniform(0, 0.2))
            self.send_choice({"role": "assistant", "content": word})
        arguments = {"refund": {"dollars": number}, "set_reminder": {"seconds": 1, "text": f"r{number}"}}
        for index, name in enumerate(request.tools):
            function = {"name": name, "arguments": json.dumps(arguments[name])}
            call = {"index": index, "id": f"r{number}-{name}", "type": "function", "function": function}
            self.send_choice({"tool_calls": [call]})
        self.send_choice({}, "tool_calls" if request.tools else "stop")
        self.wfile.write(b"data: [DONE]\n\n")
        request.is_answered = worker not in self.server.killed

    def send_choice(self, delta: dict[str, Any], finish_reason: str | None = None) -> None:
        chunk = {"id": "fake", "object": "chat.completion.chunk", "created": int(time.time()), "model": "fake"}
        choice = {"index": 0, "delta": delta, "finish_reason": finish_reason}
        self.wfile.write(f"data: {json.dumps(chunk | {'choices': [choice]})}\n\n".encode())

    def begin(self, content_type: str) -> None:
        self.send_response(200)
        self.send_header("Content-Type", content_type)
        self.end_headers()

    def log_message(self, *arguments: object) -> None:
        pass
