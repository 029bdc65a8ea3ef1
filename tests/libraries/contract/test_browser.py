"""Scenarios for the client for browsers, which runs in Node.js here."""

import pytest
from driver import ROOT, WAIT_SECONDS, step, unique_class, wait_until
from test_steps import MIB, shared_key
from test_unfinished_calls import two_attempts
from test_watch import create_ticket, publish

pytestmark = pytest.mark.needs_nodes


@pytest.fixture
def page(bed):
    return bed.new_caller("typescript", command=["node", str(ROOT / "sdk/typescript/test/programs/page.mjs")])


def test_page_sends_and_receives_binary_data(one_caller, page, key):
    ticket = create_ticket(one_caller, key, "ada", "reverse")
    assert page.ask("reverse", ticket=ticket, argument=[0, 255, 254]) == [[254, 255, 0]] * 2


@pytest.mark.languages("python", "go")
def test_page_refuses_an_event_with_a_number_that_would_be_rounded(bed, language, one_caller, page):
    bed.shared_worker(language, "stored")
    key = bed.key_of(f"stored{language}")
    ticket = create_ticket(one_caller, key, "ada", "run", watch=True)
    failure = page.failure("event", key.request("run", publish({"id": 2**60 + 1})), ticket=ticket)
    assert f"value.id is {2**60 + 1}" in failure.reason


@pytest.mark.languages("typescript")
def test_reloaded_page_finds_its_call_and_reads_the_latest_attempt(bed, language, one_caller, page):
    key = shared_key(bed, language, "storedlive")
    ticket = create_ticket(one_caller, key, "ada", "retried")
    key.file("read").touch()
    run = bed.start_with_ticket(ticket, key, "retried", *two_attempts(key), step("chunk", str(9 * MIB)))
    key.wait_for("in")
    found = page.ask("reload", ticket=ticket)
    [call] = found["calls"]
    assert (call["runId"], call["method"], call["isRunning"], found["text"]) == (run, "retried", True, "live")
    key.file("go").touch()
    assert page.ask("rest", ticket=ticket) == ["end", None]


@pytest.mark.slow
@pytest.mark.languages("go")
def test_page_learns_that_its_call_waits_for_a_worker(bed, language, one_caller, page):
    key = bed.key_of(unique_class("stored"))
    with bed.worker(language, key.cls):
        one_caller.lines(key, "run")
        ticket = create_ticket(one_caller, key, "ada", "run", watch=True)
    event = page.send("event", key.request("run", publish("back")), ticket=ticket)
    wait_until(lambda: page.ask("statuses") == [None, "limpet.no_worker"], "onStatus reported the wait")
    with bed.worker(language, key.cls):
        assert event.result(WAIT_SECONDS) == "back"
