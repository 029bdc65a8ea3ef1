"""Scenarios for live sessions: shared methods, state that can't be saved, versions, and streamed values."""

import collections
import contextlib
import json
import re
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from differences import FAKE_IGNORES_RELEASE, FAKE_LOGS_NO_FAILED_CALLS, FAKE_NEVER_EVICTS
from driver import LANGUAGES, WAIT_SECONDS, probe, step, unique_class, wait_until
from test_stored import add, hold, slow, stored_data, stored_lines, timer


@pytest.fixture
def key(bed, language):
    bed.shared_worker(language, "live")
    return bed.key_of(f"live{language}")


@pytest.fixture
def stored_key(bed, language):
    bed.shared_worker(language, "storedlive")
    return bed.key_of(f"storedlive{language}")


def new_key(bed, prefix="live"):
    """Returns a key of a class that has no worker yet."""
    return bed.key_of(unique_class(prefix))


def version(number):
    return {"CLASS_VERSION": str(number)}


def start_long_call(caller, key, *steps, method="run"):
    """Starts a call that executes the steps, and then waits for the file "go"."""
    run = caller.ask("start", key.request(method, *steps, *hold()))
    key.wait_for("in")
    return run


def begin_stop(bed, worker):
    worker.send_signal(signal.SIGTERM)
    wait_until(lambda: bed.ask("worker", "get", worker.id)["worker"]["mode"] == "draining", "the drain began")


def wait_for_reason(bed, run, words):
    wait_until(lambda: words in bed.cluster.run("explain", run), f"limpet explain said {words!r}")


def instance_of(caller, key, method, *steps):
    return caller.ask("instance", run=caller.ask("start", key.request(method, *steps)))


# Shared methods


def test_shared_calls_answer_and_end_long_calls_that_have_all_slots(bed, caller, key):
    keys, unloaded = (key, bed.key_of(key.cls)), bed.key_of(key.cls)
    for one in *keys, unloaded:  # this evicts the keys of other scenarios now, because a free run needs a slot
        caller.lines(one, "run", release=one is unloaded)
    unloaded.wait_for_event("close")
    long_calls = [caller.send("call", one.request("run", add(one.key), *hold(), add("ended"))) for one in keys]
    for one in keys:
        one.wait_for("in")
    queued = caller.send("call", key.request("run"))
    assert [caller.lines(one, "peek") for one in (*keys, unloaded)] == [[key.key], [keys[1].key], []]
    if bed.has_nodes:
        assert bed.post(key, "peek", "[]")[1]["output"]["lines"] == [key.key]
    assert not any(call.done() for call in [*long_calls, queued])
    for one, call in zip(keys, long_calls, strict=True):
        caller.lines(one, "peek", step("mark", "go"))
        assert call.result(WAIT_SECONDS)["lines"] == [one.key, "ended"]
    assert queued.result(WAIT_SECONDS) and key.events() == ["load"]


def test_overlapping_calls_keep_their_streams_and_children(bed, language, one_caller, key):
    runs, inner = {}, bed.key(language)
    for name, method in [("a", "run"), ("b", "peek"), ("c", "peek")]:
        child = step("call", call=inner.request("run", add(name)))
        steps = step("stream", name), step("mark", name), step("wait", "go"), step("run-id"), child
        runs[name] = one_caller.ask("start", key.request(method, *steps))
        key.wait_for(name)
    key.file("go").touch()
    for name, run in runs.items():
        assert one_caller.ask("stream", run=run) == [name, run]
        assert name in one_caller.ask("result", run=run)["inner"]
        if bed.has_nodes:
            assert len(bed.ask("run", "list", "--parent", run)) == 1


def test_shared_method_that_crashes_or_waits_for_its_own_key_fails_only_its_call(one_caller, key):
    run = start_long_call(one_caller, key, add("1"))
    for method in "run", "peek":
        assert "own" in one_caller.failure("call", key.request("peek", step("call", call=key.request(method)))).reason
    assert "broken" in one_caller.failure("call", key.request("peek", step("crash", "broken"))).reason
    key.file("go").touch()
    assert (one_caller.ask("result", run=run)["lines"], key.events()) == (["1"], ["load"])


@pytest.mark.parametrize("first", ["run", "peek"])
def test_shared_calls_wait_for_the_load_but_not_for_the_method(one_caller, key, first):
    key.file("json").write_text('{"lines": ["loaded"]}')
    key.file("hold-load").touch()
    long = one_caller.ask("start", key.request(first, *hold()))
    key.wait_for_event("load")
    others = [one_caller.ask("start", key.request(one)) for one in ("peek", "peek" if first == "run" else "run")]
    key.file("hold-load").unlink()
    assert [one_caller.ask("result", run=run)["lines"] for run in others] == [["loaded"]] * 2
    key.file("go").touch()
    assert (one_caller.ask("result", run=long)["lines"], key.events()) == (["loaded"], ["load"])


def test_shared_call_runs_beside_the_save_of_a_call(one_caller, key):
    key.file("hold-save").touch()
    run = one_caller.ask("start", key.request("saved", add("1")))
    key.wait_for("json")
    assert one_caller.lines(key, "peek") == ["1"]
    key.file("hold-save").unlink()
    assert one_caller.ask("result", run=run) and key.events() == ["load", "save"]


def test_shared_call_with_release_answers_while_another_call_runs(bed, one_caller, key):
    start_long_call(one_caller, key)
    one_caller.ask("result", run=one_caller.ask("start", key.request("peek"), release=True))
    assert key.events() == ["load"]
    key.file("go").touch()
    one_caller.lines(key, "run")
    assert key.events() == (["load"] if bed.differs(FAKE_IGNORES_RELEASE) else ["load", "save", "close", "load"])


def test_key_with_a_shared_call_is_not_evicted(bed, one_caller, key):
    run, others = start_long_call(one_caller, key, method="peek"), [bed.key_of(key.cls) for _ in range(3)]
    for other in others:
        one_caller.lines(other, "run")
    first = ["load"] if bed.differs(FAKE_NEVER_EVICTS) else ["load", "save", "close"]
    assert [one.events() for one in (key, *others)] == [["load"], first, ["load"], ["load"]]
    key.file("go").touch()
    one_caller.ask("result", run=run)


def test_shared_call_sees_only_committed_state_and_cannot_change_it(bed, language, one_caller, stored_key):
    key, caller = stored_key, one_caller
    assert caller.lines(key, "peek") == []
    caller.lines(key, "run", add("1"))
    run = start_long_call(caller, key, add("2"))
    assert caller.lines(key, "peek") == ["1"]
    error = caller.failure("call", key.request("peek", add("x")))
    assert error.code == "limpet.bad_state" and "lines" in error.reason.lower()
    if language != "go":  # Go logs failed calls only with WithLogger, which the probe doesn't set.
        is_logged = error.reason in bed.shared_worker(language, "storedlive").output()
        assert is_logged != bed.differs(FAKE_LOGS_NO_FAILED_CALLS)
    for change in step("destroy"), step("cancel-timer", "t"), step("timer", "t 0s", key.request("run", add("x"))):
        error = caller.failure("call", key.request("peek", change))
        assert error.code == "limpet.bad_state" and "shared" in error.reason
    key.file("go").touch()
    assert caller.ask("result", run=run)["lines"] == caller.lines(key, "peek") == ["1", "2"]
    assert key.events() == ["load"]
    # Only the cluster finds that this commit has too many timers, so the worker still has it in memory.
    timers = [step("timer", f"{number} 1h", key.request("run")) for number in range(17)]
    assert caller.failure("call", key.request("run", add("x"), *timers)).code == "limpet.state_limit"
    assert caller.lines(key, "peek") == stored_lines(caller, key) == ["1", "2"]


def test_timer_can_call_a_shared_method_but_none_with_at_most_once(one_caller, stored_key):
    key = stored_key
    failure = one_caller.failure("call", key.request("run", step("timer", "t 0s", key.request("once"))))
    assert failure.code == "limpet.crash" and re.search("(?i)at_?most_?once", failure.reason)
    assert "timer" in failure.reason and ".once" in failure.reason
    one_caller.lines(key, "run", step("timer", "t 0s", key.request("peek", step("note", "tick"))))
    wait_until(lambda: stored_lines(one_caller, key) is None, "the timer had ended")
    assert key.events().count("tick") == 1


@pytest.mark.needs_nodes
def test_stopping_worker_keeps_its_limits_and_answers_shared_calls(bed, language, one_caller):
    """Two long calls have all slots, so the free run of the idle key must wait for one of them."""
    key = new_key(bed)
    idle, large = bed.key_of(key.cls), bed.key_of(key.cls)
    with bed.worker(language, key.cls, drain_seconds=3600) as worker:
        one_caller.lines(idle, "run", add("1"))
        run = start_long_call(one_caller, key, add("1"))
        too_large = one_caller.ask("start", large.request("run", add("1"), *hold(), step("large")))
        large.wait_for("in")
        begin_stop(bed, worker)
        assert 3400 < bed.ask("worker", "get", worker.id)["drain"]["deadline_seconds"] <= 3600
        assert idle.events() == ["load"]
        assert one_caller.lines(large, "peek", step("mark", "go")) == ["1"]
        assert "bytes" in one_caller.failure("result", run=too_large).reason
        idle.wait_for_event("close")
        assert one_caller.lines(key, "peek", step("mark", "go")) == ["1"]
        assert one_caller.ask("result", run=run)["lines"] == ["1"]
        assert worker.process.wait(WAIT_SECONDS) == 0
    for one in key, idle, large:
        assert (one.events(), one.stored()) == (["load", "save", "close"], ["1"])


@pytest.mark.needs_nodes
def test_stopping_worker_commits_one_call_and_refuses_another_at_a_limit(bed, language, one_caller):
    key = new_key(bed, "storedlive")
    full = bed.key_of(key.cls)
    with bed.worker(language, key.cls) as worker:
        one_caller.lines(full, "run", add("1"))
        timers = [timer(full, str(number), "1h") for number in range(17)]
        refused = start_long_call(one_caller, full, add("x"), *timers)
        run = start_long_call(one_caller, key, add("1"), step("publish", "1"), timer(key, "t", "1h"))
        with one_caller.watch(key) as updates:
            begin_stop(bed, worker)
            assert [one_caller.lines(one, "peek", step("mark", "go")) for one in (full, key)] == [["1"], []]
            assert (one_caller.ask("result", run=run)["lines"], next(updates)["value"]) == (["1"], 1)
        assert one_caller.failure("result", run=refused).code == "limpet.state_limit"
        assert worker.process.wait(WAIT_SECONDS) == 0
    for one, timer_count in (key, 1), (full, 0):
        data = stored_data(bed, one)
        assert (data["state"]["lines"], len(data.get("timers", [])), one.events()[-1]) == (["1"], timer_count, "close")


@slow
@pytest.mark.needs_nodes
def test_fenced_key_is_saved_before_the_drain_timeout_although_no_slot_is_free(bed, language, one_caller):
    idle = new_key(bed, "fencedlive")
    busy = [bed.key_of(idle.cls) for _ in range(2)]
    with bed.worker(language, idle.cls, drain_seconds=36) as worker:
        one_caller.lines(idle, "run", add("1"))
        for key in busy:
            start_long_call(one_caller, key, add("1"))
        begin_stop(bed, worker)
        idle.wait_for("json")
        for key in busy:
            key.file("go").touch()
        assert worker.process.wait(WAIT_SECONDS) == 0
    assert [key.stored() for key in (idle, *busy)] == [["1"]] * 3


@slow
@pytest.mark.needs_nodes
def test_endless_shared_call_does_not_block_the_hand_over(bed, language, next_language, one_caller):
    key = new_key(bed)
    with bed.worker(language, key.cls, drain_seconds=3600) as first, contextlib.ExitStack() as later:
        one_caller.lines(key, "run", add("1"))
        endless = start_long_call(one_caller, key, method="peek")
        later.enter_context(bed.worker(next_language, key.cls))
        assert first.stop() == 0
        assert one_caller.lines(key, "run", add("2")) == ["1", "2"]
        key.file("go").touch()
        assert one_caller.ask("result", run=endless)["lines"] == ["1", "2"]
        assert key.events() == ["load", "save", "close", "load"]


@slow
@pytest.mark.needs_nodes
def test_shared_method_that_ignores_its_interruption_does_not_block_the_save(bed, language, one_caller):
    key = new_key(bed)
    with bed.worker(language, key.cls, drain_seconds=18) as worker:
        one_caller.lines(key, "run", add("1"))
        stalled = one_caller.ask("start", key.request("peek", step("mark", "in"), step("stall", "never")))
        key.wait_for("in")
        assert worker.stop() == 0
        assert worker.output().count("is abandoned") == 1
    one_caller.ask("cancel", run=stalled)
    assert (key.events(), key.stored()) == (["load", "save", "close"], ["1"])


@slow
@pytest.mark.slow_with_fakes
def test_endless_shared_call_does_not_block_the_close_after_a_failed_call(one_caller, key):
    endless = start_long_call(one_caller, key, method="peek")
    one_caller.failure("call", key.request("saved", add("x"), step("fail", "no")))
    assert one_caller.lines(key, "run") == []
    assert one_caller.failure("result", run=endless).code == "limpet.crash"
    assert key.events() == ["load", "close", "load"]


# State that can't be saved


@pytest.mark.parametrize("method", ["run", pytest.param("peek", marks=slow)])
def test_full_worker_keeps_its_key_and_explain_says_why(bed, language, one_caller, method):
    first = new_key(bed, "livenoevict")
    with bed.worker(language, first.cls):
        one_caller.lines(first, "run", add("1"))
        second = bed.key_of(first.cls)
        waiting = one_caller.ask("start", second.request(method))
        if bed.has_nodes:
            wait_for_reason(bed, waiting, "evicts no keys")
        assert (one_caller.lines(first, "run"), first.events(), second.events()) == (["1"], ["load"], [])
        second.share_events_with(first)
        first.file("hold-save").touch()
        with ThreadPoolExecutor() as threads:  # a fake answers only after the save
            released = threads.submit(one_caller.lines, first, "run", release=True)
            first.wait_for("json")
            assert first.events() == ["load", "save"]
            first.file("hold-save").unlink()
        assert (released.result(), one_caller.ask("result", run=waiting)["lines"]) == (["1"], [])
        assert first.events() == ["load", "save", "close", "load"]


@slow
def test_call_with_at_most_once_fails_if_its_worker_is_killed(bed, language, next_language, one_caller):
    key = new_key(bed)
    with bed.worker(language, key.cls) as first:
        running = start_long_call(one_caller, key, method="once")
        waiting = one_caller.ask("start", key.request("once", add("waiting")))
        shared = one_caller.ask("start", key.request("peek", step("user"), step("wait", "killed")))
        key.wait_for_event("user=")
        key.file("in").unlink()
        first.kill()
    key.file("killed").touch()
    with bed.worker(next_language, key.cls):
        assert one_caller.ask("result", run=shared) and key.events().count("user=") == 2
        failure = one_caller.failure("result", run=running)
        assert failure.code == "limpet.worker_lost" and failure.status in ("FAILED", None)  # Go has no status
        assert one_caller.ask("result", run=waiting)["lines"] == ["waiting"]
        lost, new = (one_caller.ask("instance", run=run) for run in (running, waiting))
        assert new["is_new"] and new["id"] != lost["id"]
        assert not key.file("in").exists()


@slow
@pytest.mark.parametrize("launcher", ["none", "agent"])
@pytest.mark.needs_nodes
def test_stopping_worker_serves_its_key_until_it_is_idle(bed, language, one_caller, launcher, tmp_path):
    key = new_key(bed, "livekeeps")
    agent = [bed.cluster.program, "agent", "--state=disk", "--data-dir", str(tmp_path), "--no-gossip", "--"]
    with bed.worker(language, key.cls, command=[*agent, *probe(language)] if launcher == "agent" else None) as worker:
        start_long_call(one_caller, key, add("1"))  # so the key can't become idle on a slow machine
        begin_stop(bed, worker)
        stranger = bed.key_of(key.cls)
        one_caller.ask("start", stranger.request("run"))
        later = one_caller.ask("start", key.request("run", add("2")))
        one_caller.lines(key, "peek", step("mark", "go"))
        assert one_caller.ask("result", run=later)["lines"] == ["1", "2"]
        assert worker.process.wait(WAIT_SECONDS) == 0
        assert launcher == "agent" or "until they are idle" in worker.output()
    assert (key.events(), key.stored(), stranger.events()) == (["load", "save", "close"], ["1", "2"], [])


@slow
@pytest.mark.needs_nodes
def test_key_that_never_gets_idle_is_saved_before_the_drain_timeout(bed, language, next_language, one_caller):
    key, lines = new_key(bed, "livekeeps"), ["0"]
    with bed.worker(language, key.cls, drain_seconds=20) as first, contextlib.ExitStack() as later:
        run = start_long_call(one_caller, key, add("0"))
        later.enter_context(bed.worker(next_language, key.cls))
        begin_stop(bed, first)
        key.file("go").touch()
        one_caller.ask("result", run=run)

        def has_stopped_after_a_call():
            lines.append(str(len(lines)))
            assert one_caller.lines(key, "run", add(lines[-1])) == lines
            return first.process.poll() is not None

        wait_until(has_stopped_after_a_call, "the worker had stopped")
        assert first.process.returncode == 0 and len(key.stored()) > 2
        assert key.events() == ["load", "save", "close", "load"]


def test_caller_learns_of_a_new_instance(bed, caller, key):
    calls = [("peek",), ("run", step("fail", "no")), ("run",), ("run",), ("peek",)]
    found = [instance_of(caller, key, *call) for call in calls]
    assert found == [{"id": found[0]["id"], "is_new": is_new} for is_new in (True, True, True, False, False)]
    if bed.has_nodes:
        answer = bed.post(key, "run", "[]")[1]
        assert (answer["instance_id"], answer["new_instance"]) == (found[0]["id"], False)

    # The key stays at its worker, but gets another instance.
    assert instance_of(caller, key, "saved", step("fail", "no")) == found[-1]
    second = instance_of(caller, key, "peek")
    assert second["is_new"] and instance_of(caller, key, "run") == second
    caller.lines(key, "run", release=True)
    third = instance_of(caller, key, "run")
    assert third["is_new"] and len({found[0]["id"], second["id"], third["id"]}) == key.events().count("load") == 3
    assert third["id"] == caller.ask("call", key.request("run"))["fence"]


@pytest.mark.parametrize("cause", ["release", "import", "rollback", pytest.param("kill", marks=pytest.mark.needs_fake)])
def test_each_instance_of_a_stored_key_has_another_id(bed, language, one_caller, stored_key, cause):
    key, fail = stored_key, step("fail", "no")
    first = instance_of(one_caller, key, "run", add("1"))
    if cause == "release":
        bed.release(key)
    elif cause == "import":
        bed.set_state(key, {"lines": []})
    elif cause == "rollback":
        key.file("fail-rollback").touch()
        assert instance_of(one_caller, key, "run", fail) == first | {"is_new": False}
        key.file("fail-rollback").unlink()
    else:
        bed.shared_worker(language, "storedlive").kill()
    found = [instance_of(one_caller, key, *call) for call in [("run", fail), ("peek",), ("run",), ("run",), ("peek",)]]
    assert found == [{"id": found[0]["id"], "is_new": is_new} for is_new in (True, True, True, False, False)]
    assert found[0]["id"] != first["id"] and key.events().count("load") == 2


def test_call_that_no_worker_has_got_has_no_instance(caller, key):
    start_long_call(caller, key)
    waiting = caller.ask("start", key.request("run"))
    caller.ask("cancel", run=waiting)
    key.file("go").touch()
    assert caller.ask("instance", run=waiting) is None


# Deploys


@slow
@pytest.mark.needs_nodes
def test_call_of_a_removed_method_says_so(bed, language, one_caller):
    key = new_key(bed)
    with bed.worker(language, key.cls):
        one_caller.lines(key, "once", add("1"))
    with bed.worker(language, key.cls, env={"WITHOUT_ONCE": "1"}):
        error = one_caller.failure("call", key.request("once"))
        assert error.code == "limpet.no_method" and "once" in error.reason
        assert bed.post(key, "once", "[]")[1]["code"] == "limpet.no_method"
        assert one_caller.lines(key, "run") == ["1"]


@pytest.mark.needs_nodes
def test_new_keys_wait_for_the_highest_version_until_its_workers_stop(bed, language, next_language, one_caller):
    old_key = new_key(bed, "livenoevict")
    cls, caller = old_key.cls, one_caller
    with bed.worker(next_language, cls, env=version(1)):
        caller.lines(old_key, "run")
        with bed.worker(language, cls, env=version(2)):
            assert all(f"{cls}={number}" in bed.cluster.run("worker", "list") for number in (1, 2))
            assert caller.ask("call", old_key.request("run"), release=True)["version"] == 1
            assert caller.ask("call", old_key.request("run"))["version"] == 2
            waiting = caller.ask("start", bed.key_of(cls).request("run"))  # only the old worker has room
            wait_for_reason(bed, waiting, "NO_ROOM_FOR_KEY")
        assert caller.ask("result", run=waiting)["version"] == 1


@slow
@pytest.mark.needs_nodes
def test_methods_keep_their_options_after_an_older_worker_has_started(bed, language, next_language, one_caller):
    key = new_key(bed)
    older = version(1) | {"WITHOUT_OPTIONS": "1"}
    with bed.worker(language, key.cls, env=version(2)) as newer, bed.worker(next_language, key.cls, env=older):
        running = start_long_call(one_caller, key, add("1"), method="once")
        answer = one_caller.ask("call", key.request("peek"))
        assert (answer["lines"], answer["version"]) == (["1"], 2)
        newer.kill()
        key.file("go").touch()
        assert one_caller.failure("result", run=running).code == "limpet.worker_lost"
        assert one_caller.ask("call", key.request("once"))["version"] == 1


@slow
@pytest.mark.needs_nodes
def test_rolling_deploy_under_load_returns_no_key_to_the_old_version(bed, language):
    """Six workers have room for 18 of the 30 keys, so keys move all the time. `language` is replaced first."""
    cls, must_end = unique_class("storedlive"), threading.Event()
    keys = [bed.key_of(cls) for _ in range(30)]
    callers = [bed.caller(one) for one in LANGUAGES]
    versions = {key.key: [] for key in keys}  # of all answers, in order

    def use(key, caller):
        lines = []
        while not must_end.is_set():
            lines.append(str(len(lines)))
            for request in key.request("run", add(lines[-1])), key.request("peek"):
                answer = caller.ask("call", request)
                assert answer["lines"] == lines
                versions[key.key].append(answer["version"])

    def wait_for_calls():
        before = {key: len(seen) for key, seen in versions.items()}

        def has_served_all_keys():
            for load in loads:
                assert not load.done(), load.exception()
            return all(len(seen) >= before[key] + 4 for key, seen in versions.items())

        wait_until(has_served_all_keys, "each key had had further calls")

    order = [(LANGUAGES * 3)[LANGUAGES.index(language) + place] for place in range(6)]
    with contextlib.ExitStack() as workers, ThreadPoolExecutor(len(keys)) as threads:
        old = [workers.enter_context(bed.worker(one, cls, env=version(1))) for one in order]
        loads = [threads.submit(use, key, callers[place % 3]) for place, key in enumerate(keys)]
        try:
            wait_for_calls()
            for place, one in enumerate(order):
                if place % 2:  # some platforms stop the old worker first, and some start the new one first
                    assert old[place].stop() == 0
                workers.enter_context(bed.worker(one, cls, env=version(2)))
                wait_for_calls()
                assert old[place].stop() == 0
            wait_for_calls()
        finally:
            must_end.set()
        for load in loads:
            load.result()
    for key, seen in versions.items():
        assert (seen[0], seen[-1]) == (1, 2) and seen == sorted(seen), key
    answers = collections.Counter(number for seen in versions.values() for number in seen)
    print(f"answers by version: {dict(answers)}; loads: {sum(key.events().count('load') for key in keys)}")


# Streamed values

VALUES = [{"plot": {"points": [1, 2.5, None], "title": 'é😀\n"'}}, [], 0, False]


def mixed_steps():
    return [step("stream", "{}"), *(step("value", json.dumps(value)) for value in [*VALUES, "text"])]


def test_values_arrive_in_order_with_the_text(caller, key):
    run = caller.ask("start", key.request("run", *mixed_steps()))
    chunks = caller.ask("stream", run=run)
    expected = ["{}", *({"value": value} for value in VALUES), "text"]
    assert json.dumps(chunks, sort_keys=True) == json.dumps(expected, sort_keys=True)  # in Python, 0 equals False


@pytest.mark.needs_nodes
def test_values_arrive_over_http(bed, stored_key):
    chunks = [data for event, data in bed.post_for_events(stored_key, "peek", mixed_steps()) if event == "chunk"]
    assert [chunk["text"] for chunk in chunks] == ["{}", *[""] * len(VALUES), "text"]
    assert [chunk["value"] for chunk in chunks if "value" in chunk] == VALUES


def test_null_cannot_be_streamed(one_caller, key):
    assert one_caller.failure("call", key.request("run", step("value", "null"))).code == "limpet.crash"
