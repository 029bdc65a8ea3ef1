"""Scenarios in which a later attempt or try must not make another key pay again."""

import pytest
from driver import step, unique_class
from test_live import start_long_call
from test_steps import FAIL_ONCE, REPORT, ask, caught, draw, durable, effects, once, reports, shared_key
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
def test_tries_of_a_timer_find_only_the_calls_inside_a_step(bed, one_caller, key, wallet):
    """Each call has a key of its own, and each kind of call is in a step that fails in the first try."""
    outside, failed, spent, reader = (bed.key_of(wallet.cls) for _ in range(4))
    calls = (
        ask(wallet, CHARGE),
        caught(ask(failed, CHARGE, FAIL_ONCE)),
        caught(ask(spent, once("pay", CHARGE), step("fail", "no receipt"))),
        ask(reader, CHARGE, method="peek"),
    )
    steps = ask(outside, CHARGE), durable("charge", *calls, FAIL_ONCE), REPORT, DONE
    one_caller.lines(key, "run", timer(key, "t", "0s", *steps))
    wait_for_lines(one_caller, key, 1)
    assert [len(effects(one)) for one in (outside, wallet, failed, spent, reader)] == [2, 1, 2, 1, 2]
    assert reports(key)[0][:3] == ["charge2", "charge1", "charge2"]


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


# Work that runs at most once, further down


@pytest.mark.parametrize(
    ("method", "steps", "charges"),
    [
        ("run", [once("pay", CHARGE)], 1),
        ("run", [once("pay", CHARGE), step("fail", "no receipt")], 1),
        ("once", [CHARGE], 1),
        ("run", [durable("pay", CHARGE)], 2),
    ],
    ids=["step", "step-of-a-failed-call", "method", "plain-step"],
)
@pytest.mark.parametrize("depth", [2, 3])
def test_failed_call_does_not_start_anew_above_work_that_runs_at_most_once(
    bed, one_caller, key, wallet, method, steps, charges, depth
):
    paying = caught(ask(wallet, *steps, method=method))
    if depth == 3:
        paying = ask(bed.key_of(key.cls), paying)
    refund = ask(bed.key_of(key.cls), paying, step("fail", "no mail"))
    assert "no mail" in one_caller.failure("call", key.request("retried", draw("x"), refund)).reason
    assert (effects(key), effects(wallet)) == (["x", "x"], ["charge"] * charges)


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
