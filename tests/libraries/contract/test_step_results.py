"""Scenarios in which a function has returned, but its method has failed or ended, or its result can't be stored."""

import pytest
from driver import step, wait_until
from limpet import ClusterError
from test_live import start_long_call
from test_steps import (
    FAIL_ONCE,
    REPORT,
    STEP_ID,
    TOO_LARGE,
    again,
    ask,
    caught,
    draw,
    drawn,
    durable,
    effects,
    id_of,
    logged,
    reports,
    shared_key,
    together,
)
from test_stored import add, hold, slow, timer, wait_for_failures, wait_for_lines

needs_nodes, slow_with_fakes = pytest.mark.needs_nodes, pytest.mark.slow_with_fakes

DONE = add("done")
# A function that pays, and returns its receipt only after the attempt is over.
LATE_PAYMENT = durable("pay", draw("pay"), step("mark", "in"), step("outlast"))


@pytest.fixture
def key(bed, language):
    return shared_key(bed, language, "stored")


# Running steps of a method that ends


@pytest.mark.parametrize("how", ["together", "detached"])
def test_failed_method_waits_for_all_its_running_steps(one_caller, key, how):
    mail = durable("mail", draw("mail"), step("mark", "sent"), step("sleep", "100"))
    crm = durable("crm", step("wait", "sent"), step("fail", "the CRM is down"))
    steps = [together(mail, crm)] if how == "together" else [step("detach", "ended", steps=[mail]), crm]
    assert "the CRM is down" in one_caller.failure("call", key.request("retried", *steps)).reason
    assert effects(key) == ["mail"]


def test_failed_method_starts_no_further_step_while_it_waits(one_caller, key):
    mail = durable("mail", step("mark", "sent"), step("sleep", "300"))
    branch = step("detach", "ended", steps=[mail, step("wait", "failed"), drawn("next")])
    one_caller.failure("call", key.request("run", branch, step("wait", "sent"), FAIL_ONCE))
    key.wait_for("ended")
    assert effects(key) == []


@needs_nodes
def test_result_after_a_cancellation_is_kept_for_a_retry(bed, one_caller, key):
    run = one_caller.ask("start", key.request("run", LATE_PAYMENT, REPORT, DONE))
    key.wait_for("in")
    one_caller.ask("cancel", run=run)
    one_caller.lines(key, "run")  # waits until the attempt has ended
    assert effects(key) == ["pay"]  # the method has not got the result
    bed.cluster.run("run", "retry", "--force", run)
    wait_for_lines(one_caller, key, 1)
    assert effects(key) == ["pay", "values=pay1"]


@slow
@slow_with_fakes
def test_result_after_a_timeout_is_kept_for_the_next_try_of_a_timer(one_caller, key):
    one_caller.lines(key, "run", timer(key, "t", "0s", LATE_PAYMENT, REPORT, DONE, method="short"))
    wait_for_lines(one_caller, key, 1)
    assert effects(key) == ["pay", "values=pay1"]


@pytest.mark.parametrize("method", ["run", pytest.param("short", marks=[slow, slow_with_fakes])])
def test_step_after_a_cancellation_or_a_timeout_is_refused_with_a_warning(bed, language, one_caller, key, method):
    worker, name = bed.shared_worker(language, "stored"), f"release-{key.key}"
    run = one_caller.ask("start", key.request(method, step("finally", steps=[caught(*hold()), drawn(name)])))
    key.wait_for("in")
    if method == "run":
        one_caller.ask("cancel", run=run)
    one_caller.failure("result", run=run)
    assert len(wait_until(lambda: logged(worker, name), "the worker warned")) == 1 and effects(key) == []


def test_step_in_finally_runs_after_an_error(one_caller, key):
    steps = step("finally", steps=[step("fail", "no"), drawn("release")])
    assert one_caller.failure("call", key.request("retried", steps)).reason.endswith("no")
    assert effects(key) == ["release"]


# Results that can't be stored


@pytest.mark.parametrize("result", [step("nan"), TOO_LARGE], ids=["type", "size"])
def test_later_attempt_gets_the_error_of_a_result_that_cannot_be_stored(bed, language, one_caller, result):
    key = shared_key(bed, language, "live")
    one_caller.lines(key, "retried", caught(durable("notify", draw("post"), result)), REPORT, FAIL_ONCE)
    first, second = (",".join(parts) for parts in reports(key))
    assert first.startswith("error") and "limpet step forget" in second and effects(key).count("post") == 1


def test_next_use_after_such_a_result_runs_the_function_with_the_same_id(one_caller, key):
    steps = caught(durable("notify", STEP_ID, TOO_LARGE)), again(durable("notify", STEP_ID, draw("post")))
    run = one_caller.ask("start", key.request("retried", *steps, FAIL_ONCE))
    error, value = one_caller.ask("result", run=run)["values"]
    assert error.startswith("error") and value == "post1"
    assert effects(key) == [*[f"id={id_of(run, 'notify')}"] * 2, "post"]


@slow
def test_timer_posts_once_until_its_step_is_forgotten(bed, one_caller, key):
    one_caller.lines(key, "run", timer(key, "t", "0s", drawn("plan"), durable("notify", draw("post"), TOO_LARGE)))
    wait_for_failures(bed, one_caller, key, 2)
    assert effects(key) == ["plan", "post"]
    if bed.has_nodes:
        wait_until(lambda: not forget(bed, "notify", "--key", f"{key.cls}/{key.key}", "--timer", "t"), "it was idle")
        wait_until(lambda: effects(key) == ["plan", "post", "post"], "the function ran again")
    else:
        assert "limpet step forget" in bed.timers(key)["t"]["problem"]
    one_caller.lines(key, "run", step("cancel-timer", "t"))


# limpet step forget


def forget(bed, *arguments):
    """Returns the error of the command, or None."""
    try:
        bed.cluster.run("step", "forget", *arguments, "--yes")
    except ClusterError as error:
        return error
    return None


@needs_nodes
def test_retry_runs_only_the_forgotten_step_and_its_calls_again(bed, one_caller, key):
    bank = bed.key_of(key.cls)
    paying = durable("pay", STEP_ID, ask(bank, draw("charge")))
    run = one_caller.ask("start", key.request("run", paying, paying, drawn("mail"), REPORT, FAIL_ONCE, DONE))
    one_caller.failure("result", run=run)
    assert forget(bed, "pay", "--run", run, "--count", "2") is None
    assert "typo" in str(forget(bed, "typo", "--run", run))
    bed.cluster.run("run", "retry", run)
    wait_for_lines(one_caller, key, 1)
    assert reports(key) == [["charge1", "charge2", "mail1"], ["charge1", "charge3", "mail1"]]
    assert effects(key).count(f"id={id_of(run, 'pay', 2)}") == 2


@needs_nodes
def test_forgotten_error_lets_a_call_continue(bed, one_caller, key):
    key.set_steps("first", durable("notify", TOO_LARGE))
    run = one_caller.ask("start", key.request("run", step("include", "first"), drawn("notify"), DONE))
    one_caller.failure("result", run=run)
    assert forget(bed, "notify", "--run", run) is None
    bed.cluster.run("run", "retry", run)
    assert (wait_for_lines(one_caller, key, 1), effects(key)) == (["done"], ["notify"])


@needs_nodes
def test_step_of_a_running_attempt_is_not_forgotten(bed, one_caller, key):
    run = start_long_call(one_caller, key, drawn("pay"), method="retried")
    assert forget(bed, "pay", "--run", run)
    key.file("go").touch()
    one_caller.ask("result", run=run)
    assert "pay" in bed.cluster.run("run", "steps", run)
