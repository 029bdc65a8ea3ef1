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


def test_keys_that_take_one_constant_stay_apart(bed, one_caller, key):
    ann, bob, eve = key, bed.key_of(key.cls), bed.key_of(key.cls)
    for one in ann, bob:
        one_caller.lines(one, "run", step("constant"))
    one_caller.lines(ann, "run", add("a1"))
    run = one_caller.ask("start", ann.request("run", add("a2"), *hold()))
    ann.wait_for("in")
    one_caller.lines(bob, "run", add("b"))
    one_caller.failure("call", bob.request("run", step("edit", "x"), step("fail", "no")))
    ann.file("go").touch()
    one_caller.ask("result", run=run)
    one_caller.lines(eve, "run", step("constant"))
    stored = [stored_lines(one_caller, one) for one in (ann, bob, eve)]
    assert stored == [["start", "a1", "a2"], ["start", "b"], ["start"]]


@slow
@pytest.mark.needs_nodes
def test_object_in_two_fields_is_separated_as_by_a_reload(bed, language, one_caller):
    cls = unique_class("storedtwice")
    with bed.worker(language, cls) as worker:
        for reloads in False, True:
            key = bed.key_of(cls)
            one_caller.lines(key, "run", add("old"), step("twice"), release=reloads)
            one_caller.lines(key, "run", step("edit", "new"))
            state = bed.http("GET", f"state/{cls}/{key.key}")[1]["state"]
            assert (state["lines"], state["other"]) == (["new"], ["old"])
            if not reloads:
                assert len(logged_lines(worker, "state.lines", "state.other")) == 1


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
