"""Scenarios in which a later attempt or try must not make another key pay again."""

import re

import pytest
from driver import step, unique_class, wait_until
from test_live import start_long_call
from test_step_results import forget
from test_steps import (
    FAIL_ONCE,
    REPORT,
    again,
    ask,
    caught,
    draw,
    drawn,
    durable,
    effects,
    fallback,
    independent,
    once,
    reports,
    shared_key,
    values,
)
from test_stored import add, slow, timer, wait_for_failures, wait_for_lines

needs_nodes, slow_with_fakes = pytest.mark.needs_nodes, pytest.mark.slow_with_fakes

DONE, CHARGE = add("done"), draw("charge")


@pytest.fixture
def key(bed, language):
    return shared_key(bed, language, "stored")


@pytest.fixture
def wallet(bed, language):
    return shared_key(bed, language, "storedlive")


# Tries of a timer


@slow
@pytest.mark.parametrize("in_step", [False, True], ids=["in-the-method", "in-a-step"])
def test_tries_of_a_timer_find_all_calls_but_shared_ones(bed, one_caller, key, wallet, in_step):
    """Each call has a key of its own. The last one fails in the first try."""
    declined, reader, last = (bed.key_of(wallet.cls) for _ in range(3))
    calls = (
        ask(wallet, CHARGE),
        caught(ask(declined, CHARGE, FAIL_ONCE)),
        ask(reader, CHARGE, method="peek"),
        ask(last, once("pay", CHARGE), FAIL_ONCE),
    )
    one_caller.lines(key, "run", timer(key, "t", "0s", *([durable("charge", *calls)] if in_step else calls), DONE))
    wait_for_lines(one_caller, key, 1)
    assert [len(effects(one)) for one in (wallet, declined, reader, last)] == [1, 1, 2, 1]


@slow
def test_failed_try_names_the_calls_that_it_has_found_and_the_cures(bed, one_caller, key, wallet):
    one_caller.lines(key, "run", timer(key, "t", "0s", ask(wallet, CHARGE), step("refuse", "not ready")))
    wait_for_failures(bed, one_caller, key, 2)

    def read_error():
        found = bed.timers(key)["t"]
        error = bed.cluster.run("run", "get", found["run_id"], "-o", "json") if bed.has_nodes else found["problem"]
        return "--call" in error and error  # the next try may be running

    shown = wait_until(read_error, "a try had failed with the note")
    assert all(text in shown for text in ("not ready", wallet.key, "--timer", "shared"))
    one_caller.lines(key, "run", step("cancel-timer", "t"))
    assert effects(wallet) == ["charge"]


@slow
def test_found_call_whose_result_is_gone_is_not_recorded(new_bed, language):
    with new_bed() as bed, bed.worker(language, "stored,stored-unrecorded"):
        bed.cluster.run("settings", "set", "memory-runs=100")  # older runs then move to the history after 15 s
        key, wallet, caller = bed.key_of("stored"), bed.key_of("stored-unrecorded"), bed.caller(language)
        steps = caught(ask(wallet, CHARGE)), REPORT, step("retry-after", "2")
        caller.lines(key, "run", timer(key, "t", "0s", *steps))
        wait_for_failures(bed, caller, key, 1)
        caller.ask("many", calls=[wallet.request("run")] * 100)
        wait_until(lambda: reports(key)[-1] != ["charge1"], "the result was gone")
        assert reports(key)[-1][0].startswith("error") and effects(wallet) == ["charge"]


@slow
def test_new_timer_does_not_find_the_calls_of_the_old_one(bed, one_caller, key, wallet):
    key.set_steps("try", step("retry-after", "3600"))
    setting = timer(key, "t", "0s", durable("charge", ask(wallet, CHARGE), step("include", "try")), DONE)
    one_caller.lines(key, "run", setting)
    wait_for_failures(bed, one_caller, key, 1)
    one_caller.lines(key, "run", setting)
    wait_for_lines(one_caller, key, 1)
    assert effects(wallet) == ["charge"] * 2


def start_timer_that_times_out(bed, caller, key, wallet):
    steps = durable("charge", ask(wallet, CHARGE)), REPORT, DONE
    caller.lines(key, "run", timer(key, "t", "0s", *steps, method="short"))
    wait_for_failures(bed, caller, key, 2)


@slow
@slow_with_fakes
def test_timer_charges_once_although_the_wallet_is_busy(bed, one_caller, key, wallet):
    start_long_call(one_caller, wallet)
    start_timer_that_times_out(bed, one_caller, key, wallet)
    wallet.file("go").touch()
    wait_for_lines(one_caller, key, 1)
    one_caller.lines(wallet, "run")  # waits for all earlier calls
    assert (effects(wallet), reports(key)) == (["charge"], [["charge1"]])


@slow
@needs_nodes
def test_timer_charges_once_although_the_wallet_is_down(bed, language, one_caller, key):
    wallet = bed.key_of(unique_class("stored"))
    with bed.worker(language, wallet.cls):
        pass
    start_timer_that_times_out(bed, one_caller, key, wallet)
    with bed.worker(language, wallet.cls):
        wait_for_lines(one_caller, key, 1)
        one_caller.lines(wallet, "run")
    assert (effects(wallet), reports(key)) == (["charge"], [["charge1"]])


# Failed calls


@pytest.mark.parametrize("goes_on_to", ["step", "call"])
@pytest.mark.parametrize("in_step", [False, True], ids=["in-the-method", "in-a-step"])
def test_failure_of_a_call_stays_once_the_method_has_gone_on(bed, one_caller, key, wallet, in_step, goes_on_to):
    card = bed.key_of(key.cls)
    other = drawn("wallet") if goes_on_to == "step" else ask(wallet, draw("wallet"))
    steps = fallback(ask(card, CHARGE, FAIL_ONCE), other), FAIL_ONCE
    assert values(one_caller, key, "retried", *([durable("pay", *steps)] if in_step else steps)) == ["wallet1"]
    assert effects(card) == ["charge"]


def test_shared_method_takes_the_same_fallback_after_a_failed_call(bed, one_caller, key, wallet):
    card, other = bed.key_of(key.cls), bed.key_of(key.cls)
    paying = fallback(ask(card, CHARGE, FAIL_ONCE), ask(other, draw("wallet")))
    assert values(one_caller, key, "retried", ask(wallet, paying, FAIL_ONCE, method="peek")) == ["wallet1"]
    assert effects(card) == ["charge"]


def test_independent_step_lets_a_retry_continue_its_failed_call(one_caller, key, wallet):
    mail = caught(independent(durable("mail", ask(wallet, drawn("draft"), draw("send"), FAIL_ONCE))))
    assert values(one_caller, key, "retried", mail, drawn("next"), FAIL_ONCE) == ["draft1", "send2", "next1"]


def test_retried_step_finds_its_calls_and_continues_the_last_one(bed, one_caller, key, wallet):
    card, bank = bed.key_of(key.cls), bed.key_of(key.cls)
    declined, failing = caught(ask(card, CHARGE, FAIL_ONCE)), ask(bank, drawn("pay"), draw("mail"), FAIL_ONCE)
    paying = again(durable("pay", declined, ask(wallet, CHARGE), failing))
    assert values(one_caller, key, "run", fallback(paying, paying))[1:] == ["charge1", "pay1", "mail2"]
    assert effects(card) == effects(wallet) == ["charge"]


def test_retry_continues_a_failed_call_after_later_calls_of_its_key(one_caller, key, wallet):
    refund = ask(wallet, drawn("pay"), step("wait", "go"), FAIL_ONCE, step("read"))
    run = one_caller.ask("start", key.request("retried", refund))
    wallet.wait_for_event("pay")
    one_caller.ask("start", wallet.request("run", add("later")))
    wallet.file("go").touch()
    assert one_caller.ask("result", run=run)["values"] == ["pay1", "later"]


def test_failure_after_a_found_call_names_the_call_and_the_cure(one_caller, key, wallet):
    run = one_caller.ask("start", key.request("retried", ask(wallet, CHARGE), step("fail", "no mail")))
    reason = one_caller.failure("result", run=run).reason
    assert all(text in reason for text in ("no mail", wallet.key, "--call", f"--run {run}"))


def test_continued_call_is_no_timer_and_notes_do_not_pile_up(bed, one_caller, key, wallet):
    def failure(depth):
        call = step("fail", "no mail")
        for _ in range(depth):
            call = ask(bed.key_of(key.cls), ask(wallet, CHARGE), call)
        return one_caller.failure("call", key.request("retried", call)).reason

    shallow, deep = failure(3), failure(6)
    assert "--timer" not in deep and 0 < deep.count("--call") == shallow.count("--call")


# Work further down


@pytest.mark.parametrize(
    ("method", "steps"),
    [
        ("run", [once("pay", CHARGE)]),
        ("run", [once("pay", CHARGE), step("fail", "no receipt")]),
        ("once", [CHARGE]),
        ("run", [durable("pay", CHARGE)]),
    ],
    ids=["step", "step-of-a-failed-call", "method", "plain-step"],
)
@pytest.mark.parametrize("depth", [2, 3])
def test_continued_call_repeats_no_work_below_it(bed, one_caller, key, wallet, method, steps, depth):
    paying = caught(ask(wallet, *steps, method=method))
    if depth == 3:
        paying = ask(bed.key_of(key.cls), paying)
    refund = ask(bed.key_of(key.cls), paying, step("fail", "no mail"))
    assert "no mail" in one_caller.failure("call", key.request("retried", draw("x"), refund)).reason
    assert (effects(key), effects(wallet)) == (["x", "x"], ["charge"])


def test_failed_call_does_not_start_anew_above_an_unfinished_method_with_at_most_once(bed, one_caller, key, wallet):
    start_long_call(one_caller, wallet)
    refund = ask(bed.key_of(key.cls), step("start", call=wallet.request("once", CHARGE)), step("fail", "no mail"))
    one_caller.failure("call", key.request("retried", refund))
    wallet.file("go").touch()
    one_caller.lines(wallet, "run")
    assert effects(wallet) == ["charge"]


# Operators


@needs_nodes
@pytest.mark.parametrize("command", ["retry", "replay"])
def test_operator_repeats_no_call_of_another_key(bed, one_caller, key, wallet, command):
    steps = ask(wallet, CHARGE), durable("fee", ask(wallet, draw("fee")), FAIL_ONCE), REPORT, DONE
    run = one_caller.ask("start", key.request("run", *steps))
    one_caller.failure("result", run=run)
    bed.cluster.run("run", command, run)
    wait_for_lines(one_caller, key, 1)
    assert (effects(wallet), reports(key)) == (["charge", "fee"], [["charge1", "fee1"]])


@needs_nodes
def test_retry_makes_only_the_forgotten_call_again(bed, one_caller, key, wallet):
    steps = ask(wallet, draw("fee")), ask(wallet, CHARGE), REPORT, step("include", "fault"), DONE
    key.set_steps("fault", step("fail", "no"))
    run = one_caller.ask("start", key.request("run", *steps))
    one_caller.failure("result", run=run)
    key.set_steps("fault", step("fail", "no"))
    bed.cluster.run("run", "retry", run)
    shown = wait_until(lambda: re.search(r"--call (\S{36})", bed.cluster.run("run", "logs", run)), "the note came")
    wait_until(lambda: not forget(bed, "--call", shown[1], "--run", run), "the call had ended")
    bed.cluster.run("run", "retry", run)
    wait_for_lines(one_caller, key, 1)
    assert reports(key)[-1] in (["fee2", "charge1"], ["fee1", "charge2"])
