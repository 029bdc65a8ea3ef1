"""Scenarios for the option timer_only, which the probes' method ring has."""

import json

import pytest
from driver import step, unique_class
from test_steps import ask, caught, draw, effects, shared_key, values
from test_stored import add, slow, timer, wait_for_lines

REFUSAL = "only the timers of its key can call this method"
CHARGE = draw("charge")


@pytest.fixture
def key(bed, language):
    return shared_key(bed, language, "storedguarded")


@pytest.mark.parametrize("operation", ["call", "start"])
def test_only_a_timer_calls_the_method(caller, key, operation):
    error = caller.failure(operation, key.request("ring", CHARGE))
    assert error.kind == "other" and REFUSAL in error.reason
    caller.lines(key, "run", timer(key, "t", "0s", CHARGE, add("paid"), method="ring"))
    assert (wait_for_lines(caller, key, 1), effects(key)) == (["paid"], ["charge"])


def test_methods_and_timers_cannot_call_it_through_the_cluster(bed, one_caller, key):
    other = bed.key_of(key.cls)
    calls = ask(other, CHARGE, method="ring"), step("start", call=key.request("ring", CHARGE))
    assert [REFUSAL in error for error in values(one_caller, key, "run", *map(caught, calls))] == [True] * 2
    one_caller.lines(key, "run", timer(key, "t", "0s", *map(caught, calls), add("done"), method="ring"))
    assert (wait_for_lines(one_caller, key, 1), effects(key), effects(other)) == (["done"], [], [])


def test_caller_cannot_pretend_to_be_a_timer(one_caller, key):
    one_caller.failure("call", key.request("ring", CHARGE), metadata={"limpet.pin.call": key.key})
    assert effects(key) == []


@pytest.mark.needs_nodes
def test_http_and_tickets_cannot_call_it(bed, one_caller, key):
    status, answer = bed.post(key, "ring", json.dumps([CHARGE]))
    assert status == 400 and REFUSAL in json.dumps(answer)
    refusal = one_caller.failure("ticket", key.request("run"), user="ann", methods=["ring"], watch=False)
    assert "timer_only" in refusal.reason and effects(key) == []


@pytest.mark.needs_nodes
def test_first_try_of_an_imported_timer_calls_the_method(bed, one_caller, key):
    timers = [
        {"name": name, "method": method, "argument": [add(name)], "due": f"{year}-01-01T00:00:00Z"}
        for name, method, year in [("first", "ring", 2020), ("second", "run", 2021)]
    ]
    bed.import_keys({"class": key.cls, "key": key.key, "state": {"lines": []}, "timers": timers})
    assert wait_for_lines(one_caller, key, 2) == ["first", "second"]  # after a failure, the second would go first


@slow
@pytest.mark.needs_nodes
def test_library_refuses_the_calls_that_an_older_worker_has_let_in(bed, language, one_caller):
    key, without_option = bed.key_of(unique_class("storedguarded")), {"WITHOUT_OPTIONS": "1"}
    with bed.worker(language, key.cls, env=without_option):
        pass
    queued = one_caller.ask("start", key.request("ring", CHARGE))
    with bed.worker(language, key.cls):
        assert REFUSAL in one_caller.failure("result", run=queued).reason
        with bed.worker(language, key.cls, env=without_option):  # registers the class again
            pass
        assert REFUSAL in one_caller.failure("call", key.request("ring", CHARGE)).reason
    assert effects(key) == []
