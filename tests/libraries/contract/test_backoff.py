"""Scenarios for what happens in the pause between two attempts. A fake moves its own clock through this pause."""

import time

import pytest
from driver import step
from test_steps import FAIL_ONCE, drawn, effects, shared_key
from test_stored import add, hold, slow, stored_lines, timer, wait_for_lines

pytestmark = slow


@pytest.fixture
def key(bed, language):
    return shared_key(bed, language, "stored")


def call_during_first_attempt(bed, caller, key, *steps):
    """Queues a call while the key's first attempt holds, and returns the lines that this call sees."""
    if not bed.has_nodes:
        caller.send("advance", duration="1ms")  # it can wait for the timer's call
    key.wait_for("in")
    run = caller.ask("start", key.request("run", *steps))
    key.file("go").touch()
    return caller.ask("result", run=run)["lines"]


def test_call_keeps_its_turn(bed, one_caller, key):
    one_caller.ask("start", key.request("paused", *hold(), FAIL_ONCE, add("first")))
    assert call_during_first_attempt(bed, one_caller, key, add("second")) == ["first", "second"]


def test_call_of_a_timer_gives_up_its_turn(bed, one_caller, key):
    one_caller.lines(key, "run", timer(key, "t", "0s", drawn("pay"), *hold(), FAIL_ONCE, add("timer"), method="paused"))
    assert call_during_first_attempt(bed, one_caller, key, add("call")) == ["call"]
    assert (wait_for_lines(one_caller, key, 2), effects(key)) == (["call", "timer"], ["pay"])


def test_timer_that_is_replaced_in_its_pause_loses_its_steps(bed, one_caller, key):
    one_caller.lines(key, "run", timer(key, "t", "0s", drawn("pay"), *hold(), FAIL_ONCE, add("old"), method="paused"))
    call_during_first_attempt(bed, one_caller, key, timer(key, "t", "3s", drawn("pay"), add("new")))
    assert (wait_for_lines(one_caller, key, 1), effects(key)) == (["new"], ["pay"] * 2)


def test_timers_of_other_keys_start_in_the_pause(bed, one_caller, key):
    other = bed.key_of(key.cls)
    one_caller.lines(other, "run", timer(other, "t", "1s", step("mark", "rang"), add("rang")))
    key.set_steps("first", step("fail", "no"))
    key.file("rang").symlink_to(other.file("rang"))
    one_caller.lines(key, "paused", step("include", "first"), step("wait", "rang"))
    assert wait_for_lines(one_caller, other, 1) == ["rang"]


def test_error_can_choose_the_pause(bed, one_caller, key):
    clock = time.monotonic if bed.has_nodes else bed.now
    key.set_steps("first", step("retry-after", "3"))
    began = clock()
    one_caller.lines(key, "retried", step("include", "first"), add("1"))
    assert clock() - began > 2.5 and stored_lines(one_caller, key) == ["1"]
