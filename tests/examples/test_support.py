"""Tests the manual's agents, examples/conversation/support*, with their real libraries and a fake model and bank."""

import json
import signal
import sys

import pytest
from processes import end, until
from test_conversation import NODE, PATIENCE, Example

pytestmark = pytest.mark.conversation


@pytest.fixture(params=["python", "typescript"])
def start_agent(request, bed):
    def start(program):
        example = Example(bed, request.param)
        is_python = request.param == "python"
        worker = [sys.executable, f"{program}.py"] if is_python else [*NODE, "worker.mts", program]
        example.commands = {"worker": worker}
        example.start("worker")
        example.start_model(silence=0)
        until("the worker", PATIENCE, lambda: "waiting for tasks" in bed.log("worker"), 0.3)
        return example

    yield start
    bed.stop()
    bed.cluster.ask_text("key", "delete", "--all", "support", "--yes")  # The languages store different messages.


def start_call(bed, method, argument):
    return bed.cluster.call(f"call/support/ada/{method}?wait=0s", argument)["run_id"]


def result_of(bed, run_id):
    return json.loads(bed.curl(1, f"/api/v1/calls/{run_id}?wait=2m").stdout)["output"]


def code_of(bed, method, argument):
    return json.loads(bed.curl(1, f"/api/v1/call/support/ada/{method}", "--json", json.dumps(argument)).stdout)["code"]


def test_agent_streams_remembers_and_pays(start_agent):
    example = start_agent("support")
    example.start_bank(delay=0)
    flags = ["-H", "Accept: text/event-stream", "--json", '"refund"']
    events = example.bed.curl(1, "/api/v1/call/support/ada/say", *flags).stdout.decode().splitlines()
    texts = [json.loads(line.removeprefix("data:")).get("text", "") for line in events if line.startswith("data:")]
    (payment,) = example.payments()
    assert "".join(texts).split() == f"I can offer ${payment['dollars']}. Refunded ${payment['dollars']}.".split()
    assert "message number 2" in example.bed.call("support/ada/say", "hello")


def test_kill_during_the_payment_does_not_pay_again(start_agent):
    example = start_agent("support")
    example.start_bank(delay=3600)
    run_id = start_call(example.bed, "say", "refund")
    payment = until("the payment", PATIENCE, lambda: example.payments()[0], 0.1)
    example.replace_worker()
    answer = result_of(example.bed, run_id)
    assert "unknown" in answer and payment["reference"] in answer
    assert example.payments() == [payment]


def ask_for_refund(bed):
    ((question, arguments),) = bed.call("support/ada/say", "refund")["questions"].items()
    return question, arguments["dollars"]


def test_decisions_survive_the_worker_and_count_once(start_agent):
    example = start_agent("approval")
    bed = example.bed
    example.start_bank(delay=0)
    question, dollars = ask_for_refund(bed)
    for wrong in "yes", 1, None:
        assert code_of(bed, "decide", {question: wrong}) == "limpet.bad_argument"
    example.replace_worker()
    assert example.payments() == []
    assert f"Refunded ${dollars}." in bed.call("support/ada/decide", {question: True})["text"]
    assert code_of(bed, "decide", {question: True}) == "not_waiting"

    second_question, _ = ask_for_refund(bed)
    assert code_of(bed, "decide", {question: True}) == "not_waiting"  # a late click on the first question
    bed.call("support/ada/decide", {second_question: False})
    third_question, _ = ask_for_refund(bed)
    assert "message number 4" in bed.call("support/ada/say", "hello")["text"]  # A new message declines the question.
    assert code_of(bed, "decide", {third_question: True}) == "not_waiting"
    assert [payment["dollars"] for payment in example.payments()] == [dollars]


def test_model_that_fails_after_the_payment_uses_up_the_approval(start_agent):
    example = start_agent("approval")
    example.start_bank(delay=0)
    question, dollars = ask_for_refund(example.bed)
    end(example.bed.processes["model"], signal.SIGKILL)
    assert "error" in example.bed.call("support/ada/decide", {question: True})
    example.start_model(silence=0)
    assert code_of(example.bed, "decide", {question: True}) == "not_waiting"
    assert [payment["dollars"] for payment in example.payments()] == [dollars]
