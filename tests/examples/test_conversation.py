"""Two tabs of Chromium use examples/conversation, with its real agent libraries and its fake model and bank."""

import json
import re
import signal
import socket
import sys
from collections.abc import Iterator
from typing import Any

import pytest
from playwright.sync_api import Browser, Locator, Page, Route, expect
from processes import end, signal_group, start, until
from testbed import ROOT, Testbed

pytestmark = pytest.mark.conversation

EXAMPLE = ROOT / "examples/conversation"
NODE = ["node", "--import", "tsx"]
COMMANDS = {
    "python": {"worker": [sys.executable, "conversation.py"], "backend": [sys.executable, "backend.py"]},
    "typescript": {"worker": [*NODE, "worker.mts"], "backend": [*NODE, "backend.mts"]},
}
PATIENCE = 120  # seconds for any step. It is shorter than the timeout of say, and than the silence of the model.


class Example:
    """Example runs the programs of one language, and knows the lines that both tabs must show."""

    def __init__(self, bed: Testbed, language: str) -> None:
        self.bed, self.commands = bed, COMMANDS[language]
        self.backend_port, self.model_port, self.bank_port = (bed.cluster.base_port + n for n in (30, 31, 32))
        self.tabs: list[Page] = []
        self.lines: list[tuple[str, str]] = []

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
        self.tabs[0].get_by_role("button", name="Send").click()

    def full_answer(self, text: str) -> str:
        """Returns the model's answer if it gets the whole conversation as its history."""
        number = sum(role == "user" for role, _ in self.lines) + 1
        words = sum(len(line.split()) for role, line in self.lines if role == "assistant")
        return f"You said: {text} That is your message number {number}, and my earlier answers had {words} words."

    def expect_draft(self, question: str, answer: str) -> None:
        for tab in self.tabs:
            expect(tab.locator("#draft p")).to_have_text([question, answer], timeout=PATIENCE * 1000)

    def ask_for_refund(self) -> int:
        """Waits until both tabs show the open question, and returns the amount that the model has chosen."""
        self.say("refund")
        question = self.tabs[0].locator(".approval").inner_text()
        dollars = int(re.findall(r"\d+", question)[0])
        self.expect_approval(dollars, "ApproveDecline")
        return dollars

    def expect_approval(self, dollars: int, status: str) -> None:
        for tab in self.tabs:
            lines = ["refund", f"I can offer ${dollars}.", f"Refund ${dollars}?{status}"]
            expect(tab.locator("#draft p")).to_have_text(lines, timeout=PATIENCE * 1000)

    def expect_refund(self, dollars: int, outcome: str, *, is_stopped: bool = False) -> None:
        report = f"The refund of ${dollars} {outcome}."
        answer = f"I can offer ${dollars}. {'[stopped]' if is_stopped else report}"
        self.expect_lines(("user", "refund"), ("bank", report), ("assistant", answer))

    def expect_turn(self, question: str, answer: str, *later: tuple[str, str]) -> None:
        self.expect_lines(("user", question), ("assistant", answer), *later)

    def expect_lines(self, *new: tuple[str, str]) -> None:
        self.lines += new
        for tab in self.tabs:
            expect(tab.locator("#log p")).to_have_text([text for _, text in self.lines], timeout=PATIENCE * 1000)
            expect(tab.locator("#log p")).to_have_class([role for role, _ in self.lines])
            expect(tab.locator("#draft p")).to_have_count(0, timeout=PATIENCE * 1000)
            expect(stop_button(tab)).to_be_disabled()
            expect(tab.get_by_role("alert")).to_be_empty()


def await_port(port: int) -> None:
    until(f"port {port}", PATIENCE, lambda: socket.create_connection(("127.0.0.1", port)).close() or True)


def stop_button(tab: Page) -> Locator:
    return tab.get_by_role("button", name="Stop")


@pytest.fixture(params=COMMANDS)
def example(request: pytest.FixtureRequest, bed: Testbed, chromium: Browser) -> Iterator[Example]:
    example = Example(bed, request.param)
    example.start("worker")
    example.start("backend", str(example.backend_port))
    example.start_model(silence=3600)
    await_port(example.backend_port)
    until("the worker", PATIENCE, lambda: "conversations" in bed.cluster.live_workers(), 0.3)
    context = chromium.new_context()
    context.set_default_timeout(PATIENCE * 1000)
    example.tabs = [context.new_page(), context.new_page()]
    for tab in example.tabs:
        tab.goto(f"http://127.0.0.1:{example.backend_port}")
    yield example
    example.tabs[1].screenshot(path=bed.directory / "page.png", full_page=True)
    bed.stop()
    bed.cluster.ask_text("key", "delete", "--all", "conversation", "--yes")  # The languages store different messages.


def test_conversation(example: Example) -> None:
    first, second = example.tabs

    # Both tabs show a running answer, also after a reload, and markup stays text. A stop keeps the partial answer.
    text = "<b>think</b> <img src=x>"
    example.say(text)
    example.expect_draft(text, f"You said: {text}")
    second.reload()
    example.expect_draft(text, f"You said: {text}")
    held: list[Route] = []
    second.route("**/stop*", lambda route: held.append(route))
    stop_button(second).click()  # This stop is held back until a later answer runs.
    stop_button(first).click()
    example.expect_turn(text, f"You said: {text} [stopped]")

    # A stop acts before the model has sent anything.
    example.signal("model", signal.SIGSTOP)
    example.say("anybody there?")
    example.expect_draft("anybody there?", "")
    stop_button(first).click()
    example.expect_turn("anybody there?", "[stopped]")

    # The late stop leaves another answer alone. The model's history has the stopped turns.
    example.say("hello")
    example.expect_draft("hello", "")
    late = held[-1].fetch()  # Chromium can drop the body of a response as soon as the page has read it.
    assert late.json()["status"] == "COMPLETED"
    held[-1].fulfill(response=late)
    example.signal("model", signal.SIGCONT)
    example.expect_turn("hello", example.full_answer("hello"))

    # After kill -9 in the middle of an answer, a new worker gives the whole answer once, from the stored history.
    example.say("think again")
    example.expect_draft("think again", "You said: think again")
    example.signal("worker", signal.SIGKILL)
    end(example.bed.processes["model"], signal.SIGKILL)
    example.start_model(silence=0)
    example.start("worker")
    example.expect_turn("think again", example.full_answer("think again"))

    # A tool sets a reminder. The history with its call is valid for the next answer.
    text = "Remind me in 1 second to stretch"
    example.say(text)
    example.expect_turn(text, "The reminder is set.", ("reminder", "stretch"))
    second.reload()
    example.say("bye")
    example.expect_turn("bye", example.full_answer("bye"))


def test_long_conversation(example: Example) -> None:
    example.say("x" * 10_001)
    expect(example.tabs[0].get_by_role("alert")).to_contain_text("10000", timeout=PATIENCE * 1000)

    # The model gets the latest 20 entries: the second turn has no history, and the third has the second.
    for text, reminders, number, words in ("one", 0, 1, 0), ("two", 20, 1, 0), ("three", 19, 2, 16):
        for _ in range(reminders):
            reminder = f"<b>{len(example.lines)}</b> <img src=x>"
            example.bed.cluster.call("call/conversation/ada/remind", reminder)
            example.lines.append(("reminder", reminder))
        example.say(text)
        answer = f"You said: {text} That is your message number {number}, and my earlier answers had {words} words."
        example.expect_turn(text, answer)

    # A new tab shows the end. Each double click adds one page, and the visible lines stay in their place.
    tab = example.tabs[1]
    tab.reload()
    lines, older = tab.locator("#log p"), tab.get_by_role("button", name="Show older messages")
    expect(lines).to_have_count(21, timeout=PATIENCE * 1000)
    expect(lines.last).to_be_in_viewport()
    for count in 42, 45:
        tab.evaluate("scrollTo(0, 0)")
        tab.screenshot(path=example.bed.directory / "older.png")
        first = lines.first.element_handle()
        place = first.bounding_box()
        older.evaluate("(button) => { button.click(); button.click(); }")
        expect(lines).to_have_count(count, timeout=PATIENCE * 1000)
        assert first.bounding_box() == pytest.approx(place, abs=1)
    expect(older).to_be_hidden()
    example.expect_lines()


def test_answer_that_breaks_off_fails_its_turn(example: Example) -> None:
    example.say("think")
    example.expect_draft("think", "You said: think")
    end(example.bed.processes["model"], signal.SIGKILL)
    example.start_model(silence=0)  # A repeated request would add a second answer to the draft.
    expect(example.tabs[0].get_by_role("alert")).not_to_be_empty(timeout=PATIENCE * 1000)
    example.say("hello")
    example.expect_turn("hello", example.full_answer("hello"))


def test_refund(example: Example) -> None:
    first, second = example.tabs
    example.start_bank(delay=0)

    # A reloaded tab shows the open question. Neither a refusal nor a stop pays.
    dollars = example.ask_for_refund()
    second.reload()
    example.expect_approval(dollars, "ApproveDecline")
    second.screenshot(path=example.bed.directory / "question.png")
    second.get_by_role("button", name="Decline").click()
    example.expect_refund(dollars, "was declined")
    dollars = example.ask_for_refund()
    stop_button(second).click()
    example.expect_refund(dollars, "was declined", is_stopped=True)
    assert example.payments() == []

    # After kill -9, the question returns with the same amount. A stop during the payment lets the payment finish.
    dollars = example.ask_for_refund()
    old_button = first.get_by_role("button", name="Approve").element_handle()
    example.replace_worker()
    first.wait_for_function("(button) => !button.isConnected", arg=old_button)
    example.expect_approval(dollars, "ApproveDecline")
    example.signal("bank", signal.SIGSTOP)
    example.signal("model", signal.SIGSTOP)  # The answer is the same if the stop takes long.
    first.get_by_role("button", name="Approve").click()
    example.expect_approval(dollars, " Approved.")
    with first.expect_response("**/stop*"):
        stop_button(first).click()
    example.signal("bank", signal.SIGCONT)
    (payment,) = until("the payment", PATIENCE, lambda: example.payments() or None)
    assert payment["dollars"] == dollars
    example.expect_refund(dollars, f"was paid with the reference {payment['reference']}", is_stopped=True)
    example.signal("model", signal.SIGCONT)

    # The worker dies before the bank confirms. Nobody is asked again, and the bank gets no second payment.
    end(example.bed.processes["bank"], signal.SIGKILL)
    example.start_bank(delay=3600)
    dollars = example.ask_for_refund()
    first.get_by_role("button", name="Approve").click()
    payment = until("the payment", PATIENCE, lambda: example.payments()[1])
    example.replace_worker()
    example.expect_refund(
        dollars, f"may have been paid. Don't repeat it, but ask the bank about {payment['reference']}"
    )
    assert len(example.payments()) == 2

    # The history with these calls of tools is valid for the next answer.
    example.say("bye")
    example.expect_turn("bye", example.full_answer("bye"))
