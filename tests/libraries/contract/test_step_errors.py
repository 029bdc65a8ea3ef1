"""Scenarios for the errors of steps: a later attempt takes the same path, and a copy of an error hides no loss."""

import pytest
from driver import step, wait_until
from test_steps import (
    FAIL_ONCE,
    REPORT,
    STEP_ID,
    ask,
    caught,
    draw,
    drawn,
    durable,
    effects,
    fallback,
    id_of,
    logged,
    once,
    reports,
    shared_key,
    values,
)
from test_stored import add, hold, slow, timer, wait_for_lines

needs_fake, needs_nodes = pytest.mark.needs_fake, pytest.mark.needs_nodes

DONE = add("done")


@pytest.fixture
def key(bed, language):
    return shared_key(bed, language, "stored")


def declined_once(key, name, *steps):
    """Returns a step whose function fails the first time."""
    key.set_steps(name, step("fail", "declined"))
    return durable(name, *steps, draw(name), step("include", name))


# The same path after a lost worker


def test_next_attempt_takes_the_same_fallbacks(interruption, key):
    """One call has all kinds of fallbacks, because a kill takes seconds."""
    wallet, key = key, interruption.key
    to_step = fallback(declined_once(key, "card"), drawn("wallet"))
    to_once = fallback(declined_once(key, "debit"), once("invoice", draw("invoice")))
    to_call = fallback(declined_once(key, "bank"), ask(wallet, draw("charge")))  # no step follows it
    interruption.run(to_step, to_once, to_call, REPORT, *hold(), DONE)
    assert reports(key) == [["wallet1", "invoice1", "charge1"]] * 2
    assert (effects(key)[:-2], effects(wallet)) == (["card", "wallet", "debit", "invoice", "bank"], ["charge"])


def test_next_attempt_gets_the_errors_of_a_name_in_their_order(interruption):
    key = interruption.key
    tries = [caught(durable("pay", draw("pay"), step(how, text))) for how, text in [("refuse", "a"), ("fail", "b")]]
    interruption.run(*tries, drawn("log"), drawn("pay"), REPORT, *hold(), DONE)
    assert reports(key) == [["refused sold_out a", "error b", "log1", "pay3"]] * 2


def test_loop_keeps_the_id_of_its_step_and_each_execution_finds_its_own_calls(interruption, key):
    bank, key = key, interruption.key
    charge = ask(bank, draw("charge"))
    second = durable("pay", STEP_ID, charge, REPORT, *hold())
    run = interruption.run(fallback(declined_once(key, "pay", STEP_ID, charge), drawn("refresh"), second), DONE)
    step_id, again = f"id={id_of(run, 'pay')}", "values=charge2"
    assert effects(key) == [step_id, "pay", "refresh", step_id, again, step_id, again]
    assert effects(bank) == ["charge"] * 2


@slow
def test_next_attempt_finds_a_failed_call_after_a_lost_worker(bed, kill, key):
    card, wallet = key, bed.key_of(key.cls)
    kill.run(fallback(ask(card, draw("card"), FAIL_ONCE), ask(wallet, draw("wallet"))), REPORT, *hold(), DONE)
    assert (reports(kill.key), effects(card), effects(wallet)) == ([["wallet1"]] * 2, ["card"], ["wallet"])


@slow
@needs_nodes
def test_timer_takes_the_same_fallback_after_a_lost_worker(kill):
    key = kill.key
    kill.run(timer(key, "t", "0s", fallback(declined_once(key, "card"), drawn("wallet")), *hold(), DONE))
    assert effects(key) == ["card", "wallet"]


@needs_fake
@pytest.mark.parametrize("stored", [True, False])
def test_timer_takes_the_same_fallback_after_a_kill_at_its_step(bed, one_caller, key, stored):
    bed.kill_after_step("wallet", stored=stored)
    one_caller.lines(key, "run", timer(key, "t", "1s", fallback(declined_once(key, "card"), drawn("wallet")), DONE))
    wait_for_lines(one_caller, key, 1)
    assert effects(key) == ["card", "wallet", *([] if stored else ["wallet"])]


# Retries still retry


def test_errors_are_forgotten_after_a_failure(one_caller, key):
    paying = fallback(declined_once(key, "card"), drawn("wallet"))
    assert values(one_caller, key, "retried", paying, FAIL_ONCE) == ["card2"]


def test_failed_call_starts_anew_after_a_failure(bed, one_caller, key):
    paying = fallback(ask(bed.key_of(key.cls), draw("card"), FAIL_ONCE), drawn("wallet"))
    assert values(one_caller, key, "retried", paying, FAIL_ONCE) == ["card2"]


@slow
@pytest.mark.parametrize("method", ["run", pytest.param("short", marks=pytest.mark.slow_with_fakes)])
def test_errors_of_a_timer_are_forgotten_after_a_failure_or_a_timeout(one_caller, key, method):
    key.set_steps("try", step("fail", "no") if method == "run" else step("wait", "never"))
    steps = fallback(declined_once(key, "card"), drawn("wallet")), step("include", "try"), DONE
    one_caller.lines(key, "run", timer(key, "t", "0s", *steps, method=method))
    wait_for_lines(one_caller, key, 1)
    assert effects(key) == ["card", "wallet", "card"]


@needs_nodes
def test_loop_over_one_name_stores_no_error(bed, one_caller, key):
    failing = caught(durable("pay", step("fail", "try-again")))
    run = one_caller.ask("start", key.request("run", failing, failing, drawn("pay"), drawn("mail")))
    one_caller.ask("result", run=run)
    shown = bed.cluster.run("run", "steps", run)
    assert "mail" in shown and "try-again" not in shown


# Errors that a copy can't represent


@pytest.mark.parametrize("kind", [once, durable], ids=["at-most-once", "plain"])
def test_first_attempt_warns_of_an_error_that_cannot_be_copied(bed, language, one_caller, key, kind):
    worker, rich, exact = bed.shared_worker(language, "stored"), f"rich-{key.key}", f"exact-{key.key}"
    uses = 1 if kind is once else 2  # an ordinary step warns once for each name
    steps = caught(kind(exact, step("fail", "no"))), *[caught(kind(rich, step("fail-rich", "no"))), drawn("a")] * uses
    run = one_caller.ask("start", key.request("run", *steps))
    assert one_caller.ask("result", run=run)["values"][:3] == ["error no", "error no", "a1"]
    wait_until(lambda: logged(worker, rich), "the worker warned")
    [warning] = logged(worker, rich)
    assert ("gatewayError" if language == "go" else "GatewayError") in warning or "response" in warning
    assert not logged(worker, exact) and not logged(worker, "sk_secret")
    if bed.has_nodes:
        assert "sk_secret" not in bed.cluster.run("run", "get", run, "-o", "json")


def test_copy_of_an_error_with_at_most_once_keeps_its_message(one_caller, key):
    paying = caught(once("pay", draw("pay"), step("fail-rich", "no money")))
    assert (values(one_caller, key, "retried", paying, FAIL_ONCE), effects(key)) == (["error no money"], ["pay"])


def test_step_whose_error_cannot_be_copied_runs_again(interruption):
    key = interruption.key
    card = durable("card", draw("card"), step("fail-rich", "declined"))
    interruption.run(fallback(card, drawn("wallet")), *hold(), DONE)
    assert effects(key) == ["card", "wallet", "card"]
