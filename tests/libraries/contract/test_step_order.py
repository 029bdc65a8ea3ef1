"""Scenarios in which the path of a method depends on the order of its steps, or a later attempt leaves one out."""

import pytest
from driver import step, wait_until
from test_steps import (
    FAIL_ONCE,
    REPORT,
    ask,
    caught,
    draw,
    drawn,
    durable,
    effects,
    logged,
    once,
    reports,
    shared_key,
    together,
    values,
)
from test_stored import slow

# Goroutines have no order that a library could repeat.
with_event_loop = pytest.mark.languages("python", "typescript")


def mark(name):
    return step("mark", name)


def drawn_after(name, file):
    """Returns a step whose function returns when a file exists."""
    return durable(name, step("wait", file), draw(name))


@pytest.fixture
def key(bed, language):
    return shared_key(bed, language, "stored")


@with_event_loop
@pytest.mark.parametrize("how", ["as-completed", "wait"])
@pytest.mark.parametrize("place", [0, 1, 2])
def test_race_has_the_same_winner_in_each_attempt(one_caller, key, how, place):
    offers = [caught(drawn_after(name, "decided"), mark(name)) for name in ("x", "y")]
    offers.insert(place, caught(drawn("winner"), mark("winner")))  # a shorter chain of promises would always win
    losers = mark("decided"), step("wait", "x"), step("wait", "y")
    one_caller.lines(key, "retried", step("race", how, steps=offers), REPORT, *losers, FAIL_ONCE)
    assert reports(key) == [["winner1"]] * 2


@with_event_loop
def test_race_is_won_by_the_same_error(one_caller, key):
    offers = caught(drawn_after("x", "decided"), mark("x")), caught(once("y", step("fail", "no")))
    steps = step("race", steps=offers), REPORT, mark("decided"), step("wait", "x")
    one_caller.lines(key, "retried", *steps, FAIL_ONCE)
    assert reports(key) == [["error no"]] * 2


@with_event_loop
def test_branches_that_share_a_name_keep_their_own_values(one_caller, key):
    slower = caught(drawn_after("fetch-a", "b"), durable("summarize", draw("of-a")))
    faster = caught(drawn("fetch-b"), durable("summarize", draw("of-b")), mark("b"))
    one_caller.lines(key, "retried", together(slower, faster), REPORT, FAIL_ONCE)
    assert reports(key) == [["fetch-a1", "of-a1", "fetch-b1", "of-b1"]] * 2


@with_event_loop
def test_stored_step_does_not_wait_for_one_that_nobody_requests(one_caller, key):
    key.set_steps("first", drawn("gone"), drawn("a"), drawn("b"), step("fail", "no"))
    running = durable("new", step("wait", "b"), draw("new"))
    steps = step("include", "first"), together(running, caught(drawn("b"), mark("b")), drawn("a"))
    assert values(one_caller, key, "retried", *steps) == ["new1", "b1", "a1"]


@with_event_loop
def test_branches_that_call_after_a_step_book_each_order_once(bed, one_caller, key):
    ledger = bed.key_of(key.cls)
    slower = caught(drawn_after("a", "b"), ask(ledger, draw("order-a")))
    faster = caught(drawn("b"), ask(ledger, draw("order-b")), mark("b"))
    one_caller.lines(key, "retried", together(slower, faster), REPORT, FAIL_ONCE)
    assert (reports(key), effects(ledger)) == ([["a1", "order-a1", "b1", "order-b1"]] * 2, ["order-b", "order-a"])


@pytest.mark.parametrize("in_step", [False, True], ids=["in-the-method", "in-a-step"])
def test_calls_are_found_in_another_order(bed, one_caller, key, in_step):
    ledger = bed.key_of(key.cls)
    a, b, new = (ask(ledger, draw(word)) for word in ("a", "b", "new"))
    key.set_steps("first", a, b, a, step("fail", "no"))
    steps = step("include", "first"), new, b, a, a, a
    found = values(one_caller, key, "retried", *([durable("book", *steps)] if in_step else steps))
    assert (found, effects(ledger)) == (["new1", "b1", "a1", "a2", "a3"], ["a", "b", "a", "new", "a"])


# Unused steps


@pytest.mark.parametrize("later", [[], [drawn("charge")]], ids=["no-step", "renamed"])
def test_call_reports_the_steps_that_it_has_left_unused(bed, language, one_caller, key, later):
    worker, name = bed.shared_worker(language, "stored"), f"pay-{key.key}"
    key.set_steps("first", drawn(name), once(f"{name}-fee"), step("fail", "no"))
    run = one_caller.ask("start", key.request("retried", step("include", "first"), *later))
    one_caller.ask("result", run=run)
    [warning] = wait_until(lambda: logged(worker, name), "the worker warned")
    assert warning.count(name) == 2
    if bed.has_nodes:
        wait_until(lambda: name in bed.cluster.run("run", "logs", run), "the call's log named the step")
        rows = bed.cluster.run("run", "steps", run).splitlines()
        assert [name in row for row in rows if "unused" in row.lower()] == [True] * 2


def test_used_steps_and_failed_calls_are_not_reported(bed, language, one_caller, key):
    worker, name = bed.shared_worker(language, "stored"), f"pay-{key.key}"
    key.set_steps("failing", caught(durable(name, step("fail", "no"))))
    one_caller.lines(key, "retried", drawn(name), step("include", "failing"), drawn("a"), FAIL_ONCE)
    key.set_steps("first", drawn(name), step("fail", "no"))
    one_caller.failure("call", key.request("retried", step("include", "first"), step("fail", "again")))
    assert len(logged(worker, name)) == 1  # the original error of the step


@slow
def test_metric_counts_unused_steps(new_bed, language):
    """It has a cluster of its own, because other scenarios leave steps unused too."""
    with new_bed() as bed, bed.worker(language, "stored"):
        key, caller = bed.key_of("stored"), bed.caller(language)
        key.set_steps("first", drawn("a"), drawn("a"), drawn("b"), drawn("c"), step("fail", "no"))
        caller.lines(key, "retried", step("include", "first"), drawn("a"))
        series = 'limpet_unused_steps_total{method="stored.retried"} 3\n'
        wait_until(lambda: series in bed.metrics(1), "the metric had three steps")
