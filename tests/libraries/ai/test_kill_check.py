"""The check of the kill trial must find each kind of problem."""

from collections.abc import Callable

import pytest
from kill_check import BankRequest, Call, Check, Conversation, Records, Request, ToolCall, Turn


def good_records() -> Records:
    """Returns a turn whose first answer was lost before it was stored."""
    prompt = [("user", "hi")]
    with_results = [*prompt, ("assistant", "r2w0 "), ("c2-0-pay", "receipt 1"), ("c2-1-count", "count 1")]
    tool_calls = [ToolCall("c2-0-pay", "pay", "r2o0"), ToolCall("c2-1-count", "count", "r2o1")]
    requests = [
        Request(1, "hi", 0, "a", prompt, "r1w0 ", [ToolCall("c1-0-pay", "pay", "r1o0")], is_answered=True),
        Request(2, "hi", 0, "b", prompt, "r2w0 ", tool_calls, is_answered=True),
        Request(3, "hi", 1, "b", with_results, "r3w0 ", [], is_answered=True),
    ]
    steps = [{"status": "DONE", "text": "step", "result": result} for result in ("r2w0 r2o0", "receipt 1", "r3w0")]
    parts = [
        {"type": "text", "text": "hir2w0 r3w0 "},
        {"type": "tool-pay", "toolCallId": "c2-0-pay", "output": "receipt 1"},
        {"type": "tool-count", "toolCallId": "c2-1-count", "output": "count 1"},
    ]
    turn = Turn("hi", "iter", True, [Call("run", streamed="r2w0 r3w0 ", text="r3w0 ", steps=steps)])
    conversation = Conversation("key", [turn], counter=1, messages=[{"parts": parts}])
    return Records([conversation], requests, [BankRequest(1, "r2o0", "step-id", is_paid=True)])


def the_call(records: Records) -> Call:
    return records.conversations[0].turns[0].calls[0]


def report_unknown_outcome(records: Records, step_id: str) -> None:
    the_call(records).steps[1].update(status="INTERRUPTED", result="", step_id="step-id")
    records.requests[2].transcript[2] = ("c2-0-pay", f"unknown {step_id}")
    records.conversations[0].messages[0]["parts"][1]["output"] = f"unknown {step_id}"


def test_a_lost_answer_and_an_unknown_outcome_are_no_problems() -> None:
    records = good_records()
    report_unknown_outcome(records, "step-id")
    check = Check(records)
    assert check.problems == []
    assert check.counts["requests answered but not stored"] == check.counts["tool pay: unknown outcome, paid"] == 1


@pytest.mark.parametrize(
    ("spoil", "kinds"),
    [
        (lambda r: r.requests.append(Request(4, "hi", 1, "c", r.requests[2].transcript, "r4w0 ", [])), {"repeated"}),
        (lambda r: the_call(r).steps.pop(), {"steps", "stream", "result", "page"}),
        (lambda r: the_call(r).steps[1].update(is_unused=True), {"steps"}),
        (lambda r: r.bank.insert(0, BankRequest(0, "r2o0", "step-id", is_paid=True)), {"twice"}),
        (lambda r: r.bank.append(BankRequest(2, "r1o0", "other", is_paid=True)), {"twice", "unstored"}),
        (lambda r: r.bank.append(BankRequest(2, "r2o0", "step-id", is_paid=False)), {"tool"}),
        (lambda r: r.bank.clear(), {"tool"}),
        (lambda r: report_unknown_outcome(r, "another ID"), {"tool"}),
        (lambda r: r.requests[2].transcript.insert(1, ("assistant", "r1w0 ")), {"history"}),
        (lambda r: setattr(the_call(r), "streamed", "r1w0 r2w0 r3w0 "), {"stream"}),
        (lambda r: setattr(the_call(r), "text", "r1w0 "), {"result"}),
        (lambda r: setattr(the_call(r), "error", "crash"), {"failed"}),
        (lambda r: setattr(r.conversations[0], "counter", 2), {"state"}),
        (lambda r: r.conversations[0].messages[0]["parts"].pop(), {"page"}),
    ],
)
def test_problems(spoil: Callable[[Records], object], kinds: set[str]) -> None:
    records = good_records()
    spoil(records)
    assert {problem.partition(":")[0] for problem in Check(records).problems} == kinds


def interrupted_records() -> Records:
    """Returns a turn whose approval was cancelled after its payment and then repeated, and one more turn."""
    asked = [("user", "hi"), ("assistant", ""), ("c1-0-refund", "receipt 1"), ("user", "bye")]
    requests = [
        Request(1, "hi", 0, "a", asked[:1], "", [ToolCall("c1-0-refund", "refund", "r1o0")]),
        Request(2, "bye", 0, "a", asked, "r2w0 ", []),
    ]
    calls = [
        Call("ask", steps=[{"status": "DONE", "text": "step", "result": "r1o0"}]),
        Call("approve", error="cancelled", code="limpet.cancelled", interruption="cancel"),
        Call("again", error="refused", code="not_waiting", is_repeat=True),
    ]
    last = Call("bye", streamed="r2w0 ", steps=[{"status": "DONE", "text": "step", "result": "r2w0"}])
    parts = [
        {"type": "text", "text": "hibyer2w0 "},
        {"type": "tool", "toolCallId": "c1-0-refund", "output": "receipt 1"},
    ]
    turns = [Turn("hi", "Chat.chat", True, calls), Turn("bye", "iter", True, [last])]
    conversation = Conversation("key", turns, messages=[{"parts": parts}])
    return Records([conversation], requests, [BankRequest(1, "r1o0", "step-id", is_paid=True)])


@pytest.mark.parametrize(
    ("spoil", "kinds"),
    [
        (lambda r: None, set()),
        (lambda r: r.bank.insert(0, BankRequest(0, "r1o0", "another call", is_paid=True)), {"twice"}),
        (lambda r: r.requests[1].transcript.__setitem__(2, ("c1-0-refund", "declined")), {"tool", "page"}),
        (lambda r: r.refusals.append("no reasoning"), {"refused"}),
        (lambda r: setattr(r.conversations[0].turns[0], "approves", False), {"tool"}),
    ],
)
def test_problems_of_an_interrupted_turn(spoil: Callable[[Records], object], kinds: set[str]) -> None:
    records = interrupted_records()
    spoil(records)
    assert {problem.partition(":")[0] for problem in Check(records).problems} == kinds
