"""Scenarios for a reloaded page: it lists the calls of its key, and reads the latest attempt of a call."""

import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from driver import WAIT_SECONDS, step, to_seconds, wait_until
from test_live import start_long_call
from test_long_answers import stream
from test_steps import FAIL_ONCE, needs_nodes, shared_key
from test_stored import add, close_to, hold, slow, timer
from test_watch import create_ticket


def calls_of(caller, key):
    return caller.ask("calls", key.request("run"))


def pick(calls, *names):
    return [tuple(call[name] for name in names) for call in calls]


def two_attempts(key):
    """Returns steps that stream "dead" in the first attempt, and "live" before the `hold` of the second attempt."""
    key.set_steps("first", stream("dead"), step("wait", "read"), step("fail", "no"))
    return step("include", "first"), stream("live"), *hold(), stream("end")


@pytest.fixture
def key(bed, language):
    return shared_key(bed, language, "storedlive")


# Lists of calls


def test_key_lists_its_running_and_waiting_calls_oldest_first(bed, other, caller, key):
    caller.lines(key, "run", add("completed"))
    assert calls_of(caller, key) == calls_of(caller, bed.key_of(key.cls)) == []
    before = time.time() if bed.has_nodes else bed.now()
    arguments = list(hold()), [add("é😀")], [step("mark", "peeking"), step("wait", "go")], []
    runs = [
        caller.ask("start", key.request(method, *steps))
        for method, steps in zip(("run", "camelCase", "peek", "retried"), arguments, strict=True)
    ]
    caller.ask("start", bed.key_of(key.cls, key.key + "0").request("run"))
    for name in "in", "peeking":
        key.wait_for(name)
    calls = calls_of(caller, key)
    methods = "run", "camelcase" if other == "go" else "camelCase", "peek", "retried"  # Go's caller has no class
    want = zip(runs, methods, (True, False, True, False), [""] * 4, arguments, strict=True)
    assert pick(calls, "run_id", "method", "is_running", "user", "argument") == list(want)
    assert [call["created"] for call in calls] == [close_to(before, tolerance=WAIT_SECONDS)] * 4
    caller.ask("cancel", run=runs[1])
    caller.failure("result", run=runs[1])
    assert [call["run_id"] for call in calls_of(caller, key)] == [runs[0], *runs[2:]]
    key.file("go").touch()
    for run in runs[2:]:
        caller.ask("result", run=run)
    assert calls_of(caller, key) == []


def test_list_has_the_call_of_a_timer_and_the_user_of_a_ticket(bed, one_caller, key):
    one_caller.lines(key, "run", timer(key, "t", "0s", *hold(), method="retried"), timer(key, "later", "1h"))
    if not bed.has_nodes:
        one_caller.send("advance", duration="1s")  # it answers only after the timer's call
    key.wait_for("in")
    with ThreadPoolExecutor() as threads:
        status = threads.submit(
            bed.post_with_ticket, create_ticket(one_caller, key, "Zoë", "run"), key, "run", add("1")
        )
        try:
            calls = wait_until(lambda: len(found := calls_of(one_caller, key)) > 1 and found, "the call was listed")
        finally:
            key.file("go").touch()
        assert status.result(WAIT_SECONDS) == 200
    want = [("retried", True, "", list(hold())), ("run", False, "Zoë", [add("1")])]
    assert pick(calls, "method", "is_running", "user", "argument") == want


def test_class_that_is_not_stored_lists_its_calls_but_not_its_hooks(bed, language, one_caller):
    key = bed.key(language)
    run = start_long_call(one_caller, key)
    assert pick(calls_of(one_caller, key), "run_id", "is_running") == [(run, True)]
    key.file("go").touch()
    one_caller.ask("result", run=run)
    key.file("hold-save").touch()
    release = threading.Thread(target=bed.release, args=[key])  # a fake's release waits for the hook
    release.start()
    key.wait_for_event("save")
    calls = calls_of(one_caller, key)
    key.file("hold-save").unlink()
    release.join()
    assert calls == []


@slow
@pytest.mark.slow_with_fakes
def test_list_follows_pages_of_large_arguments(bed, one_caller, key):
    arguments = [list(hold()), *([step("mark", "x") | {"tags": str(number) * 600_000}] for number in range(4))]
    runs = [one_caller.ask("start", key.request("run", *steps)) for steps in arguments]
    assert pick(calls_of(one_caller, key), "run_id", "argument") == list(zip(runs, arguments, strict=True))
    if bed.has_nodes:
        pages = [bed.http("GET", f"calls/{key.cls}/{key.key}")[1]]
        while after := pages[-1].get("next"):
            pages.append(bed.http("GET", f"calls/{key.cls}/{key.key}?after={after}")[1])
        assert len(pages) > 1 and [call["run_id"] for page in pages for call in page["calls"]] == runs
    key.file("go").touch()
    one_caller.ask("result", run=runs[-1])


@needs_nodes
def test_ticket_lists_only_the_calls_of_its_user_and_its_methods_without_arguments(bed, one_caller, key):
    tickets = {user: create_ticket(one_caller, key, user, "run", "retried") for user in ("ann", "bob")}
    path = f"calls/{key.cls}/{key.key}"
    runs = [start_long_call(one_caller, key)]
    for user, method in ("ann", "run"), ("bob", "run"), ("ann", "retried"):
        runs.append(bed.start_with_ticket(tickets[user], key, method, add(user)))
    calls = bed.http("GET", path)[1]["calls"]
    assert pick(calls, "run_id", "status") == list(zip(runs, ["RUNNING", *["QUEUED"] * 3], strict=True))
    assert pick(calls[1:], "user", "method", "argument") == [
        ("ann", "run", [add("ann")]),
        ("bob", "run", [add("bob")]),
        ("ann", "retried", [add("ann")]),
    ]
    assert all(call["url"].endswith(f"/calls/{call['run_id']}") for call in calls)
    assert to_seconds(calls[0]["created_at"]) == close_to(calls_of(one_caller, key)[0]["created"])

    only_run = create_ticket(one_caller, key, "ann", "run")
    for ticket, own in (tickets["ann"], [runs[1], runs[3]]), (tickets["bob"], [runs[2]]), (only_run, [runs[1]]):
        status, answer = bed.get_with_ticket(ticket, path)
        assert (status, [call["run_id"] for call in answer["calls"]]) == (200, own)
        assert not any("argument" in call for call in answer["calls"])
    assert bed.get_with_ticket(only_run, f"calls/{key.cls}/{key.key}0")[0] == 403
    key.file("go").touch()
    one_caller.lines(key, "run")


# The latest attempt


def attach_to_latest(caller, key, run, method="retried"):
    """Returns the future chunks of a new reader, when it has read its first chunk."""
    key.file("read").unlink(missing_ok=True)
    chunks = caller.send("stream", run=caller.ask("attach", key.request(method), run=run, latest_attempt=True))
    key.wait_for("read")
    return chunks


def begin_second_attempt(caller, key):
    """Starts a call that waits in its second attempt. Returns its run, and the future chunks of its first reader."""
    run = caller.ask("start", key.request("retried", *two_attempts(key)))
    chunks = caller.send("stream", run=run)
    key.wait_for("in")
    return run, chunks


def test_reader_of_the_latest_attempt_gets_no_text_of_a_dead_one(bed, language, caller, key):
    run, early = begin_second_attempt(bed.caller(language), key)
    latest = attach_to_latest(caller, key, run)
    key.file("go").touch()
    assert (early.result(WAIT_SECONDS), latest.result(WAIT_SECONDS)) == (["dead", None, "live", "end"], ["live", "end"])


def test_reader_of_the_latest_attempt_follows_later_attempts(one_caller, key):
    run = one_caller.ask("start", key.request("retried", stream("text"), *hold(), FAIL_ONCE, stream("end")))
    latest = attach_to_latest(one_caller, key, run)
    key.file("go").touch()
    assert latest.result(WAIT_SECONDS) == ["text", None, "text", "end"]


@needs_nodes
@pytest.mark.parametrize("with_ticket", [False, True], ids=["token", "ticket"])
def test_latest_attempt_over_http(bed, one_caller, key, with_ticket):
    ticket = create_ticket(one_caller, key, "ann", "retried")
    run = bed.start_with_ticket(ticket, key, "retried", *two_attempts(key))
    one_caller.send("stream", run=one_caller.ask("attach", key.request("retried"), run=run))
    key.wait_for("in")
    streams = [
        bed.open_events(f"calls/{run}{query}", ticket if with_ticket else None) for query in ("", "?attempt=latest")
    ]
    seen = [
        [(name, data.get("text")) for name, data in itertools.takewhile(lambda e: e[1].get("text") != "live", events)]
        for events in streams
    ]
    assert seen == [[("run", None), ("chunk", "dead"), ("attempt", None)], [("run", None)]]
    key.file("go").touch()
    for events in streams:
        assert [(name, data.get("text") or data["status"]) for name, data in events] == [
            ("chunk", "end"),
            ("result", "COMPLETED"),
        ]


@slow
def test_reader_of_the_latest_attempt_neither_repeats_nor_loses_text_when_it_reconnects(new_bed, language):
    with new_bed() as bed, bed.worker(language, "storedlive"):
        key, caller = bed.key_of("storedlive"), bed.caller(language)
        run, early = begin_second_attempt(caller, key)
        latest = attach_to_latest(bed.new_caller(language), key, run)
        for command in "kill", "restart":
            bed.cluster.run("lab", command, "node-1")
        key.file("go").touch()
        assert (early.result(WAIT_SECONDS), latest.result(WAIT_SECONDS)) == (
            ["dead", None, "live", "end"],
            ["live", "end"],
        )
