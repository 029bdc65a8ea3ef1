"""Scenarios for the errors of steps: a later attempt takes the same path, and each attempt gets a copy."""

import pytest
from driver import step, wait_until
from test_steps import (
    FAIL_ONCE,
    REPORT,
    STEP_ID,
    again,
    ask,
    caught,
    draw,
    drawn,
    durable,
    effects,
    fallback,
    id_of,
    independent,
    logged,
    once,
    reports,
    shared_key,
    values,
)
from test_stored import add, hold, slow, timer, wait_for_lines

needs_fake, needs_nodes = pytest.mark.needs_fake, pytest.mark.needs_nodes
# A step of TypeScript has no signal of its own.
with_cancellation = pytest.mark.languages("python", "go")

DONE = add("done")
NO_LATER_STEP = "no later step, such as a fallback or an undo, depends on its"
REPEATS_EFFECT = "may have taken effect, and forgetting it repeats the effect"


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
    tries = [caught(again(durable("pay", draw("pay"), error))) for error in (step("refuse", "a"), step("fail", "b"))]
    interruption.run(*tries, drawn("log"), again(drawn("pay")), REPORT, *hold(), DONE)
    assert reports(key) == [["refused sold_out a", "error b", "log1", "pay3"]] * 2


def test_loop_keeps_the_id_and_the_calls_of_its_step(interruption, key):
    bank, key = key, interruption.key
    charge = ask(bank, draw("charge"))
    second = again(durable("pay", STEP_ID, charge, REPORT, *hold()))
    run = interruption.run(fallback(declined_once(key, "pay", STEP_ID, charge), drawn("refresh"), second), DONE)
    step_id, found = f"id={id_of(run, 'pay')}", "values=charge1"
    assert effects(key) == [step_id, "pay", "refresh", step_id, found, step_id, found]
    assert effects(bank) == ["charge"]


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


# The same path after a failure


@pytest.mark.parametrize("goes_on_to", ["step", "call"])
def test_error_stays_once_the_method_has_gone_on(bed, one_caller, key, goes_on_to):
    wallet = drawn("wallet") if goes_on_to == "step" else ask(bed.key_of(key.cls), draw("wallet"))
    assert values(one_caller, key, "retried", fallback(declined_once(key, "card"), wallet), FAIL_ONCE) == ["wallet1"]


def test_error_of_an_independent_step_is_forgotten_after_a_failure(one_caller, key):
    mails = caught(independent(declined_once(key, "ann"))), independent(drawn("bob"))
    assert values(one_caller, key, "retried", *mails, FAIL_ONCE) == ["ann2", "bob1"]


def test_error_of_an_independent_step_stays_after_a_lost_worker(interruption):
    key = interruption.key
    interruption.run(caught(independent(declined_once(key, "ann"))), drawn("bob"), REPORT, *hold(), DONE)
    assert reports(key) == [["error declined", "bob1"]] * 2


def test_retry_does_not_go_on_after_an_undo(one_caller, key):
    charging = fallback(declined_once(key, "charge"), drawn("release"), step("fail", "not charged"))
    assert "not charged" in one_caller.failure("call", key.request("retried", drawn("reserve"), charging)).reason
    assert effects(key) == ["reserve", "charge", "release"]


@slow
@pytest.mark.parametrize("method", ["run", pytest.param("short", marks=pytest.mark.slow_with_fakes)])
def test_tries_of_a_timer_get_all_errors_but_independent_ones(one_caller, key, method):
    key.set_steps("try", step("fail", "no") if method == "run" else step("wait", "never"))
    mail, paying = (
        caught(independent(declined_once(key, "mail"))),
        fallback(declined_once(key, "card"), drawn("wallet")),
    )
    one_caller.lines(key, "run", timer(key, "t", "0s", mail, paying, step("include", "try"), DONE, method=method))
    wait_for_lines(one_caller, key, 1)
    assert effects(key) == ["mail", "card", "wallet", "mail"]


@needs_nodes
def test_loop_over_one_name_stores_no_error(bed, one_caller, key):
    failing = caught(again(durable("pay", step("fail", "try-again"))))
    run = one_caller.ask("start", key.request("run", failing, failing, again(drawn("pay")), drawn("mail")))
    one_caller.ask("result", run=run)
    shown = bed.cluster.run("run", "steps", run)
    assert "mail" in shown and "try-again" not in shown


# Cancelled steps


def given_up(use):
    return step("within", "200", steps=[use])


def slow_once(key, name, kind=durable):
    """Returns a step whose function hangs the first time."""
    key.set_steps(name, step("wait", "never"))
    return kind(name, draw(name), step("include", name))


@with_cancellation
@pytest.mark.parametrize("kind", [once, durable], ids=["at-most-once", "plain"])
def test_cancelled_step_waits_for_its_cancellation_in_the_next_attempt(bed, one_caller, key, kind):
    paying = fallback(given_up(slow_once(key, "card", kind)), drawn("wallet"))
    run = one_caller.ask("start", key.request("retried", paying, FAIL_ONCE))
    assert (one_caller.ask("result", run=run)["values"], effects(key)) == (["wallet1"], ["card", "wallet"])
    if bed.has_nodes:
        wait_until(lambda: "limpet step forget" in bed.cluster.run("run", "logs", run), "the log explained the wait")


@with_cancellation
def test_cancelled_step_does_not_run_after_a_lost_worker(interruption):
    key = interruption.key
    interruption.run(fallback(given_up(slow_once(key, "card")), drawn("wallet")), *hold(), DONE)
    assert effects(key) == ["card", "wallet"]


@with_cancellation
def test_cancelled_step_runs_again_unless_its_error_is_kept(one_caller, key):
    mail = caught(given_up(independent(slow_once(key, "mail"))))
    found = values(one_caller, key, "retried", mail, drawn("next"), given_up(slow_once(key, "card")))
    assert found == ["mail2", "next1", "card2"]


# Copies of errors


@pytest.mark.parametrize("kind", [once, durable], ids=["at-most-once", "plain"])
def test_worker_logs_the_original_error_and_stores_no_secret(bed, language, one_caller, key, kind):
    worker, name = bed.shared_worker(language, "stored"), f"rich-{key.key}"
    steps = caught(kind(name, draw("pay"), step("fail-rich", f"no-{key.key}"))), drawn("a"), REPORT, FAIL_ONCE
    run = one_caller.ask("start", key.request("retried", *steps))
    one_caller.ask("result", run=run)
    assert (reports(key), effects(key).count("pay")) == ([[f"error no-{key.key}", "a1"]] * 2, 1)
    wait_until(lambda: logged(worker, name) and logged(worker, f"no-{key.key}"), "the worker logged the error")
    assert not logged(worker, "sk_secret")
    if bed.has_nodes:
        assert "sk_secret" not in bed.cluster.run("run", "get", run, "-o", "json")


def test_copy_of_an_error_with_at_most_once_keeps_its_message(one_caller, key):
    paying = caught(once("pay", draw("pay"), step("fail-rich", "no money")))
    assert (values(one_caller, key, "retried", paying, FAIL_ONCE), effects(key)) == (["error no money"], ["pay"])


def test_next_attempt_takes_the_fallback_after_an_error_of_any_type(interruption):
    key = interruption.key
    card = durable("card", draw("card"), step("fail-rich", "declined"))
    interruption.run(fallback(card, drawn("wallet")), *hold(), DONE)
    assert effects(key) == ["card", "wallet"]


# Notes of failures


def test_failure_after_a_stored_error_names_the_step_and_the_cures(bed, one_caller, key):
    steps = caught(declined_once(key, "reserve")), drawn("mail"), step("fail", "no stock")
    run = one_caller.ask("start", key.request("retried", *steps))
    reason = one_caller.failure("result", run=run).reason
    assert all(text in reason.lower() for text in ("no stock", "reserve", "independent", "limpet step forget", run))
    assert "didn't run again. If the failure has another cause, a retry is enough. Use " in reason
    assert f"{run}` only if the step has had no effect and {NO_LATER_STEP} error." in reason
    assert "taken effect" not in reason and "timer" not in reason


def test_note_warns_that_forgetting_an_at_most_once_step_repeats_its_effect(one_caller, key):
    steps = caught(once("card", step("fail", "declined"))), drawn("wallet"), step("fail", "no stock")
    reason = one_caller.failure("result", run=one_caller.ask("start", key.request("retried", *steps))).reason
    assert f"a retry is enough. An at-most-once step {REPEATS_EFFECT}. Use `limpet step forget" in reason
    assert "independent" not in reason.lower()


def test_note_about_a_stored_error_leaves_the_message_of_an_app_error_alone(bed, one_caller, key):
    steps = caught(declined_once(key, "reserve")), drawn("mail"), FAIL_ONCE, step("refuse", "no stock")
    run = one_caller.ask("start", key.request("retried", *steps))
    assert one_caller.failure("result", run=run).reason == "no stock"
    if bed.has_nodes:
        wait_until(lambda: "limpet step forget" in bed.cluster.run("run", "logs", run), "the log had the note")
