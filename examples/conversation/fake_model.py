"""Gives simple answers like OpenAI's chat completions, so that the example needs no account."""

import argparse
import contextlib
import json
import random
import re
import time
import uuid
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("port", type=int, nargs="?", default=8100)
parser.add_argument("--silence", type=float, default=30, help='pause in seconds in the answer to a text with "think"')
options = parser.parse_args()


def words(text: str) -> Iterator[dict[str, Any]]:
    for word in re.findall(r"\s*\S+\s*", text):
        time.sleep(0.2)
        yield {"delta": {"role": "assistant", "content": word}}


def call_tool(name: str, **arguments: object) -> dict[str, Any]:
    function = {"name": name, "arguments": json.dumps(arguments)}
    call = {"index": 0, "id": uuid.uuid4().hex, "type": "function", "function": function}
    return {"delta": {"role": "assistant", "tool_calls": [call]}, "finish_reason": "tool_calls"}


def answer(messages: list[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    """Yields the choice of each chunk."""
    text = messages[-1]["content"]
    if messages[-1]["role"] == "tool":
        yield from words(text)
    elif reminder := re.match(r"remind me in (\d+) seconds? to (.+)", text, re.IGNORECASE):
        yield call_tool("set_reminder", seconds=int(reminder[1]), text=reminder[2])
        return
    elif "refund" in text.lower():
        dollars = random.randrange(10, 100)  # Like a real model, this one answers differently each time.
        yield from words(f"I can offer ${dollars}. ")
        yield call_tool("refund", dollars=dollars)
        return
    else:
        yield from words(f"You said: {text}")
        if "think" in text.lower():
            time.sleep(options.silence)
        questions = sum(message["role"] == "user" for message in messages)
        earlier = sum(len((m.get("content") or "").split()) for m in messages if m["role"] == "assistant")
        yield from words(f"\nThat is your message number {questions}, and my earlier answers had {earlier} words.")
    yield {"delta": {}, "finish_reason": "stop"}


def whole_answer(messages: list[dict[str, Any]]) -> dict[str, Any]:
    """Returns the choice for a request without a stream."""
    choices = list(answer(messages))
    text = "".join(choice["delta"].get("content", "") for choice in choices)
    message = {"role": "assistant", "content": text, **choices[-1]["delta"]}
    return {"index": 0, "message": message, "finish_reason": choices[-1]["finish_reason"]}


class Model(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        chunk = {"id": "fake", "object": "chat.completion.chunk", "created": int(time.time()), "model": "fake"}
        with contextlib.suppress(ConnectionError):  # The answer was stopped, or its worker was killed.
            self.send_response(200)
            if not request.get("stream"):
                self.write_json(chunk | {"object": "chat.completion", "choices": [whole_answer(request["messages"])]})
                return
            self.send_header("Content-Type", "text/event-stream")
            self.send_header("Transfer-Encoding", "chunked")  # so that a client notices a broken answer
            self.end_headers()
            for choice in answer(request["messages"]):
                self.write_chunk(f"data: {json.dumps(chunk | {'choices': [{'index': 0, **choice}]})}\n\n".encode())
            self.write_chunk(b"data: [DONE]\n\n")
            self.write_chunk(b"")

    def write_json(self, value: dict[str, Any]) -> None:
        body = json.dumps(value).encode()
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def write_chunk(self, data: bytes) -> None:
        self.wfile.write(b"%x\r\n%b\r\n" % (len(data), data))


with contextlib.suppress(KeyboardInterrupt):
    ThreadingHTTPServer(("127.0.0.1", options.port), Model).serve_forever()
