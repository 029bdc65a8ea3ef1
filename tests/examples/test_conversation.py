"""Two tabs of Chromium use the useChat page of examples/conversation, with each worker and a fake model and bank."""

import json
import re
import signal
import socket
import sys
from collections.abc import Iterator
from typing import Any

import pytest
from playwright.sync_api import Browser, Locator, Page, expect
from processes import end, signal_group, start, until
from testbed import ROOT, Testbed

pytestmark = pytest.mark.conversation

EXAMPLE = ROOT / "examples/conversation"
NODE = ["node", "--import", "tsx"]
COMMANDS = {
    "python": {"worker": [sys.executable, "conversation.py"], "backend": [sys.executable, "backend.py"]},
    "typescript": {"worker": [*NODE, "worker.mts"], "backend": [*NODE, "backend.mts"]},
}
PATIENCE = 120  # seconds for any step. It is shorter than the timeout of chat, and than the silence of the model.


class Example:
    """Example runs the programs of one language, and knows the lines that both tabs must show."""

    def __init__(self, bed: Testbed, language: str) -> None:
        self.bed, self.commands = bed, COMMANDS[language]
        self.backend_port, self.model_port, self.bank_port = (bed.cluster.base_port + n for n in (30, 31, 32))
        self.tabs: list[Page] = []
        self.lines: list[str] = []
        self.answers: list[str] = []  # the text of each turn's answer

    def start(self, name: str, *arguments: str) -> None:
        model = {"OPENAI_BASE_URL": f"http://127.0.0.1:{self.model_port}/v1", "OPENAI_API_KEY": "fake"}
        bank = {"BANK_URL": f"http://127.0.0.1:{self.bank_port}"}
        log, environment = self.bed.directory / f"{name}.log", self.bed.cluster.env(1) | model | bank
        self.bed.processes[name] = start(log, environment, *self.commands[name], *arguments, cwd=EXAMPLE)

    def start_model(self, silence: int) -> None:
        self.bed.start("model", EXAMPLE / "fake_model.py", self.model_port, "--silence", silence)
        await_port(self.model_port)

    def start_bank(self, delay: int) -> None:
        self.bed.start("bank", EXAMPLE / "fake_bank.py", self.bank_port, "--delay", delay)
        await_port(self.bank_port)

    def payments(self) -> list[dict[str, Any]]:
        return [json.loads(payment) for payment in re.findall(r"^paid (.*)$", self.bed.log("bank"), re.MULTILINE)]

    def replace_worker(self) -> None:
        self.signal("worker", signal.SIGKILL)
        self.start("worker")

    def signal(self, name: str, what: signal.Signals) -> None:
        signal_group(self.bed.processes[name], what)

    def say(self, text: str) -> None:
        self.tabs[0].get_by_label("Message").fill(text)
        click(self.tabs[0], "Send")

    def full_answer(self, text: str) -> str:
        """Returns the model's answer if it gets the whole conversation as its history."""
        number, words = len(self.answers) + 1, sum(len(answer.split()) for answer in self.answers)
        return f"You said: {text} That is your message number {number}, and my earlier answers had {words} words."

    def expect(self, *new: str, is_busy: bool, tabs: list[Page] | None = None) -> None:
        """Waits until the tabs show the finished turns and these lines, each once."""
        for tab in tabs or self.tabs:
            expect(lines_of(tab)).to_have_text([*self.lines, *new], timeout=PATIENCE * 1000)
            expect(tab.get_by_role("log")).to_have_attribute("aria-busy", json.dumps(is_busy), timeout=PATIENCE * 1000)

    def expect_turn(self, question: str, *answer: str) -> None:
        """Checks a finished turn in both tabs, and in the second one also after a reload."""
        self.expect(question, *answer, is_busy=False)
        self.lines += [question, *answer]
        self.answers.append(" ".join(line for line in answer if not re.match(r"\w+ \{", line)))
        self.tabs[1].reload()
        self.expect(is_busy=False)

    def expect_no_error(self) -> None:
        for tab in self.tabs:
            expect(tab.locator("[role=alert]")).to_be_empty()

    def ask_for_refund(self) -> tuple[int, list[str], str]:
        """Waits for the open question. Returns the model's amount, the lines before the tool, and the tool's text."""
        self.say("refund")
        self.tabs[0].get_by_role("button", name="Approve").wait_for()
        dollars = int(re.findall(r"\d+", lines_of(self.tabs[0]).last.inner_text())[0])
        before, tool = ["refund", f"I can offer ${dollars}."], f'refund {{"dollars":{dollars}}} '
        self.expect(*before, f"{tool}ApproveDecline", is_busy=False)
        return dollars, before, tool


def await_port(port: int) -> None:
    until(f"port {port}", PATIENCE, lambda: socket.create_connection(("127.0.0.1", port)).close() or True)


def lines_of(tab: Page) -> Locator:
    return tab.locator("[role=log] p")


def click(tab: Page, button: str) -> None:
    tab.get_by_role("button", name=button).click()


@pytest.fixture(params=COMMANDS)
def example(request: pytest.FixtureRequest, bed: Testbed, chromium: Browser) -> Iterator[Example]:
    example = Example(bed, request.param)
    example.start("worker")
    example.start("backend", str(example.backend_port))
    example.start_model(silence=3600)
    await_port(example.backend_port)
    until("the worker", PATIENCE, lambda: "conversations" in bed.cluster.live_workers(), 0.3)
    example.tabs = [chromium.new_page(), chromium.new_page()]  # Each has its own six connections.
    for tab in example.tabs:
        tab.set_default_timeout(PATIENCE * 1000)
        tab.goto(f"http://127.0.0.1:{example.backend_port}")
    example.expect(is_busy=False)
    yield example
    example.tabs[0].screenshot(path=bed.directory / "page.png", full_page=True)
    bed.stop()
    bed.cluster.ask_text("key", "delete", "--all", "conversation", "--yes")  # The languages store different messages.


def test_reload_stop_and_regenerate(example: Example) -> None:
    first, second = example.tabs

    # Both tabs show a running answer, also after a reload, and markup stays text. A stop keeps the partial answer.
    text = "<b>think</b> <img src=x>"
    example.say(text)
    example.expect(text, f"You said: {text}", is_busy=True)
    first.reload()
    example.expect(text, f"You said: {text}", is_busy=True)
    click(second, "Stop")
    example.expect_turn(text, f"You said: {text}")

    # A stop acts before the model has sent anything. The model's history has the stopped turns.
    example.signal("model", signal.SIGSTOP)
    example.say("anybody there?")
    example.expect("anybody there?", is_busy=True)
    click(first, "Stop")
    example.expect_turn("anybody there?")
    example.signal("model", signal.SIGCONT)
    example.say("think again")
    example.expect("think again", "You said: think again", is_busy=True)
    click(first, "Stop")
    example.expect("think again", "You said: think again", is_busy=False)

    # Regenerating replaces the stopped answer, in the page and for the model.
    end(example.bed.processes["model"], signal.SIGKILL)
    example.start_model(silence=0)
    click(first, "Regenerate")
    example.expect_turn("think again", example.full_answer("think again"))

    # A tool sets a timer, whose message appears in both tabs. The history with these is valid for the next answer.
    text = "Remind me in 1 second to stretch"
    example.say(text)
    tool = 'set_reminder {"seconds":1,"text":"stretch"} The reminder is set.'
    example.expect_turn(text, tool, "The reminder is set.", "Reminder: stretch")
    example.say("bye")
    example.expect_turn("bye", example.full_answer("bye"))
    example.expect_no_error()


def test_killed_worker_and_leader(example: Example) -> None:
    cluster = example.bed.cluster
    example.say("think")
    example.expect("think", "You said: think", is_busy=True)
    example.signal("worker", signal.SIGKILL)
    end(example.bed.processes["model"], signal.SIGKILL)
    example.start_model(silence=0)
    example.start("worker")
    example.expect_turn("think", example.full_answer("think"))

    # The model stands still in the middle of its answer while the leader dies.
    text = " ".join(f"word{number}" for number in range(30))
    example.say(text)
    expect(lines_of(example.tabs[0]).last).to_contain_text("You said: word0", timeout=PATIENCE * 1000)
    example.signal("model", signal.SIGSTOP)
    expect(example.tabs[0].get_by_role("log")).to_have_attribute("aria-busy", "true")
    cluster.kill(leader := cluster.leader())
    example.signal("model", signal.SIGCONT)
    cluster.leader()
    cluster.restart(leader)  # The tickets name one node, where production has a proxy.
    example.expect_turn(text, example.full_answer(text))
    example.expect_no_error()


def test_long_conversation(example: Example) -> None:
    example.signal("model", signal.SIGSTOP)
    for number in range(52):
        text = f"m{number}"
        message = {"id": text, "role": "user", "parts": [{"type": "text", "text": text}]}
        run_id = example.bed.cluster.call("call/conversation/ada/chat?wait=0s", {"message": message})["run_id"]
        example.bed.call("conversation/ada/stop", run_id)
        example.lines.append(text)
    example.expect(is_busy=False)
    tab = example.tabs[1]
    tab.reload()
    expect(lines_of(tab)).to_have_text(example.lines[2:], timeout=PATIENCE * 1000)
    click(tab, "Show older messages")
    example.expect(is_busy=False)
    expect(tab.get_by_role("button", name="Show older messages")).to_be_hidden()


def test_refund(example: Example) -> None:
    first, second = example.tabs
    example.start_bank(delay=0)

    # A reloaded tab shows the open question, and can decline it.
    dollars, before, tool = example.ask_for_refund()
    second.reload()
    click(second, "Decline")
    expect(second.get_by_role("button", name="Regenerate")).to_be_enabled(timeout=PATIENCE * 1000)
    example.expect_turn(*before, f"{tool}Declined.", lines_of(second).last.inner_text())
    assert example.payments() == []

    # The question needs no worker. After the payment, the worker dies in the model's next answer.
    dollars, before, tool = example.ask_for_refund()
    example.replace_worker()
    example.signal("model", signal.SIGSTOP)
    click(first, "Approve")
    example.expect(*before, f"{tool}Refunded ${dollars}.", is_busy=True)
    second.reload()
    example.expect(*before, f"{tool}Refunded ${dollars}.", is_busy=True)
    example.replace_worker()
    example.signal("model", signal.SIGCONT)
    example.expect_turn(*before, f"{tool}Refunded ${dollars}.", f"Refunded ${dollars}.")
    assert [payment["dollars"] for payment in example.payments()] == [dollars]
    example.expect_no_error()

    # Regenerating would pay again, so it is refused, and the answer comes back.
    click(first, "Regenerate")
    expect(first.get_by_role("alert")).to_contain_text("refund", timeout=PATIENCE * 1000)
    example.expect(is_busy=False)

    # The worker dies before the bank confirms. The model learns the reference, and the bank gets no second payment.
    end(example.bed.processes["bank"], signal.SIGKILL)
    example.start_bank(delay=3600)
    dollars, before, tool = example.ask_for_refund()
    click(first, "Approve")
    payment = until("the payment", PATIENCE, lambda: example.payments()[1])
    example.replace_worker()
    expect(first.locator(".tool").last).to_contain_text(payment["reference"], timeout=PATIENCE * 1000)
    expect(first.get_by_role("button", name="Regenerate")).to_be_enabled(timeout=PATIENCE * 1000)
    report, answer = lines_of(first).all_text_contents()[-2:]
    assert report.startswith(tool) and "unknown" in answer and payment["reference"] in answer
    example.expect_turn(*before, report, answer)
    assert len(example.payments()) == 2
    example.say("bye")
    example.expect_turn("bye", example.full_answer("bye"))


def test_model_that_fails_after_a_payment_keeps_it_in_the_history(example: Example) -> None:
    example.start_bank(delay=0)
    dollars, before, tool = example.ask_for_refund()
    end(example.bed.processes["model"], signal.SIGKILL)
    click(example.tabs[0], "Approve")
    expect(example.tabs[0].get_by_role("alert")).not_to_be_empty(timeout=PATIENCE * 1000)
    example.expect_turn(*before, f"{tool}Refunded ${dollars}.")
    example.start_model(silence=0)
    example.say("hello")
    example.expect_turn("hello", example.full_answer("hello"))
    assert [payment["dollars"] for payment in example.payments()] == [dollars]
