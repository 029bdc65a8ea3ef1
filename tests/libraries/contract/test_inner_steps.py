"""Scenarios for steps that the function of another step takes."""

import functools
import re

import pytest
from driver import WAIT_SECONDS, step, unique_class, wait_until
from test_step_errors import DONE, declined_once
from test_step_order import drawn_after, mark, with_event_loop
from test_step_results import LATE_PAYMENT, forget
from test_steps import (
    FAIL_ONCE,
    HOOKS,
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
    fallback,
    id_of,
    independent,
    last_attempt,
    logged,
    needs_fake,
    needs_nodes,
    once,
    reports,
    result_values,
    shared_key,
    together,
    values,
)
from test_stored import hold, slow, timer, wait_for_lines

PAY = durable("pay", STEP_ID, draw("pay"))


def tool(*steps):
    return durable("tool", *steps)


# The first execution leaves no outcome, so the second one is interrupted without a lost worker.
INTERRUPTED = fallback(tool(once("pay", draw("pay"), TOO_LARGE)), again(tool(draw("tool"), once("pay", draw("pay")))))


def inner_id(call_id, *path):
    """Returns the ID of a step. `path` has COUNT:NAME for each outer step, the outermost first, and for the step."""
    count, name = path[-1].split(":", 1)
    return id_of(call_id, "\0".join([*path[:-1], name]), count)


def ids(key):
    return [event.removeprefix("id=") for event in effects(key) if event.startswith("id=")]


def draws(key):
    """Returns the words of the step `draw`."""
    lines = key.file("events").read_text().splitlines()
    return [line for line in lines if "=" not in line and line not in HOOKS]


def names_inner_step(text, name, outer):
    """Reports whether a text for people names an inner step, and lacks the separator of its stored name."""
    return re.search(f"{name}\\\\?['\"] in \\\\?['\"]{outer}", text) and not re.search(r"\x00|\\x00|\\u0000", text)


@pytest.fixture
def key(bed, language):
    return shared_key(bed, language, "stored")


# Names and IDs


def test_inner_names_belong_to_their_outer_step(one_caller, key):
    steps = PAY, tool(PAY, PAY, STEP_ID), tool(PAY, durable("pay", PAY), FAIL_ONCE), durable("é:1", PAY), PAY
    run = one_caller.ask("start", key.request("retried", *steps))
    assert result_values(one_caller, run) == [f"pay{number}" for number in range(1, 8)]
    paths = (
        "1:pay",
        "1:tool 1:pay",
        "1:tool 2:pay",
        "1:tool",
        "2:tool 1:pay",
        "2:tool 2:pay 1:pay",
        "1:é:1 1:pay",
        "2:pay",
    )
    assert ids(key) == [inner_id(run, *path.split()) for path in paths]


def test_parallel_steps_use_the_same_inner_name(one_caller, key):
    first = durable("a", durable("pay", mark("a"), step("wait", "b"), draw("a")))
    second = durable("b", durable("pay", step("wait", "a"), draw("b"), mark("b")))
    assert values(one_caller, key, "retried", tool(together(first, second), FAIL_ONCE)) == ["a1", "b1"]


def test_name_of_a_running_inner_step_is_refused(one_caller, key):
    second = caught(step("wait", "in"), caught(durable("busy", draw("b"))), mark("go"))
    first, refusal = values(one_caller, key, "run", tool(together(durable("busy", *hold(), draw("a")), second)))
    assert first == "a1" and names_inner_step(refusal, "busy", "tool") and effects(key) == ["a"]


def test_eight_steps_can_be_inside_each_other(one_caller, key):
    def nest(depth, *steps):
        return functools.reduce(lambda inner, _: [durable("é" * 128, *inner)], range(depth), steps)

    assert values(one_caller, key, "retried", *nest(7, *nest(1, draw("a")), FAIL_ONCE)) == ["a1"]
    assert re.search(r"\b8\b", one_caller.failure("call", key.request("run", *nest(9, draw("b")))).reason)
    assert "256" in one_caller.failure("call", key.request("run", tool(durable("x" * 257, draw("c"))))).reason
    assert effects(key) == ["a"]


@with_event_loop
def test_race_of_inner_steps_has_the_same_winner_in_each_attempt(one_caller, key):
    offers = caught(drawn_after("x", "decided"), mark("x")), caught(drawn("winner"), mark("winner"))
    steps = step("race", steps=offers), REPORT, mark("decided"), step("wait", "x"), FAIL_ONCE
    one_caller.lines(key, "retried", tool(*steps))
    assert reports(key) == [["winner1"]] * 2


# Lost workers


def test_next_attempt_continues_in_the_middle_of_an_inner_step(interruption):
    key = interruption.key
    run = interruption.run(
        tool(draw("tool"), drawn("plan"), durable("pay", STEP_ID, *hold()), drawn("mail")), REPORT, DONE
    )
    pay = f"id={inner_id(run, '1:tool', '1:pay')}"
    assert effects(key) == ["tool", "plan", pay, "tool", pay, "mail", "values=tool2,plan1,mail1"]


def test_outer_function_catches_its_interrupted_step(interruption):
    key = interruption.key
    run = interruption.run(tool(caught(once("pay", STEP_ID, draw("pay"), *hold())), drawn("mail")), REPORT, DONE)
    pay = inner_id(run, "1:tool", "1:pay")
    assert (reports(key), ids(key), draws(key)) == ([[f"interrupted pay {pay}", "mail1"]], [pay], ["pay", "mail"])


def test_interruption_passes_through_the_outer_step_and_is_copied_exactly(interruption):
    key = interruption.key
    run = interruption.run(caught(INTERRUPTED), drawn("next"), REPORT, *hold(), DONE)
    assert reports(key) == [[f"interrupted pay {inner_id(run, '1:tool', '1:pay')}", "next1"]] * 2
    assert draws(key) == ["pay", "tool", "next"]


@needs_fake
@pytest.mark.parametrize(("stored", "expected"), [(True, "tool a pay tool b"), (False, "tool a pay tool pay b")])
def test_fake_kills_the_worker_after_an_inner_step(bed, one_caller, key, stored, expected):
    bed.kill_after_step("pay", stored=stored)
    one_caller.lines(key, "run", tool(draw("tool"), drawn("a"), drawn("pay"), drawn("b")))
    assert effects(key) == expected.split()


def test_interruption_that_nobody_catches_fails_the_call(one_caller, key):
    run = one_caller.ask("start", key.request("retried", draw("x"), INTERRUPTED))
    error = one_caller.failure("result", run=run)
    assert error.code == "limpet.step_interrupted" and inner_id(run, "1:tool", "1:pay") in error.reason
    assert "pay" in error.reason and "1:tool" not in error.reason
    assert effects(key) == ["x", "pay", "tool"]


@slow
@needs_nodes
def test_worker_of_another_language_continues_an_outer_step(bed, language, next_language, one_caller):
    key = bed.key_of(unique_class("stored"))
    steps = tool(PAY), tool(durable("é", PAY, once("fee", draw("fee")), caught(once("mail", *hold()))), PAY)
    with bed.worker(language, key.cls) as first:
        run = one_caller.ask("start", key.request("run", *steps))
        key.wait_for("in")
        first.kill()
    with bed.worker(next_language, key.cls):
        mail = inner_id(run, "2:tool", "1:é", "1:mail")
        assert result_values(one_caller, run) == ["pay1", "pay2", "fee1", f"interrupted mail {mail}", "pay3"]
    assert ids(key) == [inner_id(run, *path.split()) for path in ("1:tool 1:pay", "2:tool 1:é 1:pay", "2:tool 1:pay")]


@needs_nodes
def test_result_of_an_inner_step_after_a_cancellation_is_kept(bed, one_caller, key):
    run = one_caller.ask("start", key.request("run", tool(LATE_PAYMENT, REPORT), DONE))
    key.wait_for("in")
    one_caller.ask("cancel", run=run)
    one_caller.lines(key, "run")  # waits until the attempt has ended
    assert effects(key) == ["pay"]
    bed.cluster.run("run", "retry", "--force", run)
    wait_for_lines(one_caller, key, 1)
    assert effects(key) == ["pay", "values=pay1"]


@slow
def test_tries_of_a_timer_share_their_inner_steps(one_caller, key):
    steps = tool(PAY, once("fee", draw("fee")), durable("mail", STEP_ID, FAIL_ONCE)), REPORT, DONE
    one_caller.lines(key, "run", timer(key, "t", "0s", *steps))
    wait_for_lines(one_caller, key, 1)
    pay, mail, again = ids(key)
    assert pay != mail == again and (draws(key), reports(key)) == (["pay", "fee"], [["pay1", "fee1"]])


# Errors


def test_loop_that_retries_an_outer_step_repeats_only_the_failed_inner_step(bed, one_caller, key):
    paying = tool(PAY, PAY, once("fee", draw("fee")), declined_once(key, "mail", STEP_ID))
    run = one_caller.ask("start", key.request("run", caught(paying), again(paying), tool(PAY)))
    assert result_values(one_caller, run) == ["error declined", "pay1", "pay2", "fee1", "mail2", "pay3"]
    paths = "1:tool 1:pay", "1:tool 2:pay", "1:tool 1:mail", "1:tool 1:mail", "2:tool 1:pay"
    assert ids(key) == [inner_id(run, *path.split()) for path in paths]
    if bed.has_nodes:
        shown = bed.cluster.run("run", "steps", run)
        assert "fee" in shown and "declined" not in shown and "\0" not in shown and "x00" not in shown


def test_loop_that_retries_an_outer_step_gets_the_error_of_an_inner_step_with_at_most_once(one_caller, key):
    paying = caught(again(tool(draw("tool"), once("pay", draw("pay"), step("refuse", "no")))))
    assert values(one_caller, key, "run", paying, paying) == ["refused sold_out no"] * 2
    assert effects(key) == ["tool", "pay", "tool"]


def test_next_attempt_takes_the_same_fallback_inside_a_step(interruption):
    key = interruption.key
    interruption.run(tool(fallback(declined_once(key, "card"), drawn("wallet")), REPORT, *hold()), DONE)
    assert (reports(key), draws(key)) == ([["wallet1"]] * 2, ["card", "wallet"])


@pytest.mark.parametrize("retried_by", ["attempt", "loop"])
@pytest.mark.parametrize("is_independent", [False, True], ids=["kept", "independent"])
def test_each_execution_gets_the_kept_errors_of_its_inner_steps(one_caller, key, retried_by, is_independent):
    card = declined_once(key, "card") | {"independent": is_independent}
    paying = again(tool(fallback(card, drawn("wallet")), FAIL_ONCE))
    steps = fallback(paying, paying) if retried_by == "loop" else paying
    assert values(one_caller, key, "retried", steps) == ["card2" if is_independent else "wallet1"]


def test_inner_step_of_a_fallback_stores_the_error_before_it(interruption):
    key = interruption.key
    interruption.run(fallback(declined_once(key, "card"), tool(drawn("wallet"), REPORT, *hold())), DONE)
    assert (reports(key), draws(key)) == ([["wallet1"]] * 2, ["card", "wallet"])


def test_error_that_ends_an_outer_function_is_stored_only_for_the_outer_step(interruption):
    key = interruption.key
    first, second = (
        tool(drawn("plan"), declined_once(key, "pay")),
        again(tool(drawn("plan"), durable("pay", *hold(), draw("pay")))),
    )
    interruption.run(caught(first), drawn("refresh"), second, REPORT, DONE)
    assert reports(key) == [["error declined", "refresh1", "plan1", "pay2"]]


@pytest.mark.parametrize("is_independent", [False, True], ids=["kept", "independent"])
def test_next_attempt_gives_an_execution_the_errors_that_it_had(interruption, is_independent):
    key = interruption.key
    paying = fallback(declined_once(key, "card") | {"independent": is_independent}, drawn("wallet"))
    second = again(tool(paying, REPORT, *hold()))
    interruption.run(caught(tool(paying, step("fail", "no"))), drawn("refresh"), second, DONE)
    assert reports(key) == [["card2" if is_independent else "wallet1"]] * 2
    assert draws(key) == ["card", "wallet", "refresh", *["card"] * is_independent]


def test_next_attempt_takes_no_fallback_of_an_execution_that_a_loop_has_retried(interruption):
    """The card's error is stored, but the second execution has charged the card, so the wallet must not pay too."""
    key = interruption.key
    card = independent(declined_once(key, "card"))
    paying = again(tool(fallback(card, declined_once(key, "wallet")), REPORT, *hold()))
    interruption.run(fallback(paying, paying), DONE)
    assert (reports(key), draws(key)) == ([["card2"]] * 2, ["card", "wallet", "card"])


def test_failed_outer_function_waits_for_its_running_steps(one_caller, key):
    mail = step("detach", "ended", steps=[durable("mail", mark("sent"), step("sleep", "100"), draw("mail"))])
    failing = caught(tool(mail, step("wait", "sent"), step("fail", "no")))
    found = values(one_caller, key, "run", failing, draw("next"), again(tool(drawn("mail"))))
    assert (found, effects(key)) == (["error no", "next1", "mail1"], ["mail", "next"])


def test_outer_function_that_returns_waits_for_its_running_steps(bed, one_caller, key):
    mail = step("detach", "ended", steps=[durable("mail", mark("sent"), step("sleep", "100"), draw("mail"))])
    run = one_caller.ask("start", key.request("run", tool(mail, step("wait", "sent")), draw("next")))
    assert (result_values(one_caller, run), effects(key)) == (["next1"], ["mail", "next"])
    if bed.has_nodes:
        assert "tool > mail" in bed.cluster.run("run", "steps", run)


def test_inner_step_cannot_change_its_key(one_caller, key):
    for change in step("publish", "1"), timer(key, "t", "1h"), step("destroy"):
        for steps in [durable("a", change)], [drawn("a"), change]:
            assert "step" in one_caller.failure("call", key.request("run", tool(*steps))).reason.lower()


# Unused and forgotten steps


def test_only_an_inner_step_that_its_outer_function_leaves_out_is_unused(bed, language, one_caller, key):
    worker, used, gone = bed.shared_worker(language, "stored"), f"used-{key.key}", f"gone-{key.key}"
    key.set_steps("first", drawn(gone), step("fail", "no"))
    answered = (
        durable("value", durable("middle", drawn(used))),
        caught(once("error", drawn(used), step("fail", "no"))),
        caught(once("interrupted", drawn(used), TOO_LARGE)),
    )
    one_caller.lines(key, "retried", *answered, tool(step("include", "first")))
    [warning] = wait_until(lambda: logged(worker, gone), "the worker warned")
    assert names_inner_step(warning, gone, "tool") and not logged(worker, used)
    assert effects(key) == [used] * 3 + [gone]


def test_error_of_an_inner_step_says_how_to_forget_it(one_caller, key):
    steps = tool(), tool(durable("é", caught(durable("notify", draw("post"), TOO_LARGE)), REPORT, FAIL_ONCE))
    one_caller.lines(key, "retried", *steps)
    assert re.search(r"limpet step forget '?notify'? --in '?2:tool'? --in '?1:é'? ", ",".join(reports(key)[1]))
    assert effects(key).count("post") == 1


@needs_nodes
def test_retry_runs_only_the_forgotten_inner_step_and_its_calls_again(bed, one_caller, key):
    bank = bed.key_of(key.cls)
    paying = durable("pay", STEP_ID, ask(bank, draw("charge")))
    steps = paying, tool(paying), tool(paying, durable("deep", paying, paying, REPORT, FAIL_ONCE), REPORT), DONE
    run = one_caller.ask("start", key.request("run", *steps))
    one_caller.failure("result", run=run)
    assert "tool #3 > pay" in str(forget(bed, "pay", "--run", run, "--in", "3:tool"))
    assert forget(bed, "pay", "--run", run, "--in", "2:tool", "--in", "1:deep", "--count", "2") is None
    bed.cluster.run("run", "retry", run)
    wait_for_lines(one_caller, key, 1)
    assert reports(key) == [["charge4", "charge5"], ["charge4", "charge6"], ["charge3", "charge4", "charge6"]]
    assert ids(key)[4:] == [inner_id(run, "2:tool", "1:deep", "2:pay")] * 2


@needs_nodes
def test_forgotten_outer_step_keeps_its_inner_steps(bed, one_caller, key):
    run = one_caller.ask("start", key.request("run", tool(draw("tool"), drawn("pay")), REPORT, FAIL_ONCE, DONE))
    one_caller.failure("result", run=run)
    assert forget(bed, "tool", "--run", run) is None
    bed.cluster.run("run", "retry", run)
    wait_for_lines(one_caller, key, 1)
    assert reports(key) == [["tool1", "pay1"], ["tool2", "pay1"]]


# Text and calls


def test_text_of_an_inner_step_is_recorded_in_its_outer_steps(one_caller, key):
    """The outer function's second execution replays the inner step, and the next attempt replays the outer step."""
    talk = durable("talk", draw("talk"), step("stream", "é"), step("value", "[1]"))
    key.set_steps("tool", step("fail", "no"))
    talking = tool(step("stream", "<"), durable("middle", talk), step("include", "tool"), step("stream", ">"))
    run = one_caller.ask("start", key.request("retried", fallback(talking, again(talking)), FAIL_ONCE, *hold()))
    chunks = one_caller.send("stream", run=run)
    for name in "read", "in":
        key.wait_for(name)
    key.file("go").touch()
    assert last_attempt(chunks.result(WAIT_SECONDS)) == ["<é", {"value": [1]}, ">"]
    assert effects(key) == ["talk"]


def test_calls_belong_to_the_innermost_step(bed, one_caller, key):
    charge = ask(wallet := bed.key_of(key.cls), draw("charge"))
    steps = tool(durable("pay", charge), charge, durable("fee", charge, FAIL_ONCE), charge), charge
    assert values(one_caller, key, "retried", *steps) == [f"charge{number}" for number in range(1, 6)]
    assert effects(wallet) == ["charge"] * 5


def test_inner_step_that_a_loop_runs_again_finds_its_calls(bed, one_caller, key):
    charge = ask(bed.key_of(key.cls), draw("charge"))
    paying = tool(durable("pay", charge), durable("fee", charge, FAIL_ONCE))
    assert values(one_caller, key, "run", fallback(paying, again(paying))) == ["charge1", "charge2"]


def test_retry_continues_a_failed_child_with_its_inner_steps(bed, one_caller, key):
    child = bed.key_of(key.cls)
    call = ask(child, tool(once("pay", draw("pay")), FAIL_ONCE))
    assert (values(one_caller, key, "retried", call), effects(child)) == (["pay1"], ["pay"])
