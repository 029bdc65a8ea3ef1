"""Conversations use an adapter in each of its library's ways, while their workers and the leader are killed.

The model answers differently each time. No stored request may be repeated, and nothing may be paid twice. Results,
streams, histories and states must agree with the cluster's stored steps and with the bank.

Users also stop answers, cancel calls and repeat their approvals. Each provider must accept each history, an approval
must pay at most once, and its turn must have the receipt or say that the outcome is unknown.
"""

import argparse
import contextlib
import dataclasses
import itertools
import json
import os
import random
import shutil
import signal
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import limpet
import limpet.blocking
from fake_providers import Providers
from kill_check import Call, Check, Conversation, Records, Turn
from kill_launchers import LANGUAGES, ROOT
from kill_services import Services
from processes import cleanup, each, install_exit_handlers, until

from cluster import Cluster

PATIENCE = 60  # seconds for any wait
MAX_KILLS_OF_A_TURN = 3  # spreads the kills over many turns
TURNS_OF_A_CONVERSATION = 4
INTERRUPTIONS = {"Chat.chat": ["stop", "cancel"], "History.run": ["cancel"]}

app = limpet.App()


@app.stateful()
class Support(limpet.Stateful):
    """Declares the methods of the workers."""

    async def say(self, input: Any) -> Any: ...

    async def chat(self, request: Any) -> Any: ...

    @limpet.method(shared=True)
    async def stop(self, run_id: str) -> Any: ...


class Trial:
    def __init__(self, options: argparse.Namespace, directory: Path) -> None:
        self.options, self.directory, self.random = options, directory, random.Random(options.seed)
        self.launcher = LANGUAGES[options.language](directory)
        # The ways that can be interrupted get half of the turns.
        self.ways = itertools.cycle(options.way or [*self.launcher.ways, "Chat.chat", "History.run", "Chat.chat"])
        self.cluster, self.records = Cluster(directory), Records()
        self.services = Services(self.records, options.seed)
        os.environ.update(self.cluster.env(1))  # for the calls of this process
        self.workers: dict[str, int] = {}  # process IDs by name
        self.running: dict[str, Turn] = {}  # the turns with an unfinished call, by prompt
        self.leader_kills = 0
        self.is_killing = True
        self.errors: list[Exception] = []  # of the threads

    def start_worker(self) -> None:
        name = f"worker-{len(self.workers) + 1}"
        variables = {
            "OPENAI_BASE_URL": f"{self.services.url}/{name}/v1",  # for all providers; it tells which worker runs a turn
            "OPENAI_API_KEY": "fake",
            "BANK_URL": f"{self.services.url}/bank",
            "TRIAL_OMIT": self.options.omit or "",
        }
        environment = self.cluster.env(self.random.randint(1, 3)) | variables
        self.workers[name] = self.launcher.start(self.directory / f"{name}.log", environment)

    def talk(self, person: int) -> None:
        """Holds one conversation after the other, until the kills end."""
        for number in itertools.count(1):
            provider = Providers.NAMES[(person + number) % len(Providers.NAMES)]
            conversation = Conversation(f"{provider}.{person}.{number}")
            self.records.conversations.append(conversation)
            while len(conversation.turns) < TURNS_OF_A_CONVERSATION and (self.is_killing or not conversation.turns):
                self.take_turn(conversation, self.options.interruptions)
            if conversation.turns[-1].is_interrupted:  # a model must get the interrupted turn
                self.take_turn(conversation, 0)
            if not self.is_killing:
                return

    def take_turn(self, conversation: Conversation, interruptions: float) -> None:
        way, key = next(self.ways), conversation.key
        turn = Turn(f"{key}.{len(conversation.turns)} {way}", way, approves=self.random.random() < 0.7)
        conversation.turns.append(turn)
        approvals = self.call(key, turn, [], interruptions / 2)
        while approvals:
            following = self.call(key, turn, approvals, interruptions)
            if way in INTERRUPTIONS and (turn.calls[-1].interruption or self.random.random() < interruptions / 2):
                following = self.call(key, turn, approvals, 0, is_repeat=True) or following
            approvals = following

    def interrupt(self, key: str, turn: Turn, call: Call, started: Any, is_approval: bool) -> None:
        """Waits until the turn has reached the model or the bank, so that few calls end before they have begun."""

        def count_activity() -> int:
            requests = [request for request in list(self.records.requests) if request.prompt == turn.prompt]
            orders = {tool_call.order for request in requests for tool_call in request.tool_calls}
            return len(requests) + sum(entry.order in orders for entry in list(self.records.bank))

        before = count_activity()
        while count_activity() == before and not call.has_ended:
            time.sleep(0.02)
        time.sleep(self.random.uniform(0, 0.6 if is_approval else 1.2))
        if not call.has_ended:
            call.interruption = self.random.choice(INTERRUPTIONS[turn.way])
            if call.interruption == "cancel":
                started.cancel()
            else:
                with contextlib.suppress(limpet.CallError):  # a kill can fail the shared method
                    limpet.blocking.call(Support.key(key).stop, call.run_id)

    def call(
        self, key: str, turn: Turn, approvals: list[str], interruptions: float, *, is_repeat: bool = False
    ) -> list[str]:
        """Sends the turn's prompt, or else its decision about the approvals. Returns the IDs of new approvals."""
        if turn.way != "Chat.chat":
            content = {"approvals": dict.fromkeys(approvals, turn.approves)} if approvals else {"prompt": turn.prompt}
            started = limpet.blocking.start(Support.key(key).say, {"way": turn.way, **content})
        elif approvals:
            decisions = [{"id": id, "approved": turn.approves} for id in approvals]
            started = limpet.blocking.start(Support.key(key).chat, {"approvals": decisions})
        else:
            message = {"id": turn.prompt, "role": "user", "parts": [{"type": "text", "text": turn.prompt}]}
            started = limpet.blocking.start(Support.key(key).chat, {"message": message})
        call, values = Call(started.run_id, is_repeat=is_repeat), []
        turn.calls.append(call)
        self.running[turn.prompt] = turn
        interrupter = None
        if turn.way in INTERRUPTIONS and self.random.random() < interruptions:
            interrupter = self.run_in_thread(self.interrupt, key, turn, call, started, bool(approvals))
        for chunk in started:
            if chunk.restart:
                call.streamed, call.has_gap, values = "", False, []
            call.has_gap |= chunk.missing > 0
            call.streamed += chunk.text
            if chunk.value is not None:
                values.append(chunk.value)
        del self.running[turn.prompt]
        call.has_ended = True
        if interrupter:
            interrupter.join()
        try:
            result = started.result()
        except limpet.CallError as error:
            call.error, call.code = str(error), error.code or ""
            return []
        call.is_stopped = any(value.get("finishReason") == "interrupted" for value in values)
        call.text = result.get("text")
        call.error = "".join(value["errorText"] for value in values if value["type"] == "error")
        return result.get("approvals") or [v["approvalId"] for v in values if v["type"] == "tool-approval-request"]

    def choose_victim(self) -> tuple[str, list[Turn]] | None:
        """Returns a living worker that is in the middle of turns, and these turns."""
        running = dict(self.running)
        worker_of = {r.prompt: r.worker for r in list(self.records.requests) if r.prompt in running}
        victims = []
        for worker in sorted(set(worker_of.values()) - self.services.killed):
            turns = [running[prompt] for prompt in worker_of if worker_of[prompt] == worker]
            if all(turn.kills < MAX_KILLS_OF_A_TURN for turn in turns):
                victims.append((worker, turns))
        return self.random.choice(victims) if victims else None

    def kill_workers(self) -> None:
        while len(self.services.killed) < self.options.kills:
            # The pause begins when a turn runs, so the kills don't gather at the first request after a restart.
            until("a running turn", PATIENCE, self.choose_victim, 0.02)
            time.sleep(self.random.uniform(0, 2 * self.options.pause))
            if victim := self.choose_victim():
                worker, turns = victim
                os.kill(self.workers[worker], signal.SIGKILL)
                self.services.killed.add(worker)
                for turn in turns:
                    turn.kills += 1
                self.start_worker()
                if len(self.services.killed) % 20 == 0:
                    print(f"killed {len(self.services.killed)} workers and {self.leader_kills} leaders", flush=True)

    def kill_leaders(self) -> None:
        """Spreads its kills over the kills of workers."""
        while self.leader_kills < self.options.leader_kills:
            due = self.options.kills * (self.leader_kills + 1) // (self.options.leader_kills + 1)
            until("more killed workers", 10 * PATIENCE, lambda due=due: len(self.services.killed) >= due)
            leader = self.cluster.leader()
            until("a running turn", PATIENCE, self.choose_victim, 0.02)
            self.cluster.kill(leader)
            self.leader_kills += 1
            self.cluster.leader()
            self.cluster.restart(leader)
            until("three healthy nodes", PATIENCE, self.is_cluster_healthy, 0.5)

    def is_cluster_healthy(self) -> bool:
        return all(node["healthy"] for node in self.cluster.ask("cluster", "status")["nodes"])

    def read_stored_data(self, conversation: Conversation) -> None:
        page = self.cluster.call(f"call/support/{conversation.key}/messages", {})["output"]
        conversation.messages = [message for turn in page["turns"] for message in turn["messages"]]
        conversation.counter = self.cluster.call(f"state/support/{conversation.key}")["state"].get("counter", 0)
        for turn in conversation.turns:
            for call in turn.calls:
                call.steps = self.cluster.ask("run", "steps", call.run_id)

    def run_in_thread(self, function: Callable[..., None], *arguments: Any) -> threading.Thread:
        def run() -> None:
            try:
                function(*arguments)
            except Exception as error:
                self.errors.append(error)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    def await_threads(self, threads: list[threading.Thread], goal: str, timeout: float) -> None:
        """Raises the error of any thread at once, because the other threads would wait for that thread."""
        until(goal, timeout, lambda: bool(self.errors) or not any(thread.is_alive() for thread in threads))
        if self.errors:
            raise self.errors[0]

    def run(self) -> None:
        for _ in range(self.options.workers):
            self.start_worker()
        until("a worker", PATIENCE, lambda: bool(self.cluster.live_workers()), 0.3)

        people = [self.run_in_thread(self.talk, person + 1) for person in range(self.options.conversations)]
        killers = [self.run_in_thread(self.kill_workers), self.run_in_thread(self.kill_leaders)]
        self.await_threads(killers, "the kills", PATIENCE * (self.options.kills + self.options.leader_kills))
        self.is_killing = False
        # A call that has lost many workers pauses for up to a minute before its next attempt.
        self.await_threads(people, "the last turns", 3 * PATIENCE)
        each(self.read_stored_data, self.records.conversations)
        self.cluster.expect_equal_states()


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--language", choices=LANGUAGES, default="python", help="language of the workers")
    parser.add_argument("--kills", type=int, default=100, help="workers to kill")
    parser.add_argument("--leader-kills", type=int, default=3, help="leaders to kill")
    parser.add_argument("--conversations", type=int, default=16, help="conversations at once")
    parser.add_argument("--workers", type=int, default=6, help="workers at once")
    parser.add_argument("--pause", type=float, default=0.4, help="mean seconds between two kills of workers")
    parser.add_argument("--interruptions", type=float, default=0.5, help="share of suitable calls to stop or cancel")
    parser.add_argument("--seed", type=int, default=1, help="seed of the pauses, victims and answers")
    parser.add_argument("--way", action="append", help="use only this way to run the agent; can be repeated")
    parser.add_argument(
        "--omit", choices=["adapter", "at-most-once"], help="omit a protection, so that the trial fails"
    )
    options = parser.parse_args()
    if min(options.kills, options.conversations, options.workers) < 1 or min(options.leader_kills, options.pause) < 0:
        parser.error("--kills, --conversations and --workers must be at least 1, and the other numbers at least 0")
    ways = LANGUAGES[options.language].ways
    if options.omit == "adapter":
        ways = ways[:-2]  # History.run and Chat.chat always use the adapter.
        options.way = options.way or ways
    if unknown := set(options.way or []) - set(ways):
        parser.error(f"--way is {min(unknown)!r}: must be one of {', '.join(ways)}")
    return options


def main() -> int:
    options = parse_options()
    directory = ROOT / f".cache/agents/kill-trial-{options.language}"
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    print(f"the logs are in {directory}", flush=True)
    install_exit_handlers()
    began = time.monotonic()
    # At exit, the cluster's directory would be deleted first, and the restarted nodes could no longer be found.
    with cleanup:
        trial = Trial(options, directory)
        trial.run()

    (directory / "records.json").write_text(json.dumps(dataclasses.asdict(trial.records), indent=1))
    check = Check(trial.records)
    counts = {
        "seconds": round(time.monotonic() - began),
        "killed workers": len(trial.services.killed),
        "killed leaders": trial.leader_kills,
        **dict(sorted(check.counts.items())),
        **Counter(f"problems of the kind {problem.partition(':')[0]}" for problem in check.problems),
        "problems": len(check.problems),
    }
    print(*check.problems, *(f"{count:6} {name}" for name, count in counts.items()), sep="\n")
    return 1 if check.problems else 0


if __name__ == "__main__":
    sys.exit(main())
