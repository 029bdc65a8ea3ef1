"""Scenarios in which a class exists with and without a namespace. The caller has the worker's language."""

import pytest
from driver import step, wait_until
from limpet._base._settings import read_claims
from test_live import start_long_call
from test_stored import add, stored_lines, timer, wait_for_lines
from test_watch import create_ticket, publish, rest_of

pytestmark = pytest.mark.needs_nodes


@pytest.fixture
def team(bed):
    return bed.in_namespace("team")


@pytest.fixture
def key(bed, team, language):
    """A key that both classes can have. The two instances use the same files."""
    for one in bed, team:
        one.shared_worker(language, "storedlive")
    return bed.key_of(f"storedlive{language}")


def test_callers_reach_only_the_keys_of_their_namespace(bed, team, language, key):
    plain, caller = bed.caller(language), team.caller(language)
    with caller.watch(key) as updates:
        assert plain.lines(key, "run", add("plain"), publish("plain"), idempotency_key="1") == ["plain"]
        assert stored_lines(caller, key) is None
        assert caller.lines(key, "run", add("team"), publish("team"), idempotency_key="1") == ["team"]
        assert rest_of(caller, key, updates) == ["team"]
    assert (stored_lines(plain, key), stored_lines(caller, key)) == (["plain"], ["team"])

    second = bed.key_of(key.cls, f"{key.key}2")
    run = caller.ask("start", second.request("run", add("1")))
    assert caller.ask("result", run=caller.ask("attach", second.request("run"), run=run))["lines"] == ["1"]
    assert "not a call of" in plain.failure("attach", second.request("run"), run=run).reason
    page = {"class": key.cls, "prefix": key.key}
    assert (plain.ask("keys", page), caller.ask("keys", page)) == ([key.key], [key.key, second.key])
    assert read_claims(create_ticket(caller, key, "ada", "run"))["class"] == f"team_{key.cls}"


def test_calls_and_timers_of_a_method_stay_in_its_namespace(bed, team, language, key):
    caller, inner = team.caller(language), bed.key_of(key.cls)
    call = step("call", call=inner.request("run", add("inner")))
    run = start_long_call(caller, key, call, timer(key, "t", "0s", add("timer")))
    assert caller.lines(key, "peek", step("mark", "go")) == caller.ask("result", run=run)["lines"] == []
    assert (wait_for_lines(caller, key, 1), stored_lines(caller, inner)) == (["timer"], ["inner"])
    assert [stored_lines(bed.caller(language), one) for one in (key, inner)] == [None, None]

    back = step("call", call=key.request("run"))
    reason = caller.failure("call", key.request("run", step("call", call=inner.request("run", back)))).reason
    assert all(f"team_{one.cls}/{one.key}" in reason for one in (key, inner))


def test_full_worker_closes_only_the_instance_whose_key_has_left(bed, team, language, key):
    """The key leaves without a free run: that run waits for a slot, and is cancelled."""
    caller, busy, name = team.caller(language), [bed.key_of(key.cls) for _ in range(2)], f"team_{key.cls}/{key.key}"
    for one in key, *busy:  # this evicts the keys of other scenarios
        caller.lines(one, "run")
    runs = [start_long_call(caller, one) for one in busy]
    bed.cluster.run("key", "release", name)
    free_run = wait_until(lambda: bed.ask("key", "get", name)["key"]["free_run"], "the free run existed")
    bed.cluster.run("run", "cancel", free_run, "--discard-state")
    for one, run in zip(busy, runs, strict=True):
        one.file("go").touch()
        caller.ask("result", run=run)
    assert key.events() == ["load"]

    def count_failed_checks():
        return team.shared_worker(language, "storedlive").output().count("check which keys")

    # If no node answers in time, the worker logs that and loads the key anyway. The next load must then ask again.
    def load_with_check():
        failed_checks = count_failed_checks()
        caller.lines(new, "run", release=True)
        return count_failed_checks() == failed_checks

    new = bed.key_of(key.cls)
    wait_until(load_with_check, "a node has answered the worker's check")
    assert [one.events() for one in (key, *busy)] == [["load", "close"], ["load"], ["load"]]
