"""Scenarios in which a step or a call is refused, because it could repeat an effect."""

import pytest
from driver import step
from test_inner_steps import tool
from test_step_errors import DONE, given_up, with_cancellation
from test_steps import (
    FAIL_ONCE,
    TOO_LARGE,
    again,
    ask,
    caught,
    draw,
    drawn,
    durable,
    effects,
    independent,
    once,
    shared_key,
    together,
    values,
)
from test_stored import hold, slow, stored_lines, timer, wait_for_failures

FAIL = step("fail", "no")
# A new step with at_most_once waits for 10 s before it is refused.
slow_with_fakes = pytest.mark.slow_with_fakes


@pytest.fixture
def key(bed, language):
    return shared_key(bed, language, "stored")


@pytest.fixture
def wallet(bed, language):
    return shared_key(bed, language, "storedlive")


@pytest.fixture
def refusal(one_caller, key, wallet):
    """Returns the function that checks the refusal of a method that catches all errors, and returns its reason."""

    def check(*steps, code="limpet.step_refused"):
        later = caught(drawn("later")), caught(ask(wallet, draw("later"))), DONE
        error = one_caller.failure("call", key.request("retried", *steps, *later))
        assert error.code == code and not stored_lines(one_caller, key)
        assert "later" not in effects(key) + effects(wallet)
        return error.reason

    return check


@pytest.mark.parametrize("option", [again, independent])
def test_at_most_once_excludes_the_other_options(one_caller, key, option):
    reason = one_caller.failure("call", key.request("run", option(once("pay", draw("pay"))))).reason
    assert "atmostonce" in reason.lower().replace("_", "") and effects(key) == []


# Names


@pytest.mark.parametrize(
    "failing",
    [
        durable("refund", FAIL),
        durable("refund", TOO_LARGE),
        pytest.param(given_up(durable("refund", step("wait", "never"))), marks=with_cancellation),
    ],
    ids=["error", "unstorable", "cancelled"],
)
def test_name_of_a_failed_step_is_refused(refusal, key, failing):
    reason = refusal(draw("attempt"), caught(failing), caught(drawn("refund")))
    assert "refund" in reason and "retry" in reason.lower() and "ID" in reason and effects(key) == ["attempt"]


def test_name_of_a_step_with_a_stored_error_is_refused(refusal, key):
    refusal(caught(durable("refund", draw("ann"), FAIL)), drawn("mail"), FAIL_ONCE, caught(drawn("refund")))
    assert effects(key) == ["ann", "mail"]


@pytest.mark.parametrize("end", [FAIL, TOO_LARGE], ids=["error", "no-outcome"])
@pytest.mark.parametrize("second", [once("pay", draw("pay")), again(drawn("pay"))], ids=["at-most-once", "retry"])
def test_name_of_a_failed_step_with_at_most_once_is_always_refused(refusal, key, end, second):
    assert "pay" in refusal(caught(once("pay", draw("pay"), end)), caught(second))
    assert effects(key) == ["pay"]


@slow
@pytest.mark.parametrize("kind", [once, durable], ids=["at-most-once", "plain"])
def test_refusal_is_not_the_outcome_of_an_outer_step(bed, one_caller, key, kind):
    key.set_steps("first", caught(durable("pay", FAIL)), drawn("pay"))
    outer = caught(kind("tool", step("include", "first"), draw("tool")))
    one_caller.lines(key, "run", timer(key, "t", "0s", outer, caught(drawn("next")), step("report"), FAIL))
    wait_for_failures(bed, one_caller, key, 2)
    one_caller.lines(key, "run", step("cancel-timer", "t"))
    assert ("values=tool1,next1" if kind is durable else "values=interrupted") in effects(key)


# Limits of stored errors


def test_errors_beyond_the_limit_fail_the_call(refusal, key):
    key.set_steps("loop", *[caught(again(durable("card", FAIL)))] * 1001)
    refusal(step("include", "loop"), caught(drawn("wallet")), code="limpet.state_limit")
    assert effects(key) == []


def test_error_with_too_many_items_fails_the_call(refusal, key):
    answer = step("yielding", "model", steps=[step("big", str(2**21)), FAIL]) | {"body": {}}
    refusal(caught(answer), caught(drawn("fallback")), code="limpet.state_limit")
    assert effects(key) == []


# Handles and contexts


def test_handle_of_the_method_is_refused_inside_a_step(refusal, key):
    assert "tool" in refusal(step("handle"), caught(tool(step("handle-step", "pay", steps=[draw("pay")]))))
    assert effects(key) == []


def test_handle_of_a_step_that_has_returned_is_refused(refusal, key):
    refusal(tool(step("handle")), caught(step("handle-step", "pay", steps=[draw("pay")])))
    assert effects(key) == []


def test_handle_of_a_failed_step_takes_no_step_but_lets_the_call_go_on(one_caller, key):
    """After a failure, parallel branches often reach their next steps."""
    late = caught(step("handle-step", "pay", steps=[draw("pay")]))
    one_caller.lines(key, "run", caught(tool(step("handle"), FAIL)), late, drawn("next"))
    assert effects(key) == ["next"]


# At-most-once work of earlier attempts


@slow
@slow_with_fakes
def test_renamed_step_with_at_most_once_is_refused(refusal, key):
    key.set_steps("first", once("old-name", draw("pay")), FAIL)
    reason = refusal(step("include", "first"), drawn("plain"), caught(once("new-name", draw("pay"))))
    assert all(text in reason for text in ("old-name", "new-name", "` only if it has had no effect"))
    assert (
        "deploy code that uses the old name or the old argument. The earlier work may have taken effect, "
        "and forgetting it repeats the effect, so use `limpet step forget"
    ) in reason
    assert effects(key) == ["pay", "plain"]


@slow
@slow_with_fakes
def test_call_with_at_most_once_and_another_argument_is_refused(refusal, key, wallet):
    key.set_steps("first", ask(wallet, draw("old"), method="once"), FAIL)
    second = caught(ask(wallet, draw("new"), method="once"))
    assert "--call" in refusal(step("include", "first"), ask(wallet, draw("plain")), second)
    assert effects(wallet) == ["old", "plain"]


def test_new_step_with_at_most_once_waits_for_a_parallel_branch(one_caller, key, wallet):
    earlier = once("pay", draw("pay")), ask(wallet, draw("charge"), method="once")
    key.set_steps("first", *earlier, FAIL)
    branches = together(once("fee", draw("fee")), caught(step("sleep", "200"), draw("asks"), *earlier))
    assert values(one_caller, key, "retried", step("include", "first"), branches) == [
        "fee1",
        "asks1",
        "pay1",
        "charge1",
    ]
    assert effects(key) == ["pay", "asks", "fee"]


@pytest.mark.parametrize("end", [[], [FAIL]], ids=["result", "error"])
def test_work_of_a_skipped_function_counts_as_asked_for(one_caller, key, wallet, end):
    charge = ask(wallet, draw("charge"), method="once")
    inner = once("pay", draw("pay")), charge, durable("book", charge), caught(durable("mail", charge, FAIL))
    steps = caught(tool(*inner, *end)), drawn("next"), FAIL_ONCE, once("fee", draw("fee"))
    assert values(one_caller, key, "retried", *steps)[-1] == "fee1"
    assert (effects(key), effects(wallet)) == (["pay", "next", "fee"], ["charge"] * 3)


def test_call_of_a_hook_needs_no_asking(one_caller, key, wallet):
    key.set_steps("load", ask(wallet, draw("charge"), method="once"))
    assert values(one_caller, key, "retried", FAIL_ONCE, once("pay", draw("pay"))) == ["pay1"]
    assert effects(wallet) == ["charge"]


# Folders


@pytest.mark.parametrize("is_asked_for", [True, False], ids=["step", "no-step"])
def test_stored_step_is_refused_in_a_new_folder(bed, language, one_caller, is_asked_for):
    key = shared_key(bed, language, "storedfolder")
    writing = durable("build", step("write", "file"), draw("build"))
    key.set_steps("first", writing, *hold(), FAIL)
    run = one_caller.ask("start", key.request("retried", step("include", "first"), *[writing] * is_asked_for, DONE))
    key.wait_for("in")
    assert bed.delete(key) is None
    key.file("go").touch()
    error = one_caller.failure("result", run=run)
    assert error.code == "limpet.step_refused" and "folder" in error.reason and effects(key) == ["build"]
