"""Tests the manual's agent, examples/conversation/support.*, with its real libraries and a fake model and bank."""

import json
import signal
import sys

import pytest
from processes import until
from test_conversation import NODE, PATIENCE, Example

pytestmark = pytest.mark.conversation

WORKERS = {"python": [sys.executable, "support.py"], "typescript": [*NODE, "support-worker.mts"]}


@pytest.fixture(params=WORKERS)
def example(request, bed):
    example = Example(bed, request.param)
    example.commands = {"worker": WORKERS[request.param]}
    example.start("worker")
    example.start_model(silence=0)
    until("the worker", PATIENCE, lambda: "support" in bed.cluster.live_workers(), 0.3)
    yield example
    bed.stop()
    bed.cluster.ask_text("key", "delete", "--all", "support", "--yes")  # The languages store different messages.


def ask_for_refund(bed):
    ((question, arguments),) = bed.call("support/ada/say", "refund")["questions"].items()
    return question, arguments["dollars"]


def code_of(bed, method, argument):
    return json.loads(bed.curl(1, f"/api/v1/call/support/ada/{method}", "--json", json.dumps(argument)).stdout)["code"]


def await_turn(bed, number):
    """Returns the JSON of a turn when it is stored. The first turn has the number 1."""

    def read_turns():
        return json.loads(bed.curl(1, "/api/v1/state/support/ada?list=turns").stdout).get("items", [])

    until(f"turn {number}", PATIENCE, lambda: len(read_turns()) >= number, 0.2)
    return json.dumps(read_turns()[number - 1])


def test_decisions_survive_the_worker_and_count_once(example):
    bed = example.bed
    example.start_bank(delay=0)
    question, dollars = ask_for_refund(bed)
    assert code_of(bed, "say", "hello") == "waiting"
    assert code_of(bed, "say", "x" * 10_001) == "limpet.bad_argument"
    for wrong in "yes", 1, None:
        assert code_of(bed, "decide", {"id": question, "approved": wrong}) == "limpet.bad_argument"
    example.replace_worker()
    assert example.payments() == []
    for _ in range(2):
        bed.call("support/ada/decide", {"id": question, "approved": True})
    assert f"Refunded ${dollars}." in await_turn(bed, 1)

    second_question, _ = ask_for_refund(bed)
    bed.call("support/ada/decide", {"id": question, "approved": True})  # a late click on the first question
    bed.call("support/ada/decide", {"id": second_question, "approved": False})
    await_turn(bed, 2)
    assert "message number 3" in bed.call("support/ada/say", "hello")["text"]
    assert [payment["dollars"] for payment in example.payments()] == [dollars]


def test_model_that_fails_after_the_payment_does_not_pay_again(example):
    example.start_bank(delay=0)
    question, dollars = ask_for_refund(example.bed)
    example.signal("model", signal.SIGKILL)
    example.bed.call("support/ada/decide", {"id": question, "approved": True})
    until("a failed try", PATIENCE, lambda: "support.resume has failed" in example.bed.log("worker").lower(), 0.2)
    assert b"only the timers" in example.bed.curl(1, "/api/v1/call/support/ada/resume", "--json", "null").stdout
    example.start_model(silence=0)
    assert f"Refunded ${dollars}." in await_turn(example.bed, 1)
    assert [payment["dollars"] for payment in example.payments()] == [dollars]


def test_abandoned_turn_never_pays(example):
    example.start_bank(delay=0)
    question, _ = ask_for_refund(example.bed)
    example.bed.call("support/ada/abandon")
    example.bed.call("support/ada/decide", {"id": question, "approved": True})
    assert "message number 1" in example.bed.call("support/ada/say", "hello")["text"]
    assert example.payments() == []


def test_kill_during_the_payment_does_not_pay_again(example):
    example.start_bank(delay=3600)
    question, dollars = ask_for_refund(example.bed)
    example.bed.call("support/ada/decide", {"id": question, "approved": True})
    until("the payment", PATIENCE, lambda: bool(example.payments()), 0.1)
    example.replace_worker()
    assert "The outcome is unknown" in await_turn(example.bed, 1)
    assert [payment["dollars"] for payment in example.payments()] == [dollars]
