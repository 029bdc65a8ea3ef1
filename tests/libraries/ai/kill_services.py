"""The model and the bank of kill_trial.py, in one HTTP server."""

import contextlib
import json
import random
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from kill_check import BankRequest, Line, Records, Request, ToolCall

TOOLS = ["pay", "transfer", "book", "count", "refund"]  # the workers describe them


class Services(ThreadingHTTPServer):
    request_queue_size = 100

    def __init__(self, records: Records, seed: int) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.records, self.random = records, random.Random(seed)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.killed: set[str] = set()  # the names of workers
        self.lock = threading.Lock()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def invent_answer(self, messages: list[dict[str, Any]], worker: str) -> Request:
        transcript = read_transcript(messages)
        start = max(index for index, (role, _) in enumerate(transcript) if role == "user")
        prompt, position = transcript[start][1], sum(role == "assistant" for role, _ in transcript[start:])
        with self.lock:
            number = len(self.records.requests) + 1
            has_tools = position < 2 and self.random.random() < (0.3 if position else 0.9)
            names = self.random.sample(TOOLS, self.random.randint(1, 3)) if has_tools else []
            calls = [ToolCall(f"c{number}-{n}-{name}", name, f"r{number}o{n}") for n, name in enumerate(names)]
            # Pydantic AI's run_stream takes the first text for the final answer.
            is_silent = calls and (prompt.endswith("run_stream") or self.random.random() < 0.3)
            text = "" if is_silent else "".join(f"r{number}w{n} " for n in range(self.random.randint(2, 6)))
            self.records.requests.append(Request(number, prompt, position, worker, transcript, text, calls))
            return self.records.requests[-1]

    def book(self, order: str, reference: str, *, is_idempotent: bool) -> BankRequest:
        with self.lock:
            bank = self.records.bank
            is_repeat = is_idempotent and any(entry.reference == reference for entry in bank)
            bank.append(BankRequest(len(bank) + 1, order, reference, not is_repeat))
            return bank[-1]


def read_transcript(messages: list[dict[str, Any]]) -> list[Line]:
    """Parallel tools can end in any order, so their results are sorted."""
    transcript: list[Line] = []
    results: list[Line] = []
    for message in messages:
        content = message.get("content") or ""
        text = content if isinstance(content, str) else "".join(part["text"] for part in content)
        if message["role"] == "tool":
            results.append((message["tool_call_id"], text))
        else:
            transcript += [*sorted(results), (message["role"], text)]
            results = []
    return transcript + sorted(results)


class Handler(BaseHTTPRequestHandler):
    server: Services

    def do_POST(self) -> None:
        # A killed worker can leave half a request.
        with contextlib.suppress(ConnectionError, json.JSONDecodeError):
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            if self.path.startswith("/bank/"):
                entry = self.server.book(
                    body["order"], body["reference"], is_idempotent=self.path.endswith("/transfer")
                )
                self.pause(0.4)
                self.begin("text/plain")
                self.wfile.write(f"receipt {entry.number}".encode())
                return
            worker = self.headers["Authorization"].removeprefix("Bearer ")
            request = self.server.invent_answer(body["messages"], worker)
            (self.stream_answer if body.get("stream") else self.send_answer)(request)
            request.is_answered = worker not in self.server.killed

    def send_answer(self, request: Request) -> None:
        self.pause(0.4)
        message = {"role": "assistant", "content": request.text or None, "tool_calls": encode_calls(request) or None}
        self.begin("application/json")
        self.wfile.write(encode_completion(request, "chat.completion", {"message": message}, is_last=True))

    def stream_answer(self, request: Request) -> None:
        deltas: list[dict[str, Any]] = [{"role": "assistant", "content": f"{word} "} for word in request.text.split()]
        deltas += [{"tool_calls": [call]} for call in encode_calls(request)]
        self.begin("text/event-stream")
        # The pause before the last chunk exposes a tool that begins as soon as its call is complete.
        for delta in [*deltas, {}]:
            self.pause(0.12)
            chunk = encode_completion(request, "chat.completion.chunk", {"delta": delta}, is_last=not delta)
            self.wfile.write(b"data: " + chunk + b"\n\n")
        self.wfile.write(b"data: [DONE]\n\n")

    def pause(self, max_seconds: float) -> None:
        time.sleep(self.server.random.uniform(0, max_seconds))

    def begin(self, content_type: str) -> None:
        self.send_response(200)
        self.send_header("Content-Type", content_type)
        self.end_headers()

    def log_message(self, *arguments: object) -> None:
        pass


def encode_calls(request: Request) -> list[dict[str, Any]]:
    calls = []
    for index, call in enumerate(request.tool_calls):
        function = {"name": call.name, "arguments": json.dumps({"order": call.order})}
        calls.append({"index": index, "id": call.id, "type": "function", "function": function})
    return calls


def encode_completion(request: Request, kind: str, choice: dict[str, Any], *, is_last: bool) -> bytes:
    reason = "tool_calls" if request.tool_calls else "stop"
    choices = [{"index": 0, "finish_reason": reason if is_last else None, **choice}]
    header = {"id": f"answer-{request.number}", "object": kind, "created": int(time.time()), "model": "fake"}
    return json.dumps(header | {"choices": choices}).encode()
