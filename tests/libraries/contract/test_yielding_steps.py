"""Scenarios for steps whose function yields items."""

import pytest
from driver import WAIT_SECONDS, step, unique_class
from test_inner_steps import PAY, draws, ids, inner_id, tool
from test_step_errors import DONE
from test_step_order import mark
from test_steps import (
    FAIL_ONCE,
    MAX_BYTES,
    MIB,
    REPORT,
    STEP_ID,
    again,
    caught,
    draw,
    drawn,
    effects,
    id_of,
    last_attempt,
    needs_fake,
    needs_nodes,
    reports,
    result_values,
    shared_key,
    values,
)
from test_stored import add, hold, slow, stored_lines, timer, wait_for_lines

A, B, FAIL = draw("a"), draw("b"), step("fail", "no")
BREAK, CLOSE = step("break"), step("break", "close")
# The function goes on only when the loop is about to be left, and then needs longer than the method.
SLOW_ANSWER = A, step("wait", "left"), step("sleep", "50"), B


def yielding(*steps, name="model", at_most_once=False, **body):
    """Returns a yielding step. `body` has the steps of the loop's body for some items."""
    return step("yielding-once" if at_most_once else "yielding", name, steps=steps) | {"body": body}


@pytest.fixture
def key(bed, language):
    return shared_key(bed, language, "stored")


# Items


@pytest.mark.parametrize("at_most_once", [False, True], ids=["plain", "at-most-once"])
def test_items_arrive_live_and_a_later_attempt_gets_them_without_the_function(one_caller, key, at_most_once):
    answer = yielding(A, step("wait", "got"), B, at_most_once=at_most_once, a1=[REPORT, mark("got")])
    assert values(one_caller, key, "retried", answer, FAIL_ONCE) == ["a1", "b1"]
    assert effects(key) == ["a", "values=a1", "b", "values=a1"]


def test_function_does_not_wait_for_the_loop(one_caller, key):
    answer = yielding(A, B, A, mark("ended"), a1=[step("wait", "ended")])
    assert values(one_caller, key, "run", answer) == ["a1", "b1", "a2"]


def test_yielding_steps_are_counted_like_other_steps(one_caller, key):
    steps = yielding(STEP_ID), drawn("model"), yielding(STEP_ID, A), FAIL_ONCE, yielding(STEP_ID, A)
    run = one_caller.ask("start", key.request("retried", *steps))
    assert result_values(one_caller, run) == ["model1", "a1", "a2"]
    assert ids(key) == [id_of(run, "model", count) for count in (1, 3, 4)]


def test_many_items_keep_their_order(one_caller, key):
    found = values(one_caller, key, "retried", yielding(A, step("numbers", "5000")), FAIL_ONCE)
    assert found == ["a1", *map(str, range(5000))]


def test_shared_method_takes_no_yielding_step(bed, language, one_caller):
    key = shared_key(bed, language, "storedlive")
    assert "shared" in one_caller.failure("call", key.request("peek", yielding(A))).reason.lower()
    assert effects(key) == []


# Lost workers


def test_function_runs_again_after_a_loss_in_its_middle(interruption):
    key = interruption.key
    answer = yielding(STEP_ID, drawn("plan"), A, step("wait", "go"), B, a1=[add("lost"), mark("in")])
    run = interruption.run(answer, REPORT, DONE)
    assert (reports(key), ids(key)) == ([["plan1", "a2", "b1"]], [id_of(run, "model")] * 2)
    assert draws(key) == ["plan", "a", "a", "b"]


def test_function_does_not_run_again_after_a_loss_at_its_end(interruption):
    key = interruption.key
    interruption.run(yielding(A, B), REPORT, *hold(), DONE)
    assert (reports(key), draws(key)) == ([["a1", "b1"]] * 2, ["a", "b"])


def test_step_with_at_most_once_is_interrupted_before_any_item(interruption):
    key = interruption.key
    answer = yielding(A, step("wait", "go"), B, at_most_once=True, a1=[draw("got"), mark("in")])
    run = interruption.run(caught(answer), REPORT, DONE)
    assert (reports(key), draws(key)) == ([[f"interrupted model {id_of(run, 'model')}"]], ["a", "got"])


@needs_fake
@pytest.mark.parametrize(("stored", "items"), [(True, ["a1", "b1"]), (False, ["a2", "b2"])])
def test_loop_ends_only_when_the_items_are_stored(bed, one_caller, key, stored, items):
    bed.kill_after_step("model", stored=stored)
    assert values(one_caller, key, "run", yielding(A, B), draw("after")) == [*items, "after1"]


@slow
@needs_nodes
def test_worker_of_another_language_gets_the_items(bed, language, next_language, one_caller):
    key = bed.key_of(unique_class("stored"))
    refused = caught(yielding(B, B, step("refuse", "no"), at_most_once=True, b2=[REPORT]))
    with bed.worker(language, key.cls) as first:
        run = one_caller.ask("start", key.request("run", yielding(A, draw("é😀")), yielding(), refused, *hold()))
        key.wait_for("in")
        first.kill()
    key.file("go").touch()
    with bed.worker(next_language, key.cls):
        assert result_values(one_caller, run) == ["a1", "é😀1", "refused sold_out no"]
    assert (reports(key), draws(key)) == ([["b1", "b2"]] * 2, ["a", "é😀", "b", "b"])


@slow
def test_tries_of_a_timer_share_the_items(one_caller, key):
    one_caller.lines(key, "run", timer(key, "t", "0s", yielding(A, B), REPORT, FAIL_ONCE, DONE))
    wait_for_lines(one_caller, key, 1)
    assert (reports(key), draws(key)) == ([["a1", "b1"]] * 2, ["a", "b"])


def test_cancellation_stops_the_function(one_caller, key):
    run = one_caller.ask("start", key.request("run", yielding(A, step("wait", "go"), B, a1=[mark("in"), BREAK])))
    key.wait_for("in")
    one_caller.ask("cancel", run=run)
    one_caller.lines(key, "run")  # waits until the attempt has ended
    one_caller.lines(key, "run", mark("go"), step("sleep", "50"))
    assert effects(key) == ["a"]


# Leaving the loop


@pytest.mark.parametrize("leave", [BREAK, FAIL], ids=["break", "error"])
def test_later_attempt_gets_all_items_although_the_loop_was_left(one_caller, key, leave):
    key.set_steps("first", yielding(*SLOW_ANSWER, a1=[mark("left"), leave]), FAIL)
    assert values(one_caller, key, "retried", step("include", "first"), yielding(draw("again"))) == ["a1", "b1"]
    assert effects(key) == ["a", "b"]


@pytest.mark.parametrize(
    ("leave", "then"),
    [(CLOSE, [draw("next")]), (BREAK, [drawn("next")]), (BREAK, [yielding(draw("next"))]), (BREAK, [])],
    ids=["close", "another-step", "same-name", "end-of-the-method"],
)
def test_leaving_the_loop_waits_for_the_function(one_caller, key, leave, then):
    """Python's break can't wait, so there only a closed iterator holds up code that isn't a step."""
    found = values(one_caller, key, "run", yielding(*SLOW_ANSWER, a1=[mark("left"), leave]), *then)
    assert (found, effects(key)) == (["a1", *["next1"] * len(then)], ["a", "b", *["next"] * len(then)])


def test_outer_step_waits_for_the_function_of_a_loop_that_it_has_left(one_caller, key):
    leaving = tool(yielding(*SLOW_ANSWER, a1=[mark("left"), BREAK]))
    assert (values(one_caller, key, "run", leaving, draw("next")), effects(key)) == (
        ["a1", "next1"],
        ["a", "b", "next"],
    )


def test_count_advances_after_a_break_at_the_last_item(one_caller, key):
    steps = yielding(STEP_ID, A, a1=[BREAK]), yielding(STEP_ID, B, b1=[BREAK]), FAIL_ONCE
    run = one_caller.ask("start", key.request("retried", *steps))
    assert (result_values(one_caller, run), ids(key)) == (
        ["a1", "b1"],
        [id_of(run, "model", count) for count in (1, 2)],
    )


def test_error_after_the_loop_was_left_fails_the_call(one_caller, key):
    answer = yielding(*SLOW_ANSWER, step("fail", "cut off"), a1=[mark("left"), BREAK])
    assert "cut off" in one_caller.failure("call", key.request("run", answer, DONE)).reason
    assert not stored_lines(one_caller, key)


def test_error_after_the_loop_was_left_fails_the_outer_step(one_caller, key):
    answer = yielding(*SLOW_ANSWER, step("fail", "cut off"), a1=[mark("left"), BREAK])
    [error] = values(one_caller, key, "run", caught(tool(answer)))
    assert error.startswith("error") and "cut off" in error


# Errors


def test_loop_gets_the_items_before_an_error_and_a_retry_runs_the_function_again(one_caller, key):
    answer = yielding(A, B, FAIL_ONCE, a1=[step("sleep", "50")], b1=[REPORT])
    assert (values(one_caller, key, "retried", answer), reports(key)) == (["a2", "b2"], [["a1", "b1"]])


def test_loop_that_retries_the_step_keeps_its_id(one_caller, key):
    answer = yielding(STEP_ID, A, FAIL_ONCE)
    run = one_caller.ask("start", key.request("run", caught(answer), again(answer)))
    assert (result_values(one_caller, run), ids(key)) == (["error first attempt", "a2"], [id_of(run, "model")] * 2)


def test_stored_error_comes_after_its_items(interruption):
    key = interruption.key
    interruption.run(caught(yielding(A, B, FAIL, b1=[REPORT])), drawn("fallback"), REPORT, *hold(), DONE)
    assert reports(key) == [["a1", "b1"], ["error no", "fallback1"]] * 2
    assert draws(key) == ["a", "b", "fallback"]


def test_step_with_at_most_once_keeps_its_items_and_its_error(one_caller, key):
    answer = caught(yielding(A, B, step("refuse", "no"), at_most_once=True, b1=[REPORT]))
    assert values(one_caller, key, "retried", answer, FAIL_ONCE) == ["refused sold_out no"]
    assert (reports(key), draws(key)) == ([["a1", "b1"]] * 2, ["a", "b"])


def test_error_of_a_step_with_at_most_once_keeps_large_items(one_caller, key):
    answer = caught(yielding(step("big", str(2 * MIB)), A, FAIL, at_most_once=True, a1=[draw("got")]))
    assert values(one_caller, key, "retried", answer, FAIL_ONCE) == ["error no"]
    assert effects(key) == ["a", "got", "got"]


def test_items_can_have_three_mib(one_caller, key):
    size = MAX_BYTES - len('["a1",""]')
    answer = step("sizes", steps=[yielding(A, step("big", str(size)))])
    assert (values(one_caller, key, "retried", answer, FAIL_ONCE), effects(key)) == (["2", str(size)], ["a"])


@pytest.mark.parametrize(
    ("item", "code"),
    [(step("nan"), "limpet.bad_state"), (step("big", str(MAX_BYTES - len('["a1",""]') + 1)), "limpet.state_limit")],
    ids=["type", "size"],
)
def test_item_that_cannot_be_stored_stops_the_function(bed, one_caller, key, item, code):
    answer = yielding(A, item, B)
    assert (one_caller.failure("call", key.request("retried", answer)).code, effects(key)) == (code, ["a"])
    key = bed.key_of(key.cls)
    [error] = values(one_caller, key, "retried", caught(answer), FAIL_ONCE)
    assert "limpet step forget" in error and effects(key) == ["a"]


# The loop's body and the function


def test_body_changes_the_state_and_streams_while_the_function_runs(one_caller, key):
    body = add("a"), step("publish", "1"), step("stream", "body"), mark("got")
    answer = yielding(step("stream", "function,"), A, step("wait", "got"), B, a1=body, b1=[add("b")])
    run = one_caller.ask("start", key.request("retried", answer, FAIL_ONCE, *hold()))
    chunks = one_caller.send("stream", run=run)
    for name in "read", "in":
        key.wait_for(name)
    key.file("go").touch()
    assert last_attempt(chunks.result(WAIT_SECONDS)) == ["function,body"]
    assert one_caller.ask("result", run=run)["lines"] == stored_lines(one_caller, key) == ["a", "b"]


def test_function_cannot_change_its_key(one_caller, key):
    for change in step("publish", "1"), step("destroy"):
        assert "step" in one_caller.failure("call", key.request("run", yielding(A, change))).reason.lower()


def test_steps_of_the_function_are_inner_steps_and_steps_of_the_body_are_not(one_caller, key):
    def answer(item):
        return yielding(PAY, step("wait", item), **{item: [PAY, mark(item)]})

    run = one_caller.ask("start", key.request("retried", answer("pay1"), tool(answer("pay3"), FAIL_ONCE)))
    assert result_values(one_caller, run) == ["pay1", "pay2", "pay3", "pay4"]
    paths = "1:model 1:pay", "1:pay", "1:tool 1:model 1:pay", "1:tool 1:pay"
    assert ids(key) == [inner_id(run, *path.split()) for path in paths]
