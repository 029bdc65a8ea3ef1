"""Scenarios for stored classes. Those that need workers of their own, or wait for seconds, are slow."""

import time
from datetime import UTC, datetime, timedelta, timezone

import pytest
from differences import FAKE_LOGS_NO_FAILED_CALLS
from driver import LANGUAGES, probe, step, to_seconds, unique_class, wait_until

slow = pytest.mark.slow


def add(text):
    return step("add", text)


def timer(key, name, after, *steps, method="run"):
    return step("timer", f"{name} {after}", key.request(method, *steps))


def hold():
    """Returns the steps that create the file "in", and wait for the file "go"."""
    return step("mark", "in"), step("wait", "go")


def state_of(caller, key):
    return caller.ask("state", key.request("run"))


def stored_lines(caller, key):
    state = state_of(caller, key)
    return state and state["lines"]


def stored_data(bed, key):
    """Returns the state, the timers and the times of a key, as the cluster has them."""
    return bed.ask("key", "get", f"{key.cls}/{key.key}")["stored"]


def after_commit(data, duration):
    """Returns the approximate Unix time at a duration after the latest commit. `data` is from `stored_data`."""
    return close_to(to_seconds(data["updated"]) + duration.total_seconds())


def close_to(seconds, tolerance=0.0025):
    """The default allows for the cluster's rounding of each date to milliseconds."""
    return pytest.approx(seconds, rel=0, abs=tolerance)


def wait_for_lines(caller, key, count):
    def has_lines():
        caller.let_time_pass()
        return len(stored_lines(caller, key) or []) >= count

    wait_until(has_lines, f"the state had {count} lines")
    return stored_lines(caller, key)


def wait_for_failures(bed, caller, key, count):
    """Waits until the timer "t" has failed at least count times."""
    wait_until(lambda: caller.let_time_pass() or bed.timers(key)["t"]["failures"] >= count, "the timer failed")


@pytest.fixture
def key(bed, language):
    bed.shared_worker(language, "stored")
    return bed.key_of(f"stored{language}")


@pytest.fixture
def own_key(bed):
    """A key of a class that has no worker yet."""
    return bed.key_of(unique_class("stored"))


def test_commit_can_be_read_and_loaded(caller, key):
    texts = ["", '<b>"\\\n\0\u2028é😀', "3"]
    assert state_of(caller, key) is None
    for count, text in enumerate(texts, 1):
        assert caller.lines(key, "run", add(text)) == stored_lines(caller, key) == texts[:count]
    caller.lines(key, "run", release=True)
    assert caller.lines(key, "run", add("4")) == [*texts, "4"]
    assert (key.events(), key.seen_by_hook()) == (["load", "close", "load"], texts)


def test_keys_are_listed_in_pages(bed, other, caller, key):
    names = [f"{key.key}/{name}" for name in ("a", "\uff5e", "😀")]  # UTF-16 has another order
    for name in f"{key.key}.", f"{key.key}0", *reversed(names):  # the first two lie around the prefix
        caller.lines(bed.key_of(key.cls, name), "run", add("1"))
    page = {"class": key.cls, "prefix": f"{key.key}/", "limit": 2}
    assert caller.ask("keys", page, after="") == names[:2]
    assert caller.ask("keys", page, after=names[1]) == names[2:]
    assert caller.ask("keys", page, after=names[0]) == names[1:]
    assert caller.ask("keys", page, after=names[2]) in ([], None)  # Go has a nil slice
    assert caller.ask("keys", {"class": key.cls}, after=names[1], limit=2) == [names[2], f"{key.key}0"]
    for limit in [1001] if other == "go" else [1001, 0]:  # in Go, 0 means the default
        assert f"limit is {limit}" in caller.failure("keys", page, limit=limit).reason.lower()


def test_list_of_keys_has_a_default_limit(bed, language):
    caller, cls, names = bed.caller(language), unique_class("stored"), [f"{number:03}" for number in range(102)]
    bed.import_keys(*({"class": cls, "key": name, "state": {"lines": []}} for name in names))
    assert caller.ask("keys", {"class": cls}) == names[:100]
    assert caller.ask("keys", {"class": cls}, after=names[0], limit=1000) == names[1:]


def test_each_change_of_a_list_is_stored(one_caller, key):
    """A library sends only the new items if a list has only grown."""
    for steps, lines in [
        ([add("a"), add("b")], ["a", "b"]),
        ([add("c")], ["a", "b", "c"]),
        ([add("d"), add("e")], ["a", "b", "c", "d", "e"]),
        ([step("edit", "A")], ["A", "b", "c", "d", "e"]),
        ([step("edit", "a"), add("f")], ["a", "b", "c", "d", "e", "f"]),
        ([step("remove", "5")], ["a", "b", "c", "d", "e"]),
        ([step("remove", "4"), add('e","f')], ["a", "b", "c", "d", 'e","f']),
        ([step("remove", "0"), add("g")], ["b", "c", "d", 'e","f', "g"]),
        ([step("remove", "0")] * 5, []),
        ([add("h")], ["h"]),
        ([add("h")], ["h", "h"]),
    ]:
        assert one_caller.lines(key, "run", *steps) == stored_lines(one_caller, key) == lines
    assert key.events() == ["load"]


@pytest.mark.parametrize("index", [0, 1])
def test_binary_data_that_changes_in_place_is_stored_or_rolled_back(one_caller, key, index):
    def blobs_after(*steps, **options):
        return one_caller.ask("call", key.request("run", *steps, step("blobs")), **options)["blobs"]

    invert, first = step("invert", str(index)), ["00ff", "0180"]
    inverted = [["ff00", "0180"], ["00ff", "fe7f"]][index]
    assert blobs_after(*(step("blob", blob) for blob in first)) == first
    assert blobs_after(invert, release=True) == inverted  # the method has created this blob
    assert blobs_after() == inverted
    assert blobs_after(invert, release=True) == first  # the library has decoded this blob
    assert blobs_after() == first
    for want in inverted, first, inverted:
        assert blobs_after(invert) == want
        one_caller.failure("call", key.request("run", invert, step("fail", "no")))
        assert blobs_after() == want
    assert blobs_after(release=True) == blobs_after() == inverted


def test_instance_follows_an_import_and_a_deletion_and_keeps_unknown_fields(bed, language, one_caller, key):
    one_caller.lines(key, "run", add("before"))
    for number in 1, 2:
        inner, outer = {"list": [{"a": None}, number]}, {"large": 2**80 + number}
        state = {"lines": [f"import {number}"], "nested": {language: "old", **inner}, **outer}
        bed.set_state(key, state)
        for own in "7", "8":
            one_caller.lines(key, "run", step("own", own), add(own))
        want = {"lines": [f"import {number}", "7", "8"], language: 8, "nested": {language: "8", **inner}, **outer}
        assert stored_lines(one_caller, key) == want["lines"]
        if bed.has_nodes:  # a library reads only its own fields
            assert stored_data(bed, key)["state"] == want | {f"{language}_blobs": []}
    bed.delete(key)
    assert one_caller.lines(key, "run", add("after")) == ["after"]
    if bed.has_nodes:
        assert "large" not in stored_data(bed, key)["state"]
    assert key.events() == ["load", "close"] * 3 + ["load"]


def test_state_that_does_not_fit_fails_calls_and_reads(bed, language, key):
    bed.set_state(key, {"lines": "many"})
    caller = bed.caller(language)
    for _ in range(2):
        error = caller.failure("call", key.request("run", add("x")))
        assert error.code == "limpet.bad_state" and "state.lines" in error.reason
        assert "many" in error.reason or language == "typescript"
    error = caller.failure("state", key.request("run"))
    assert "state.lines" in error.reason and error.type in ("StateError", None)  # Go's probe reports no types
    assert key.events() == []
    if bed.has_nodes:
        assert stored_data(bed, key)["state"] == {"lines": "many"}


@pytest.mark.needs_nodes
def test_options_of_the_class_and_its_methods_reach_the_cluster(bed, language, key):
    [label] = bed.ask("worker", "get", bed.shared_worker(language, "stored").id)["worker"]["labels"]
    assert f"={'idle=2h0m0s age=72h0m0s' if language == 'go' else 'idle=7200s age=259200s'} " in label
    for method, want in {"run": (0, "1m0s"), "paused": (2, "1m0s"), "short": (0, "1s")}.items():
        [task] = bed.ask("workflow", "get", f"{key.cls}.{method}")["definition"]
        assert (task["retries"], task["timeout"]) == want


def test_failed_call_leaves_nothing_and_keeps_the_instance(one_caller, key):
    one_caller.lines(key, "run", add("1"))
    steps = add("x"), step("destroy"), timer(key, "t", "0s", add("timer")), step("fail", "no")
    assert one_caller.failure("call", key.request("run", *steps)).reason.endswith("no")
    assert one_caller.lines(key, "run", add("2")) == stored_lines(one_caller, key) == ["1", "2"]
    for how in "fail", "crash":  # a rollback returns to the latest commit, also directly after another rollback
        one_caller.failure("call", key.request("run", step("edit", how), add(how), step(how, "no")))
    assert one_caller.lines(key, "run", add("3")) == stored_lines(one_caller, key) == ["1", "2", "3"]
    assert (key.events(), key.seen_by_hook()) == (["load", "rollback", "rollback", "rollback"], ["1", "2"])


@pytest.mark.parametrize("how", ["error", "crash"])
def test_instance_whose_rollback_fails_is_loaded_again(one_caller, key, how):
    key.file("fail-rollback").write_text(how)
    error = one_caller.failure("call", key.request("run", add("x"), step("fail", "no")))
    assert error.code == "limpet.crash" and error.reason.endswith("no")
    assert one_caller.lines(key, "run", add("1")) == ["1"]
    assert (key.events(), key.seen_by_hook()) == (["load", "rollback", "close", "load"], [])


@pytest.mark.parametrize("how", ["wait", "outlast"])
def test_cancelled_call_leaves_nothing(one_caller, key, how):
    run = one_caller.ask("start", key.request("run", add("x"), step("mark", "in"), step(how, "never")))
    key.wait_for("in")
    one_caller.ask("cancel", run=run)
    key.wait_for_event("rollback")  # it needs no further call
    assert one_caller.lines(key, "run", add("1")) == ["1"]
    assert (key.events(), key.seen_by_hook()) == (["load", "rollback"], [])


def test_timers_fire_once_are_replaced_and_are_cancelled(one_caller, key):
    one_caller.lines(key, "run", timer(key, "a", "1h", add("replaced")), timer(key, "b", "1h", add("never")))
    # The call of d is already waiting when the call of c cancels it.
    c, d = timer(key, "c", "0s", add("c"), step("cancel-timer", "d")), timer(key, "d", "0s", add("d"))
    one_caller.lines(key, "run", c, d, timer(key, "a", "50ms", add("a")), step("cancel-timer", "b"))
    assert wait_for_lines(one_caller, key, 2) == one_caller.lines(key, "run") == ["c", "a"]


DELAYS = {
    "600000ms": timedelta(minutes=10),
    "700.25s": timedelta(seconds=700.25),
    "20m": timedelta(minutes=20),
    "1.5h": timedelta(minutes=90),
    "25h": timedelta(hours=25),
    "3d": timedelta(days=3),
    "4d5h6m7s8ms": timedelta(days=4, hours=5, minutes=6, seconds=7, milliseconds=8),
    "30d": timedelta(days=30),  # more milliseconds than 31 bits can hold
    "3650d": timedelta(days=3650),
}


@pytest.mark.needs_nodes
def test_timers_and_keep_reach_the_cluster_with_their_times(bed, one_caller, key):
    date = (datetime.now(UTC) + timedelta(days=40)).replace(microsecond=0)
    zones = {"utc": UTC, "east": timezone(timedelta(hours=5, minutes=30))}
    steps = [timer(key, delay, delay, add(delay)) for delay in DELAYS]
    for name, zone in zones.items():
        steps.append(step("timer-at", f"{name} {date.astimezone(zone).isoformat()}", key.request("run", add(name))))
    one_caller.lines(key, "run", *steps)
    first = stored_data(bed, key)
    want = {name: after_commit(first, delay) for name, delay in DELAYS.items()}
    # A pause of the node moves all dates, so only the differences within one answer are exact.
    want |= dict.fromkeys(zones, close_to(date.timestamp(), tolerance=300))
    assert {one["name"]: to_seconds(one["due"]) for one in first["timers"]} == want
    assert all((one["method"], one["argument"]) == ("run", [add(one["name"])]) for one in first["timers"])
    assert to_seconds(first["expires"]) == after_commit(first, timedelta(days=30))

    # A later call changes only the timers that it names, and its last word about each name counts.
    replace, cancel = (lambda name: timer(key, name, "2d")), (lambda name: step("cancel-timer", name))
    steps = replace("3d"), cancel("20m"), replace("20m"), replace("25h"), cancel("25h"), cancel("30d"), cancel("other")
    one_caller.lines(key, "run", *steps, add("1"))
    second = stored_data(bed, key)
    timers = {one["name"]: one["due"] for one in second["timers"]}
    assert timers.keys() == want.keys() - {"25h", "30d"}
    assert [to_seconds(timers[name]) for name in ("3d", "20m")] == [after_commit(second, timedelta(days=2))] * 2
    assert to_seconds(second["expires"]) == after_commit(second, timedelta(days=30))
    one_caller.lines(key, "run", add("2"))
    third = {one["name"]: to_seconds(one["due"]) for one in stored_data(bed, key)["timers"]}
    pause = third["3650d"] - to_seconds(timers["3650d"])
    assert third == {name: close_to(to_seconds(due) + pause) for name, due in timers.items()}


def test_timers_that_are_due_together_start_in_the_order_of_the_method(one_caller, key):
    steps = [timer(key, name, "0s", add(name)) for name in "bcab"]
    past = step("timer-at", "d 1960-01-01T00:00:00Z", key.request("camelCase", add("d")))
    one_caller.lines(key, "run", *steps)
    assert wait_for_lines(one_caller, key, 3) == ["c", "a", "b"]
    one_caller.lines(key, "run", past)
    assert wait_for_lines(one_caller, key, 4) == one_caller.lines(key, "run") == ["c", "a", "b", "d"]


def test_timer_sets_itself_again(bed, one_caller, key):
    third = timer(key, "t", "0s", add("3"), timer(key, "t", "1h"))
    one_caller.lines(key, "run", timer(key, "t", "0s", add("1"), timer(key, "t", "0s", add("2"), third)))
    assert wait_for_lines(one_caller, key, 3) == ["1", "2", "3"]
    assert [(name, one["argument"]) for name, one in bed.timers(key).items()] == [("t", [])]


@pytest.mark.parametrize("ending", [[], [step("cancel-timer", "t")]], ids=["fired", "cancelled"])
def test_key_with_only_a_timer_ends_with_it(one_caller, key, ending):
    one_caller.lines(key, "run", timer(key, "t", "1h"))
    assert stored_lines(one_caller, key) == []
    one_caller.lines(key, "run", timer(key, "t", "1h"), timer(key, "t", "1h" if ending else "0s"), *ending)
    wait_until(lambda: state_of(one_caller, key) is None, "the key had no timer")


def test_destroy_removes_state_and_timers(bed, one_caller, key):
    bed.set_state(key, {"lines": ["imported"], "unknown": 1})
    one_caller.lines(key, "run", add("1"), timer(key, "t", "1h"))
    assert one_caller.lines(key, "run", timer(key, "due", "0s", add("x")), step("destroy")) == []
    key.wait_for_event("close")
    assert state_of(one_caller, key) is None
    assert one_caller.lines(key, "run", add("2")) == ["2"]
    assert one_caller.lines(key, "run", step("destroy"), add("3")) == stored_lines(one_caller, key) == ["3"]
    assert key.events()[:3] == ["load", "close", "load"]
    destroy = step("destroy")
    steps = timer(key, "a", "1h"), destroy, add("x"), timer(key, "b", "1h"), destroy, add("4"), timer(key, "c", "1h")
    assert one_caller.lines(key, "run", *steps) == stored_lines(one_caller, key) == ["4"]
    assert list(bed.timers(key)) == ["c"]


def test_limits_fail_only_the_call(bed, language, one_caller, key):
    one_caller.lines(key, "run", add("1"))
    logged = len(bed.shared_worker(language, "stored").output())
    # The library finds the first problem, and the cluster the second.
    timers = [timer(key, str(number), "0s", add("timer")) for number in range(17)]
    for steps, words in ([step("grow", str(2**20))], ["1048576", "store of your own"]), (timers, ["17", "timers"]):
        error = one_caller.failure("call", key.request("run", add("x"), *steps))
        assert error.code == "limpet.state_limit" and all(word in error.reason for word in words)
    assert key.events() == ["load", "rollback"]  # only the next call shows the worker that the commit was refused
    assert one_caller.lines(key, "run", add("2")) == stored_lines(one_caller, key) == ["1", "2"]
    assert (key.events(), key.seen_by_hook()) == (["load", "rollback", "rollback"], ["1"])
    if language != "go":  # Go logs failed calls only with WithLogger, which the probe doesn't set.
        is_logged = "store of your own" in bed.shared_worker(language, "stored").output()[logged:]
        assert is_logged != bed.differs(FAKE_LOGS_NO_FAILED_CALLS)


def test_full_key_names_a_field_that_the_code_has_removed(bed, language, one_caller, key):
    bed.set_state(key, {"lines": ["x" * 1000], "removed": "x" * (2**20 - 2000)})
    reason = one_caller.failure("call", key.request("run", add("y" * 1500))).reason
    assert f"largest fields: state.removed ({2**20 - 1991} bytes), state.lines (2512 bytes)" in reason
    assert "the code doesn't declare state.removed, but" in reason


def test_full_key_accepts_calls_that_make_room(bed, language, one_caller, key):
    def refuse(*steps):
        assert one_caller.failure("call", key.request("run", *steps)).code == "limpet.state_limit"

    timers = [timer(key, str(number), "1h") for number in range(17)]
    one_caller.lines(key, "run", *timers[:16])
    refuse(timers[16])
    one_caller.lines(key, "run", timers[16], step("cancel-timer", "0"), timers[1])
    one_caller.lines(key, "run", step("destroy"), *timers[:16])
    assert len(bed.timers(key)) == 16

    one_caller.lines(key, "run", step("destroy"), add("é"))
    size = len(f'lines["é"]{language}0nested{{"{language}":""}}{language}_blobs[]'.encode())
    if bed.has_nodes:
        assert stored_data(bed, key)["bytes"] == size
    room = 2**20 - size - len(',""')
    refuse(step("grow", str(room + 1)))
    assert key.events()[-1] == "rollback"  # only the library's own check causes it before the next call
    assert len(one_caller.lines(key, "run", step("grow", str(room)))) == 2
    refuse(step("edit", "€"))
    assert one_caller.lines(key, "run", step("edit", "ö"))[0] == "ö"
    assert one_caller.lines(key, "run", step("remove", "1")) == stored_lines(one_caller, key) == ["ö"]
    one_caller.lines(key, "run", step("grow", str(room)))
    assert len(one_caller.lines(key, "run", step("destroy"), step("grow", str(room)))) == 1
    one_caller.lines(key, "run", step("destroy"))


@pytest.mark.needs_nodes
def test_call_back_during_the_call_sees_its_commit(bed, one_caller, key):
    other = bed.key_of(key.cls)
    back = step("call", call=key.request("run", step("note", "back"), add("2")))
    run = one_caller.ask("start", key.request("run", add("1"), step("start", call=other.request("run", back)), *hold()))

    def child_of(parent):
        return wait_until(lambda: bed.ask("run", "list", "--parent", parent), "the child existed")[0]["id"]

    child_of(child_of(run))
    key.file("go").touch()
    assert one_caller.ask("result", run=run)["lines"] == ["1"]
    assert wait_for_lines(one_caller, key, 2) == ["1", "2"]
    assert key.events() == ["load", "back"]


@slow
def test_call_that_times_out_leaves_nothing(one_caller, key):
    assert one_caller.failure("call", key.request("short", add("x"), *hold())).code == "limpet.timeout"
    assert one_caller.lines(key, "run", add("1")) == ["1"]
    assert key.events() == ["load", "rollback"]


@slow
def test_timer_is_tried_again(one_caller, key):
    one_caller.lines(key, "run", timer(key, "t", "0s", step("note", "try"), add("1"), step("fail-once")))
    assert wait_for_lines(one_caller, key, 1) == one_caller.lines(key, "run") == ["1"]
    assert key.events() == ["load", "try", "rollback", "try"]


@slow
def test_backoff_delays_the_next_attempt(bed, one_caller, key):
    clock = time.monotonic if bed.has_nodes else bed.now
    began = clock()
    assert one_caller.lines(key, "paused", add("1"), step("fail-once")) == ["1"]
    assert clock() - began > 1.5  # a busy machine can only make it longer


@slow
@pytest.mark.needs_nodes
def test_start_timeout_ends_a_waiting_call(bed, language, one_caller, own_key):
    with bed.worker(language, own_key.cls):
        pass
    assert one_caller.failure("call", own_key.request("hasty")).code == "limpet.not_started"


@slow
def test_call_and_timer_count_once_although_the_worker_is_killed(bed, language, next_language, one_caller, own_key):
    key = own_key
    with bed.worker(language, key.cls) as first:
        one_caller.lines(key, "run", add("1"))
        run = one_caller.ask("start", key.request("run", add("2"), timer(key, "t", "0s", add("3")), *hold()))
        key.wait_for("in")
        first.kill()
    assert stored_lines(one_caller, key) == ["1"]
    key.file("go").touch()
    with bed.worker(next_language, key.cls):
        assert one_caller.ask("result", run=run)["lines"] == ["1", "2"]
        assert wait_for_lines(one_caller, key, 3) == one_caller.lines(key, "run") == ["1", "2", "3"]


@slow
@pytest.mark.needs_nodes
def test_each_language_keeps_the_fields_of_the_others(bed, language, one_caller, own_key):
    key, order = own_key, [language, *(other for other in LANGUAGES if other != language)]
    numbers = {"python": 2**80 + 1, "typescript": 2**53 - 1, "go": 2**63 - 1}
    for writer in order:
        with bed.worker(writer, key.cls):
            one_caller.lines(key, "run", add(writer), step("own", str(numbers[writer])))
    for reader in LANGUAGES:
        state, number = state_of(bed.caller(reader), key), numbers[reader]
        assert (state["lines"], state[reader], state["nested"][reader]) == (order, number, str(number))


@slow
def test_unrecorded_call_is_not_repeated(new_bed, language):
    with new_bed() as bed, bed.worker(language, "stored-unrecorded"):
        bed.cluster.run("settings", "set", "memory-runs=100")  # older runs then move to the history after 15 s
        key, caller = bed.key_of("stored-unrecorded"), bed.caller(language)
        request = key.request("run", add("secret")) | {"idempotency_key": "1"}
        assert caller.ask("call", request)["lines"] == ["secret"]
        caller.ask("many", calls=[key.request("run")] * 100)
        error = wait_until(lambda: caller.send("call", request).exception(), "the run had moved to the history")
        assert (error.kind, error.code, error.status) == ("call", "limpet.not_recorded", "COMPLETED")
        assert stored_lines(caller, key) == ["secret"]


@slow
def test_stopping_worker_needs_no_cluster(new_bed, language):
    with new_bed() as bed, bed.worker(language, "stored", drain_seconds=3600) as worker:
        key = bed.key_of("stored")
        bed.caller(language).lines(key, "run", add("1"))
        bed.cluster.run("lab", "kill", "node-1")
        assert worker.stop() == 0
        assert key.events() == ["load", "close"]


def convert_to_stored(bed, language, old_probe):
    """Checks that each call after the deploy is stored, while an old worker has the key, and after it has restarted."""
    key, caller = bed.key_of(unique_class("stored")), bed.caller(language)
    old = {"command": old_probe, "env": {"NOT_STORED": "1"}}
    with bed.worker(language, key.cls, **old) as first:
        assert caller.lines(key, "run", add("old")) == ["old"]
        with bed.worker(language, key.cls) as new:
            assert caller.lines(key, "run", add("1")) == ["1"]
            assert first.stop() == 0
            with bed.worker(language, key.cls, **old):
                assert caller.lines(key, "run", add("2")) == ["1", "2"]
                assert new.stop() == 0
                waiting = caller.ask("start", key.request("run", add("3")))
                with bed.worker(language, key.cls):
                    assert caller.ask("result", run=waiting)["lines"] == ["1", "2", "3"]
    assert (key.stored(), stored_lines(caller, key)) == (["old"], ["1", "2", "3"])


@slow
@pytest.mark.needs_nodes
def test_deploy_makes_a_class_stored(bed, language):
    convert_to_stored(bed, language, probe(language))
