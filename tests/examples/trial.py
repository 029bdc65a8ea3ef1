"""Users send messages to examples/chat with curl while workers and nodes come and go.

At the end, the stored state must have each message once, in the order of its conversation, with its user's answer.
"""

import argparse
import json
import shutil
import signal
import statistics
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any

from processes import install_exit_handlers, signal_group, until
from testbed import CHAT_WORKER, ROOT, Testbed

from cluster import NODES, Cluster

LOGS = ROOT / ".cache/examples/trial"
PATIENCE = 600  # seconds for any step
BURST = 3  # messages that an impatient user sends before reading their answers


@dataclass
class Call:
    """A message, and everything that its user has seen of it."""

    key: str
    text: str
    run_ids: set[str] = field(default_factory=set)
    result: dict[str, Any] | None = None
    streamed: str | None = None  # the text of the last attempt
    attempts: int = 0  # events that have announced a new attempt
    errors: int = 0  # requests that were repeated at another node
    seconds: float = 0


def check(calls: list[Call], stored: dict[str, list[dict[str, str]]]) -> list[str]:
    """Returns the problems, each beginning with its kind. The calls of a key are in the order of sending."""
    problems = []
    for key in sorted({call.key for call in calls} | set(stored)):
        sent = [call for call in calls if call.key == key]
        questions, answers = stored.get(key, [])[0::2], stored.get(key, [])[1::2]
        texts = [question["content"] for question in questions]
        if sorted(texts) == sorted(call.text for call in sent) and texts != [call.text for call in sent]:
            problems.append(f"order: {key} has {texts}")
        problems += [f"unsent: {key} {text!r}" for text in set(texts) - {call.text for call in sent}]
        for turn, call in enumerate(sent, 1):
            title, count = f"{key} {call.text!r}", texts.count(call.text)
            if count != 1:
                problems.append(f"{'twice' if count else 'lost'}: {title} is stored {count} times")
            elif not call.result or call.result["status"] != "COMPLETED":
                problems.append(f"unanswered: {title}: {call.result}")
            else:
                at, output = texts.index(call.text), call.result["output"]
                if call.run_ids != {questions[at]["run_id"]}:
                    problems.append(f"run: {title} is stored with {questions[at]['run_id']}, but had {call.run_ids}")
                if (output["turn"], output["text"]) != (turn, answers[at]["content"]):
                    problems.append(f"answer: {title} is turn {turn} with {answers[at]['content']!r}, but got {output}")
                if call.streamed not in (None, output["text"]):
                    problems.append(f"stream: {title} got {call.streamed!r}, and then {output['text']!r}")
    return problems


class Trial:
    def __init__(self, bed: Testbed, users: int, messages: int, changes: list[str]) -> None:
        self.bed, self.cluster, self.changes = bed, bed.cluster, changes
        self.messages = messages
        self.conversations = [
            [Call(f"user-{user}", f"What is {n + 1} + 1?") for n in range(len(range(user, messages, users)))]
            for user in range(users)
        ]
        self.calls = [call for conversation in self.conversations for call in conversation]
        # Users wait while new workers load the model. Otherwise they could finish before the last fault.
        self.permits = threading.Semaphore(0)
        self.released = 0
        self.begun: list[Call] = []
        self.stopping = False

    def run(self) -> list[str]:
        # Each step has the workers that must be started for it, and a fault.
        steps: list[tuple[list[str], Callable[[], None] | None]] = [
            (["old-1", "old-2", "old-3"], None),
            (["new-1", "new-2", "new-3"], self.deploy),
            ([], self.add_worker),
            ([], self.drain),
            ([], self.kill_worker),
            (["new-5"], self.kill_worker_before_report),
            ([], self.kill_leader),
        ]
        with ThreadPoolExecutor(len(self.conversations)) as pool:
            users = [pool.submit(self.user, number) for number in range(len(self.conversations))]
            try:
                for number, (workers, fault) in enumerate(steps, 1):
                    self.start_workers(workers)
                    before, total = self.released, self.messages * number // len(steps)
                    self.permits.release(total - before)
                    self.released = total
                    if fault:
                        self.await_begun(before + (total - before) // 3)
                        waiting = sum(call.result is None for call in self.begun)
                        print(f"{fault.__name__}: {len(self.begun)} messages sent, {waiting} unanswered", flush=True)
                        fault()
                    self.await_begun(total)
                for user in users:
                    user.result(PATIENCE)
            finally:
                self.stopping = True
                self.permits.release(self.messages)
        self.bed.stop()
        keys = [json.loads(line) for line in self.cluster.ask_text("key", "export", "chat").splitlines()]
        return check(self.calls, {key["key"]: key["state"]["messages"] for key in keys})

    def await_begun(self, count: int) -> None:
        until(f"message {count}", PATIENCE, lambda: len(self.begun) >= count, 0.02)

    def start_workers(self, names: list[str]) -> None:
        self.bed.start_workers(names, CHAT_WORKER, *self.changes, CHAT_ANSWER_TOKENS="4")

    def deploy(self) -> None:
        old = {name: process for name, process in self.bed.processes.items() if name.startswith("old-")}
        for process in old.values():
            process.terminate()
        for name, process in old.items():
            assert process.wait(PATIENCE) == 0, f"{name} has exited with {process.returncode}"

    def add_worker(self) -> None:
        self.start_workers(["new-4"])

    def drain(self) -> None:
        name = self.busiest_worker()
        self.cluster.ask("worker", "drain", name)
        until(f"the drain of {name}", PATIENCE, lambda: not self.cluster.ask("key", "list", "--worker", name), 0.3)

    def kill_worker(self) -> None:
        signal_group(self.bed.processes[self.busiest_worker()], signal.SIGKILL)

    def kill_worker_before_report(self) -> None:
        """Makes a worker die at the worst moment: its answer is complete, but the cluster doesn't know."""
        marker = self.bed.directory / "kill-before-report"
        marker.touch()
        until("the end of an answer", PATIENCE, lambda: not marker.exists())

    def kill_leader(self) -> None:
        self.cluster.kill(self.cluster.leader())

    def busiest_worker(self) -> str:
        """Returns the worker that has most keys with unfinished runs."""
        keys = [key for key in self.cluster.ask("key", "list") if key["worker_name"]]
        busy = [key for key in keys if key["state"] == "busy"]
        return statistics.mode(key["worker_name"] for key in busy or keys)

    def user(self, number: int) -> None:
        """Sends a conversation. A user either waits for each answer, streams it, or sends several messages at once."""
        style = ("wait", "stream", "burst")[number % 3]
        unread: list[Call] = []
        for call in self.conversations[number]:
            if len(unread) == BURST or not self.permits.acquire(blocking=False):
                self.read_answers(unread, number)
                self.permits.acquire()
            self.begun.append(call)
            call.seconds = -time.monotonic()
            if style == "burst":
                self.send(call, number, "accept")
                unread.append(call)
            else:
                self.send(call, number, style)
        self.read_answers(unread, number)

    def read_answers(self, calls: list[Call], node: int) -> None:
        while calls:
            self.send(calls.pop(0), node, "wait")

    def send(self, call: Call, node: int, mode: str) -> None:
        """Repeats a request until it has a result (mode accept: a run). After an error, it uses the next node."""
        path = f"/api/v1/call/chat/{call.key}/say" + ("?wait=0s" if mode == "accept" else "")
        flags = ["--max-time", "90", "--json", json.dumps({"text": call.text})]
        flags += ["-H", f"Idempotency-Key: {call.key} {call.text}", "-w", "\n%{http_code}"]
        position = ""
        while not self.stopping and call.result is None and not (mode == "accept" and call.run_ids):
            stream = ["-H", "Accept: text/event-stream", "-H", f"Last-Event-ID: {position}"] if mode == "stream" else []
            reply = self.bed.curl(NODES[node % len(NODES)], path, *flags, *stream)
            body, _, status = reply.stdout.decode(errors="replace").rpartition("\n")
            if mode == "stream" and status == "200":
                position = self.read_events(call, body) or position
            elif reply.returncode == 0 and status in ("200", "202", "422"):
                answer = json.loads(body)
                call.run_ids.add(answer["run_id"])
                if status == "202":
                    continue
                call.result = answer
            elif status.startswith("4") and status != "429":
                call.result = {"status": f"HTTP {status}", "error": body}
            if call.result is None:
                call.errors += 1
                node += 1
                time.sleep(0.2)
            else:
                call.seconds += time.monotonic()

    def read_events(self, call: Call, body: str) -> str:
        """Records the complete events of a stream, and returns the last ID."""
        position = ""
        call.streamed = call.streamed or ""
        for block in body.split("\n\n")[:-1]:
            event = dict(line.split(": ", 1) for line in block.split("\n") if ": " in line)
            position = event.get("id", position)
            data = json.loads(event.get("data", "{}"))
            if "run_id" in data:
                call.run_ids.add(data["run_id"])
            match event.get("event"):
                case "chunk":
                    call.streamed += data.get("text", "")  # the first chunk is a value with the question
                case "attempt":
                    call.streamed, call.attempts = "", call.attempts + 1
                case "result":
                    call.result = data
        return position

    def figures(self) -> str:
        outputs = [call.result["output"] for call in self.calls if call.result and call.result.get("output")]
        seconds = [call.seconds for call in self.calls]
        return (
            f"{len(outputs)} of {self.messages} messages answered, "
            f"{sum(output['cached_tokens'] > 0 for output in outputs)} with the cache; "
            f"{sum(call.streamed is not None for call in self.calls)} streamed, "
            f"{sum(call.attempts for call in self.calls)} of them with a new attempt; "
            f"{sum(call.errors for call in self.calls)} requests repeated at another node; "
            f"answers took {statistics.median(seconds):.1f} s in the median, and up to {max(seconds):.1f} s"
        )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--users", type=int, default=12)
    parser.add_argument("--messages", type=int, default=500)
    parser.add_argument("--echo", action="store_true", help="replace the model by a function that repeats the message")
    options = parser.parse_args()
    if options.users < 1 or options.messages < 14 * options.users:
        parser.error(f"--messages is {options.messages}: must be at least 14 for each user, with 1 user or more")

    install_exit_handlers()
    shutil.rmtree(LOGS, ignore_errors=True)
    began = time.monotonic()
    bed = Testbed(Cluster(LOGS), LOGS)
    trial = Trial(bed, options.users, options.messages, ["echo"] * options.echo)
    try:
        problems = trial.run()
    finally:
        bed.stop()
        bed.cluster.stop()
    kinds = [problem.split(":")[0] for problem in problems]
    counts = {kind: kinds.count(kind) for kind in ["lost", "twice", "order", *kinds]}
    print(*problems[:10], f"{'BROKEN' if problems else 'kept'}: {counts}", sep="\n")
    print(f"{trial.figures()}; {time.monotonic() - began:.0f} s in all")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
