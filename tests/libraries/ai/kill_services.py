"""The models and the bank of kill_trial.py, in one HTTP server."""

import contextlib
import json
import random
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from fake_providers import FakeAnswer, Json, Line, Providers, Refused, encode_event, is_stream
from kill_check import BankRequest, Records, Request, ToolCall

TOOLS = ["pay", "transfer", "book", "count", "refund"]  # the workers describe them


class Services(ThreadingHTTPServer):
    request_queue_size = 100

    def __init__(self, records: Records, seed: int) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.records, self.random = records, random.Random(seed)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.killed: set[str] = set()  # the names of workers
        self.providers = Providers()
        self.lock = threading.Lock()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def invent_answer(self, transcript: list[Line], worker: str, provider: str) -> Request:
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
            self.records.requests.append(Request(number, prompt, position, worker, transcript, text, calls, provider))
            return self.records.requests[-1]

    def book(self, order: str, reference: str, *, is_idempotent: bool) -> BankRequest:
        with self.lock:
            bank = self.records.bank
            is_repeat = is_idempotent and any(entry.reference == reference for entry in bank)
            bank.append(BankRequest(len(bank) + 1, order, reference, not is_repeat))
            return bank[-1]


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
            self.answer(body)

    def answer(self, body: Json) -> None:
        worker = self.path.split("/")[1]
        name, provider = self.server.providers.find(self.path)
        try:
            request = self.server.invent_answer(provider.read(body), worker, name)
        except Refused as refusal:
            self.server.records.refusals.append(f"{name}: {refusal}, in {json.dumps(body)}")
            self.begin("application/json", 400)
            self.wfile.write(json.dumps({"error": {"message": str(refusal), "code": 400}}).encode())
            return
        calls = [(call.id, call.name, {"order": call.order}) for call in request.tool_calls]
        answer = FakeAnswer(request.number, [f"{word} " for word in request.text.split()], calls)
        if is_stream(self.path, body):
            self.begin("text/event-stream")
            # The pause before the last event exposes a tool that begins as soon as its call is complete.
            for event in provider.events(answer):
                self.pause(0.12 if name in ("chat", "gemini") else 0.05)  # the other APIs have more events
                self.wfile.write(encode_event(event))
        else:
            self.pause(0.4)
            self.begin("application/json")
            self.wfile.write(json.dumps(provider.whole(answer)).encode())
        request.is_answered = worker not in self.server.killed

    def pause(self, max_seconds: float) -> None:
        time.sleep(self.server.random.uniform(0, max_seconds))

    def begin(self, content_type: str, status: int = 200) -> None:
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        self.end_headers()

    def log_message(self, *arguments: object) -> None:
        pass
