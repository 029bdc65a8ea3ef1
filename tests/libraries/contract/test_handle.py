"""Scenarios for the handle of a call, behind a queue that runs Bob's job in the context of Ann's call."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from driver import WAIT_SECONDS, step
from test_inner_steps import ids, inner_id
from test_steps import FAIL_ONCE, STEP_ID, ask, draw, durable, effects, id_of, result_values, shared_key
from test_stored import add, hold, stored_lines

pytestmark = pytest.mark.languages("python", "typescript")


def queued(*steps, name=""):
    return step("queue", name, steps=steps)


@pytest.fixture
def ann(bed, language):
    return shared_key(bed, language, "stored")


@pytest.fixture
def bob(bed, ann):
    return bed.key_of(ann.cls)


def start_behind(caller, ann, bob, *steps, name=""):
    """Starts Bob's call while Ann's job blocks the queue. Returns both runs."""
    first = caller.ask("start", ann.request("run", queued(*hold(), draw("ann"), name=name)))
    ann.wait_for("in")
    second = caller.ask("start", bob.request("retried", *steps))
    bob.wait_for("queued")
    ann.file("go").touch()
    return first, second


@pytest.mark.parametrize("name", ["", "pay"], ids=["after-a-method", "after-a-step"])
def test_step_of_the_handle_belongs_to_its_call(one_caller, ann, bob, name):
    paying = queued(STEP_ID, draw("bob"), name="pay")
    first, second = start_behind(one_caller, ann, bob, paying, FAIL_ONCE, name=name)
    assert (result_values(one_caller, first), result_values(one_caller, second)) == (["ann1"], ["bob1"])
    job = [f"call={second}", "user="]
    assert effects(bob) == [*job, f"id={id_of(second, 'pay')}", "bob", *job]


def test_function_of_the_handle_uses_the_steps_calls_and_state_of_its_call(bed, one_caller, ann, bob):
    wallet = bed.key_of(ann.cls)
    job = queued(durable("pay", STEP_ID, draw("bob")), ask(wallet, draw("charge")), add("paid"))
    first, second = start_behind(one_caller, ann, bob, job, FAIL_ONCE)
    assert (result_values(one_caller, first), result_values(one_caller, second)) == (["ann1"], ["bob1", "charge1"])
    assert f"id={id_of(second, 'pay')}" in effects(bob) and effects(wallet) == ["charge"]
    assert (stored_lines(one_caller, ann) or [], stored_lines(one_caller, bob)) == ([], ["paid"])


def test_handle_from_inside_a_step_belongs_to_that_step(one_caller, ann, bob):
    paying = durable("pay", queued(STEP_ID), queued(STEP_ID, draw("nested"), name="inner"))
    _, run = start_behind(one_caller, ann, bob, paying, name="pay")
    assert result_values(one_caller, run) == ["nested1"]
    assert ids(bob) == [id_of(run, "pay"), inner_id(run, "1:pay", "1:inner")]


def test_handle_has_the_user_of_its_own_ticket(bed, one_caller, ann, bob):
    def call_as(user, key, *steps):
        ticket = one_caller.ask("ticket", key.request("run"), user=user, methods=["run"], watch=False)
        return bed.post_with_ticket(ticket, key, "run", *steps)

    with ThreadPoolExecutor() as threads:
        first = threads.submit(call_as, "ann", ann, queued(*hold()))
        ann.wait_for("in")
        second = threads.submit(call_as, "bob", bob, queued(step("user")))
        bob.wait_for("queued")
        ann.file("go").touch()
        assert first.result(WAIT_SECONDS) == second.result(WAIT_SECONDS) == 200
    assert (effects(ann)[1:], effects(bob)[1:]) == (["user=ann"], ["user=bob"] * 2)


def test_handle_takes_no_step_after_its_method(one_caller, ann, bob):
    one_caller.ask("start", ann.request("run", queued(*hold())))
    ann.wait_for("in")
    late = step("detach", "ended", steps=[queued(draw("late"), name="pay")])
    run = one_caller.ask("start", bob.request("run", late, step("wait", "queued")))
    one_caller.ask("result", run=run)
    ann.file("go").touch()
    bob.wait_for("ended")
    assert effects(bob) == [f"call={run}", "user="]
