"""Scenarios that use the clock of the fakes, or their tool for a lost result. Real nodes would need days for them."""

import json
from datetime import UTC, datetime

import pytest
from differences import (
    ERROR_TYPE,
    FAKE_CLOSES_AFTER_A_KILL,
    FAKE_IGNORES_RELEASE,
    FAKE_LOSES_THE_COMMIT,
    REFUSES_RETRY_AFTER_ZERO,
)
from driver import step, unique_class
from test_stored import add, close_to, stored_lines, timer
from test_watch import USER, cursor_after, first_after, publish, rest_of, say, seen_after, take

pytestmark = pytest.mark.needs_fake


@pytest.fixture
def key(bed, language):
    return bed.key_of(f"storedlive{language}")


# Timers and keep


@pytest.mark.parametrize("first", [[], [step("cancel-timer", "a")]], ids=["replaced", "cancelled-and-set"])
def test_timers_fire_once_at_their_times_and_in_order(bed, language, one_caller, key, first):
    date = datetime.fromtimestamp(bed.now() + 3600, UTC).isoformat(timespec="seconds")
    late = step("timer-at", f"late {date}", key.request("run", add("late")))
    one_caller.lines(key, "run", late, *(timer(key, name, "10m", add(name)) for name in ("a", "b", "gone")))
    steps = timer(key, "a", "10m", add("new")), timer(key, "gone", "0s", add("gone")), step("cancel-timer", "gone")
    one_caller.lines(key, "run", *first, *steps)
    bed.shared_worker(language, "storedlive").kill()
    for duration, lines, arguments in [
        ("9m59s999ms", [], {"late": [add("late")], "a": [add("new")], "b": [add("b")]}),
        ("1ms", ["b", "new"], {"late": [add("late")]}),
        ("2h", ["b", "new", "late"], {}),
    ]:
        bed.advance(duration)
        assert stored_lines(one_caller, key) == lines
        assert {name: one["argument"] for name, one in bed.timers(key).items()} == arguments


@pytest.mark.parametrize("delay", ["1.5s", "0.025m", "1s500ms", "0.5s1000.0ms"])
def test_delay_of_a_timer_can_have_a_fraction(bed, one_caller, key, delay):
    one_caller.lines(key, "run", timer(key, "t", delay, add("1")))
    for duration, lines in ("1499ms", []), ("1ms", ["1"]):
        bed.advance(duration)
        assert stored_lines(one_caller, key) == lines


@pytest.mark.parametrize("how", ["refuse", "fail"])
def test_pause_of_a_failing_timer_doubles(bed, language, one_caller, key, how):
    began, problem = bed.now(), ERROR_TYPE[language] + "no" if how == "fail" else "no"
    one_caller.lines(key, "run", timer(key, "t", "0s", add("x"), step(how, "no")))
    bed.advance("6s")
    found = bed.timers(key)["t"]
    assert (found["failures"], found["due"], found["problem"]) == (3, close_to(began + 14), problem)


def test_tries_of_a_timer_share_an_id_and_obey_their_errors_until_one_commits(bed, language, one_caller, key):
    charge = step("charge", call=bed.key_of(key.cls).request("run"))
    steps = charge, add("1"), step("include", "try"), timer(key, "t", "1m", charge, add("2"))
    run = one_caller.ask("start", key.request("run", charge, timer(key, "t", "1s", *steps)))
    one_caller.ask("result", run=run)
    seconds = 1
    for error, pause in [
        (step("retry-after", "3600"), 3600),
        (step("retry-after", "1"), 2),
        (step("retry-after", "0"), 8 if language in REFUSES_RETRY_AFTER_ZERO else 2),
        (step("fail", "no"), 16),
    ]:
        key.set_steps("try", error)
        bed.advance(f"{seconds}s")
        assert bed.timers(key)["t"]["due"] == close_to(bed.now() + pause)
        seconds = pause
    bed.advance("1h")
    assert (stored_lines(one_caller, key), bed.timers(key)) == (["1", "2"], {})
    ids = [event for event in key.events() if event.startswith("id=")]
    assert ids[0] == f"id={run}" and [ids.index(one) for one in ids] == [0, 1, 1, 1, 1, 1, 6]


def test_keep_counts_from_the_last_call_and_waits_for_timers(bed, one_caller, key):
    one_caller.lines(key, "run", add("1"))
    bed.advance("29d")
    one_caller.lines(key, "run", timer(key, "t", "90d", add("2")))
    bed.advance("119d23h59m59s")
    assert stored_lines(one_caller, key) == ["1", "2"]
    bed.advance("1s")
    assert (stored_lines(one_caller, key), key.events()) == (None, ["load", "close"])


def test_shared_call_of_a_timer_does_not_extend_keep(bed, one_caller, key):
    one_caller.lines(key, "run", add("1"), step("timer", "t 15d", key.request("peek", step("note", "tick"))))
    bed.advance("29d23h59m59s")
    assert (key.events(), bed.timers(key), stored_lines(one_caller, key)) == (["load", "tick"], {}, ["1"])
    bed.advance("1s")
    assert stored_lines(one_caller, key) is None and not one_caller.ask("keys", {"class": key.cls})


def test_clock_moves_while_the_call_of_a_timer_waits_for_room(bed, language, one_caller):
    first, second = (bed.key_of(cls) for cls in [unique_class("storedlivenoevict")] * 2)
    with bed.worker(language, first.cls):
        for key, after in (first, "1m"), (second, "61s"):
            one_caller.lines(key, "run", timer(key, "t", after, add("1")), release=True)
        bed.advance("2m")
        assert [stored_lines(one_caller, key) for key in (first, second)] == [["1"], []]
        bed.release(first)
        bed.advance("0s")
        assert stored_lines(one_caller, second) == ["1"]


# Events


def test_each_event_is_kept_for_an_hour(bed, one_caller, key):
    behind, latest = (cursor_after(one_caller, key, *say(text)) for text in "12")
    bed.advance("59m59s")
    one_caller.lines(key, "run", publish("3"))
    assert first_after(one_caller, key, behind) == "2"
    bed.advance("1s")
    assert (first_after(one_caller, key, latest), seen_after(one_caller, key, behind)) == ("3", ["reset"])
    newest = cursor_after(one_caller, key)
    bed.advance("1h")
    assert seen_after(one_caller, key, newest) == []


def test_stream_of_a_key_without_data_ends_with_its_last_event(bed, one_caller, key):
    with one_caller.watch(key) as updates:
        one_caller.lines(key, "run", publish(1))
        bed.advance("1h")
        assert rest_of(one_caller, key, updates) == [1, "reset"]


# Lost results


def hooks_after_a_kill(bed):
    return ["close", "load"] if bed.differs(FAKE_CLOSES_AFTER_A_KILL) else ["load"]


def test_repeated_call_takes_effect_once_only_with_save(bed, language, one_caller):
    def last_call():
        return json.loads(key.file("json").read_text())["last_call"]

    key = bed.key_of(f"live{language}")
    assert one_caller.ask("repeat", key.request("saved", USER, add("1")))["lines"] == ["1"]
    assert key.events() == ["load", "user=", "save", *hooks_after_a_kill(bed)]
    before = last_call()
    one_caller.lines(key, "run", add("2"), release=True)
    assert last_call() == before
    assert one_caller.lines(key, "saved", add("3")) == ["1", "2", "3"]
    assert one_caller.ask("repeat", key.request("run", USER, add("4")))["lines"] == ["1", "2", "3", "4"]
    assert one_caller.failure("repeat", key.request("once", USER)).code == "limpet.worker_lost"
    assert key.events().count("user=") == 1 + 2 + 1


def test_repeated_call_without_save_takes_effect_twice_after_a_release(bed, language, one_caller):
    lines = one_caller.ask("repeat", bed.key(language).request("run", add("1")), release=True)["lines"]
    assert lines == (["1"] if bed.differs(FAKE_IGNORES_RELEASE) else ["1", "1"])


def test_repeated_call_of_a_stored_class_commits_once(bed, one_caller, key):
    runs_again = bed.differs(FAKE_LOSES_THE_COMMIT)
    one_caller.lines(key, "run", add("1"))
    with one_caller.watch(key) as updates:
        assert one_caller.ask("repeat", key.request("run", USER, *say("2")))["lines"] == ["1", "2"]
        assert one_caller.lines(key, "run", *say("3")) == stored_lines(one_caller, key) == ["1", "2", "3"]
        assert take(updates, 2) == ["2", "3"]
    assert key.events() == ["load", "user=", *hooks_after_a_kill(bed), *["user="] * runs_again]
    assert key.seen_by_hook() == (["1"] if runs_again else ["1", "2"])
