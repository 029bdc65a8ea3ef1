"""Scenarios in which each operation meets a parked key. They have their own cluster, whose metrics count one key."""

import pytest
from driver import step, wait_until
from test_stored import add, slow, state_of, stored_lines, timer, wait_for_lines
from test_watch import cursor_after, say, take

pytestmark = slow


@pytest.fixture
def bed(new_bed, language):
    with new_bed() as started, started.worker(language, "stored"):
        yield started


def park(bed, key):
    bed.release(key)
    wait_until(lambda: "\nlimpet_parked_keys 1\n" in bed.metrics(1), "the key was parked")


def test_parked_key_is_read_called_watched_and_deleted(bed, one_caller):
    key, caller = bed.key_of("stored"), one_caller
    cursor = cursor_after(caller, key, *say("1"), timer(key, "t", "1h"))
    caller.lines(key, "run", *say("2"))
    park(bed, key)
    assert stored_lines(caller, key) == ["1", "2"]
    assert caller.ask("keys", {"class": key.cls}) == [key.key]
    assert list(bed.timers(key)) == ["t"]
    with caller.watch(key, after=cursor) as updates:
        assert take(updates, 1) == ["2"]
        for text in "345":
            caller.ask("start", key.request("run", *say(text)))
        assert take(updates, 3) == ["3", "4", "5"]
        park(bed, key)
        caller.failure("call", key.request("run", *say("x"), step("fail", "no")))
        park(bed, key)
        assert caller.lines(key, "run", *say("6")) == list("123456")
        assert take(updates, 1) == ["6"]
    park(bed, key)
    assert [caller.ask("delete", key.request("run")) for _ in range(2)] == [True, False]
    assert state_of(caller, key) is None
    assert caller.lines(key, "run", add("new")) == ["new"]
    assert bed.timers(key) == {}


def test_timer_of_a_parked_key_fires_once(bed, one_caller):
    """The scenario can't wait until the key is parked, because a busy machine could miss these two seconds."""
    key = bed.key_of("stored")
    one_caller.lines(key, "run", add("1"), timer(key, "t", "2s", add("2")), timer(key, "later", "1h"), release=True)
    assert wait_for_lines(one_caller, key, 2) == ["1", "2"]
    park(bed, key)
    assert list(bed.timers(key)) == ["later"]
    assert one_caller.lines(key, "run") == ["1", "2"]
