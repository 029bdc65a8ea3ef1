"""Tabs of Chromium talk to the agent of examples/conversation, while its workers and the leader are killed.

The model answers differently each time. No request whose step has returned may be repeated, no refund may be paid
twice, and each tab must end with the whole text once.
"""

import argparse
import os
import random
import re
import shutil
import signal
import sys
import time
from collections import Counter
from pathlib import Path

from conversation_check import Check, Records, Tab
from conversation_services import Services
from conversation_workers import LANGUAGES
from playwright.sync_api import Browser, Page, sync_playwright
from processes import at_once, cleanup, install_exit_handlers, until
from testbed import ROOT

from cluster import Cluster

PATIENCE = 300  # seconds for any wait
MAX_KILLS_OF_A_TURN = 6  # A call fails when it has lost more than 10 workers.
KILLS_OF_A_ROUND = 50  # Each round has new conversations, so that the pages stay short.
PERSON = Path(__file__).with_name("conversation_tab.js")


class Trial:
    def __init__(self, options: argparse.Namespace, directory: Path) -> None:
        self.options, self.directory = options, directory
        self.cluster, self.records = Cluster(directory), Records()
        self.services = Services(self.cluster, self.records)
        self.launcher = LANGUAGES[options.language](directory)
        self.workers: dict[str, int] = {}  # process IDs by name
        self.kills_of_turn: Counter[str] = Counter()
        self.leader_kills = 0

    def start_worker(self) -> None:
        name = f"worker-{len(self.workers) + 1}"
        variables = {
            "OPENAI_BASE_URL": f"{self.services.url}/v1",
            "OPENAI_API_KEY": name,  # tells the model which worker runs a turn
            "BANK_URL": f"{self.services.url}/bank",
            "STEP_LOG": str(self.directory / "steps.log"),
        }
        environment = self.cluster.env(random.randint(1, 3)) | variables
        self.workers[name] = self.launcher.start(self.directory / f"{name}.log", environment)

    def open_tab(self, chromium: Browser, key: str, *, is_talking: bool) -> Page:
        page = chromium.new_page()  # Each page has its own profile, and so its own six connections.
        page.set_default_timeout(PATIENCE * 1000)
        page.goto(f"{self.services.url}/?{key}")
        page.evaluate(f"(values) => ({PERSON.read_text().rstrip().removesuffix(';')})(...values)", [key, is_talking])
        return page

    def returned_requests(self) -> set[int]:
        log = self.directory / "steps.log"
        text = log.read_text() if log.exists() else ""
        return {int(number) for number in re.findall(r"^model .*?\br(\d+)w0 ", text, re.MULTILINE)}

    def choose_victim(self) -> tuple[str, list[str]] | None:
        """Returns a living worker that is in the middle of turns, and these turns."""
        latest = {request.turn.rpartition("-")[0]: request for request in list(self.records.requests)}  # of each key
        returned = self.returned_requests()
        running: dict[str, list[str]] = {}
        for request in latest.values():
            if request.worker not in self.services.killed and (request.tools or request.number not in returned):
                running.setdefault(request.worker, []).append(request.turn)
        victims = [
            (worker, turns)
            for worker, turns in running.items()
            if all(self.kills_of_turn[turn] < MAX_KILLS_OF_A_TURN for turn in turns)
        ]
        return random.choice(victims) if victims else None

    def kill_workers(self, total: int) -> None:
        while len(self.services.killed) < total:
            # The pause begins when a turn runs, so the kills don't gather at the first request after a restart.
            until("a running turn", PATIENCE, self.choose_victim)
            time.sleep(random.uniform(0, 2 * self.options.pause))
            worker, turns = until("a running turn", PATIENCE, self.choose_victim)
            os.kill(self.workers[worker], signal.SIGKILL)
            self.services.killed.add(worker)
            self.kills_of_turn.update(turns)
            self.start_worker()
            if len(self.services.killed) % 10 == 0:
                print(f"killed {len(self.services.killed)} workers and {self.leader_kills} leaders", flush=True)

    def kill_leaders(self, worker_kills: int) -> None:
        """Spreads its kills over the kills of workers, and returns before the first that is due after worker_kills."""
        while self.leader_kills < self.options.leader_kills:
            due = self.options.kills * self.leader_kills // self.options.leader_kills
            if due >= worker_kills:
                return
            until("more killed workers", 10 * PATIENCE, lambda due=due: len(self.services.killed) >= due)
            time.sleep(random.uniform(0, 2 * self.options.pause))
            leader = self.cluster.leader()
            until("a running turn", PATIENCE, self.choose_victim)
            self.cluster.kill(leader)
            self.leader_kills += 1
            self.cluster.leader()
            self.cluster.restart(leader)
            until("three healthy nodes", PATIENCE, self.is_cluster_healthy, 0.5)

    def is_cluster_healthy(self) -> bool:
        return all(node["healthy"] for node in self.cluster.ask("cluster", "status")["nodes"])

    def has_timers(self, key: str) -> bool:
        return bool(self.cluster.ask("key", "get", f"conversation/{key}")["stored"].get("timers"))

    def await_last_lines(self, key: str, tabs: list[Page]) -> None:
        """Waits until the key has no turn and no timer left, and the tabs show all entries of its history."""
        tabs[0].wait_for_function("tab.isIdle()", polling=200)
        self.records.turns[key] = tabs[0].evaluate("tab.turns")
        until("the reminders", PATIENCE, lambda: not self.has_timers(key))
        entries = self.cluster.call(f"state/conversation/{key}")["lists"]["history"]["length"]
        for tab in tabs:
            tab.wait_for_function(f"log.querySelectorAll('.assistant, .reminder').length >= {entries}", polling=200)
            shown = tab.evaluate("[...log.children].map((line) => [line.className, line.textContent])")
            self.records.tabs.append(Tab(key, shown, *tab.evaluate("[tab.drafts, tab.decisions, tab.reopened]")))

    def run(self, chromium: Browser) -> None:
        for _ in range(self.options.workers):
            self.start_worker()
        until("a worker", PATIENCE, lambda: bool(self.cluster.live_workers()), 0.3)
        for number, killed in enumerate(range(0, self.options.kills, KILLS_OF_A_ROUND), 1):
            keys = [f"c{number}.{n + 1}" for n in range(self.options.conversations)]
            self.play_round(chromium, keys, min(killed + KILLS_OF_A_ROUND, self.options.kills))
        self.records.returned = self.returned_requests()
        self.cluster.expect_equal_states()

    def play_round(self, chromium: Browser, keys: list[str], total_kills: int) -> None:
        tabs = {key: [self.open_tab(chromium, key, is_talking=first) for first in (True, False)] for key in keys}
        at_once(lambda: self.kill_workers(total_kills), lambda: self.kill_leaders(total_kills))
        for talking, _ in tabs.values():
            talking.evaluate("tab.isTalking = false")
        for key in keys:
            self.await_last_lines(key, tabs[key])
            for tab in tabs[key]:
                tab.close()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--language", choices=LANGUAGES, default="python", help="language of the workers")
    parser.add_argument("--kills", type=int, default=200, help="workers to kill")
    parser.add_argument("--leader-kills", type=int, default=20, help="leaders to kill")
    parser.add_argument("--conversations", type=int, default=4, help="conversations at once, each with two tabs")
    parser.add_argument("--workers", type=int, default=4, help="workers at once")
    parser.add_argument("--pause", type=float, default=1, help="mean seconds between two kills of workers")
    options = parser.parse_args()
    if min(options.kills, options.conversations, options.workers) < 1 or min(options.leader_kills, options.pause) < 0:
        parser.error("--kills, --conversations and --workers must be at least 1, and the other numbers at least 0")

    directory = ROOT / f".cache/examples/conversation-trial-{options.language}"
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    print(f"the logs are in {directory}", flush=True)
    install_exit_handlers()
    began, trial = time.monotonic(), Trial(options, directory)
    # At exit, the cluster's directory would be deleted first, and the restarted nodes could no longer be found.
    with cleanup, sync_playwright() as playwright:
        trial.run(playwright.chromium.launch(executable_path=shutil.which(os.environ.get("CHROMIUM", "chromium"))))

    check = Check(trial.records)
    counts = {
        "seconds": round(time.monotonic() - began),
        "killed workers": len(trial.services.killed),
        "killed leaders": trial.leader_kills,
        "turns": sum(map(len, trial.records.turns.values())),
        "turns that lost a worker": len(trial.kills_of_turn),
        "tabs": len(trial.records.tabs),
        **dict(sorted(check.counts.items())),
        "problems": len(check.problems),
    }
    print(*(f"{count:6} {name}" for name, count in counts.items()), *check.problems, sep="\n")
    return 1 if check.problems else 0


if __name__ == "__main__":
    sys.exit(main())
