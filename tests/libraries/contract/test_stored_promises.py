"""Scenarios in which stored keys share objects, are deleted, fill up, or could cause an effect twice."""

import time

import pytest
from driver import step, unique_class, wait_until
from test_stored import add, hold, stored_lines, timer, wait_for_lines

slow = pytest.mark.slow


@pytest.fixture
def worker(bed, language):
    return bed.shared_worker(language, "stored")


@pytest.fixture
def key(bed, language, worker):
    return bed.key_of(f"stored{language}")


def logged_lines(worker, *words):
    def find():
        return [line for line in worker.output().lower().splitlines() if all(word in line for word in words)]

    return wait_until(find, f"the worker logged {words}")


def test_second_key_that_takes_an_object_is_refused_and_harms_no_key(bed, one_caller, key):
    ann, bob = key, bed.key_of(key.cls)
    one_caller.lines(ann, "run", step("constant"), add("a1"))
    one_caller.lines(bob, "run", add("b1"))
    error = one_caller.failure("call", bob.request("run", step("constant"), step("edit", "b2")))
    assert error.code == "limpet.bad_state" and "state.lines" in error.reason and ann.key not in error.reason
    assert one_caller.lines(ann, "run", add("a2")) == ["start", "a1", "a2"]
    assert [stored_lines(one_caller, one) for one in (ann, bob)] == [["start", "a1", "a2"], ["b1"]]


@slow
@pytest.mark.needs_nodes
def test_object_in_two_fields_is_refused(bed, language, one_caller):
    cls = unique_class("storedtwice")
    with bed.worker(language, cls):
        key = bed.key_of(cls)
        error = one_caller.failure("call", key.request("run", add("old"), step("twice")))
        assert error.code == "limpet.bad_state" and "state.lines" in error.reason and "state.other" in error.reason
        assert one_caller.lines(key, "run", add("new")) == ["new"]


def test_unreadable_key_is_deleted_with_permission_and_in_its_namespace(bed, language, key):
    caller, request = bed.caller(language), key.request("run")
    bed.set_state(key, {"lines": 5})
    assert caller.failure("call", request).code == "limpet.bad_state"

    if bed.has_nodes:
        token = bed.ask("token", "create", "--role", "sdk")["token"]
        env = {name: token if value == bed.cluster.token else value for name, value in bed.cluster.env.items()}
        assert "role" in bed.new_caller(language, env).failure("delete", request).reason
        assert bed.in_namespace("team").caller(language).ask("delete", request) is False

    assert [caller.ask("delete", request) for _ in range(2)] == [True, False]
    assert caller.lines(key, "run", add("1")) == ["1"]
    assert caller.ask("delete", request) is True
    assert caller.lines(key, "run", add("2")) == ["2"]


@slow
def test_tries_of_a_timer_charge_once_with_the_id_of_the_call(bed, one_caller, key):
    account = bed.key_of(key.cls)
    steps = step("charge", call=account.request("run", add("10"))), step("fail-once"), add("done")
    for count in 1, 2:
        one_caller.lines(key, "run", timer(key, "t", "0s", *steps))
        wait_for_lines(one_caller, key, count)
        assert stored_lines(one_caller, account) == ["10"] * count
    run = one_caller.ask("start", key.request("run", *steps))
    one_caller.ask("result", run=run)
    first, repeated, second, ordinary = [event for event in key.events() if event.startswith("id=")]
    assert first == repeated != second
    assert ordinary == f"id={run}"


def test_timer_obeys_the_delay_of_its_error(bed, one_caller, key):
    began = time.time()
    one_caller.lines(key, "run", timer(key, "t", "0s", step("retry-after", "3600")))
    wait_until(lambda: bed.timers(key)["t"]["failures"], "the timer failed")
    assert began + 3590 < bed.timers(key)["t"]["due"] < time.time() + 3610


@slow
def test_unordered_argument_is_recognized_by_the_next_worker(bed, language, one_caller, key):
    parent = bed.key_of(unique_class("stored"))
    with bed.worker(language, parent.cls) as first:
        run = one_caller.ask("start", parent.request("run", step("unordered", call=key.request("run")), *hold()))
        parent.wait_for("in")
        first.kill()
    parent.file("go").touch()
    with bed.worker(language, parent.cls):
        one_caller.ask("result", run=run)
    assert stored_lines(one_caller, key) == ["once"]


def test_worker_warns_once_before_a_key_is_full(one_caller, worker, key):
    one_caller.lines(key, "run", step("grow", "830000"))
    assert key.key not in worker.output()
    one_caller.lines(key, "run", step("grow", "20000"))
    one_caller.lines(key, "run", add("1"))
    assert len(logged_lines(worker, key.key, "1048576", "lines")) == 1
