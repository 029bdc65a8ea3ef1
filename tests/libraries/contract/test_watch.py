"""Scenarios for the events of stored classes, their watchers, and the tickets of browsers."""

import itertools
import json
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
from differences import FAKE_DELETES_UNKNOWN_KEYS, FAKE_SERVES_ALL_CLASSES, LACKS_LARGE_EVENT_NUMBERS
from driver import Failure, step, unique_class, wait_until
from limpet._base._settings import read_claims
from test_live import start_long_call
from test_nodes import signal_node
from test_stored import add, hold, slow, state_of, timer

CURSOR, USER, DESTROY = step("cursor"), step("user"), step("destroy")


@pytest.fixture
def key(bed, language):
    bed.shared_worker(language, "stored")
    return bed.key_of(f"stored{language}")


@pytest.fixture
def live_key(bed, language):
    bed.shared_worker(language, "storedlive")
    return bed.key_of(f"storedlive{language}")


def publish(value):
    return step("publish", json.dumps(value, ensure_ascii=False))


def say(text):
    """Returns the steps that add a line, and publish it."""
    return add(text), publish(text)


def cursor_after(caller, key, *steps):
    return caller.ask("call", key.request("run", *steps, CURSOR))["cursor"]


def take(updates, count):
    """Returns the value of each event, and the kind of each other update."""
    return [one["value"] if one["kind"] == "event" else one["kind"] for one in itertools.islice(updates, count)]


def rest_of(caller, key, updates):
    """Like `take`, for all updates so far. A further event marks their end."""
    caller.lines(key, "run", publish("the last"))
    return list(iter(lambda: take(updates, 1)[0], "the last"))


def seen_after(caller, key, cursor):
    with caller.watch(key, after=cursor) as updates:
        return rest_of(caller, key, updates)


def first_after(caller, key, cursor):
    with caller.watch(key, after=cursor) as updates:
        return take(updates, 1)[0]


def users(key):
    return [event.removeprefix("user=") for event in key.events() if event.startswith("user=")]


def create_ticket(caller, key, user, *methods, watch=False, **limits):
    return caller.ask("ticket", key.request("run"), user=user, methods=methods, watch=watch, **limits)


# Events


def test_events_keep_their_order_and_their_values(bed, caller, key):
    values = ["", '<b>"\\\0\u2028é😀', "a\nb\r\n\ndata: c", "null", None, False, 0, -0.5, [], {"é": [None, {}]}]
    caller.lines(key, "run", publish("before"))
    with caller.watch(key) as updates:
        caller.lines(bed.key_of(key.cls), "run", publish("another key"))
        caller.ask("many", calls=[key.request("run", *map(publish, part)) for part in (values[:4], values[4:])])
        assert json.dumps(rest_of(caller, key, updates)) == json.dumps(values)  # in Python, False equals 0
    assert state_of(caller, key) is None


def test_large_whole_number_keeps_its_digits_or_is_refused(language, other, caller, key):
    event = {"id": 2**53 - 1 if language in LACKS_LARGE_EVENT_NUMBERS else 2**53 + 1}
    with caller.watch(key) as updates:
        caller.lines(key, "run", publish(event))
        if other in LACKS_LARGE_EVENT_NUMBERS and event["id"] > 2**53:
            with pytest.raises(Failure, match=r"value\.id"):
                next(updates)
        else:
            assert take(updates, 1) == [event]


def test_only_the_attempt_that_completes_publishes(one_caller, key):
    with one_caller.watch(key) as updates:
        one_caller.failure("call", key.request("run", publish("failed"), step("fail", "no")))
        timers = [timer(key, str(number), "1h") for number in range(17)]
        one_caller.failure("call", key.request("run", publish("refused"), *timers))
        for how in "wait", "outlast":
            run = one_caller.ask("start", key.request("run", publish("cancelled"), step("mark", how), step(how, "x")))
            key.wait_for(how)
            one_caller.ask("cancel", run=run)
        cursor = one_caller.ask("call", key.request("retried", publish("once"), step("fail-once"), CURSOR))["cursor"]
        first = next(updates)
        assert (first["value"], first["cursor"]) == ("once", cursor)
        assert rest_of(one_caller, key, updates) == []


@slow
def test_attempt_of_a_killed_worker_publishes_nothing(bed, language, one_caller):
    key = bed.key_of(unique_class("stored"))
    with bed.worker(language, key.cls) as first, one_caller.watch(key) as updates:
        key.set_steps("first", publish("lost"), step("mark", "in"), step("outlast"))
        one_caller.ask("start", key.request("run", step("include", "first"), publish("second attempt")))
        key.wait_for("in")
        first.kill()
        with bed.worker(language, key.cls):
            assert rest_of(one_caller, key, updates) == ["second attempt"]


def test_timer_publishes(one_caller, key):
    with one_caller.watch(key) as updates:
        one_caller.lines(key, "run", timer(key, "t", "0s", publish("timer")), publish("call"))
        assert take(updates, 2) == ["call", "timer"]


@pytest.mark.parametrize("values", [[0] * 250, ["é" * (2**16 - 1), "<" * (2**17 - 2)]], ids=["number", "bytes"])
def test_limits_fail_only_the_call(one_caller, key, values):
    steps = [publish(value) for value in values]
    with one_caller.watch(key) as updates:
        for between in add("x"), DESTROY:  # the events before destroy count too
            error = one_caller.failure(
                "call", key.request("run", *steps, between, publish(1), step("note", "unreached"))
            )
            assert error.code == "limpet.state_limit" and "unreached" not in key.events()
            assert "would publish" in error.reason and ("250" if len(values) == 250 else "262144") in error.reason
        assert one_caller.lines(key, "run", add("1"), *steps) == ["1"]
        assert rest_of(one_caller, key, updates) == values
    assert one_caller.lines(key, "run", add("2"), *steps) == ["1", "2"]


def test_shared_method_cannot_publish(one_caller, live_key):
    with one_caller.watch(live_key) as updates:
        error = one_caller.failure("call", live_key.request("peek", publish("x")))
        assert error.code == "limpet.bad_state" and "shared method" in error.reason
        assert rest_of(one_caller, live_key, updates) == []


@pytest.mark.parametrize("how", ["destroy", "delete", "import", pytest.param("expiry", marks=pytest.mark.needs_fake)])
def test_change_without_events_resets_the_watchers(bed, one_caller, key, how):
    cursor = cursor_after(one_caller, key, *say("1"))
    with one_caller.watch(key) as updates:
        {
            "destroy": lambda: one_caller.lines(key, "run", DESTROY),
            "delete": lambda: bed.delete(key),
            "import": lambda: bed.set_state(key, {"lines": []}),
            "expiry": lambda: bed.advance("30d"),
        }[how]()
        assert take(updates, 1) == ["reset"]
        one_caller.lines(key, "run", *say("2"))
        assert take(updates, 1) == ["2"]
    assert seen_after(one_caller, key, cursor) == ["reset"]


def test_only_an_import_resets_a_key_without_data(bed, one_caller, key):
    with one_caller.watch(key) as updates:
        assert (bed.delete(key) is None) == bed.differs(FAKE_DELETES_UNKNOWN_KEYS)
        bed.set_state(key, {"lines": []})
        assert rest_of(one_caller, key, updates) == ["reset"]


def test_watcher_continues_after_the_cursor_of_each_reset(caller, key):
    with caller.watch(key) as updates:
        for text in "1", "2":
            caller.lines(key, "run", *say(text))
            assert take(updates, 1) == [text]
            cursor = cursor_after(caller, key)
            caller.lines(key, "run", DESTROY)
            reset = next(updates)
            assert reset["kind"] == "reset" and reset["cursor"] not in ("", cursor)
    assert seen_after(caller, key, reset["cursor"]) == []


@pytest.mark.parametrize("values", [[], ["missed"]], ids=["quiet", "published"])
def test_cursor_of_a_state_without_events_ends_with_the_state(one_caller, key, values):
    one_caller.lines(key, "run", add("1"))
    cursor = cursor_after(one_caller, key)
    with one_caller.watch(key, after=cursor) as updates:
        one_caller.lines(key, "run", *map(publish, values))
        assert take(updates, len(values)) == values
        one_caller.lines(key, "run", DESTROY)
        assert rest_of(one_caller, key, updates) == ["reset"]
    assert seen_after(one_caller, key, cursor) == ["reset"]


def test_cursor_of_the_first_call_ends_with_the_state(one_caller, key):
    cursor = cursor_after(one_caller, key, add("1"))
    assert seen_after(one_caller, key, cursor) == []
    one_caller.lines(key, "run", DESTROY)
    assert seen_after(one_caller, key, cursor) == ["reset"]


def test_only_the_cursor_of_a_key_without_data_outlasts_a_deletion(bed, one_caller, key):
    with one_caller.watch(key) as updates:
        cursors = [cursor_after(one_caller, key, *steps) for steps in ([], [add("1")], [])]
        bed.delete(key)
        one_caller.lines(key, "run", publish("next"))
        assert take(updates, 2) == ["reset", "next"]
    assert [first_after(one_caller, key, cursor) for cursor in cursors] == ["next", "reset", "reset"]


def test_destroy_keeps_only_the_events_of_its_call(one_caller, key):
    empty = cursor_after(one_caller, key)
    behind, latest = cursor_after(one_caller, key, *say("1")), cursor_after(one_caller, key, *say("2"))
    with one_caller.watch(key) as updates:
        cursor = cursor_after(one_caller, key, publish("before"), DESTROY, publish("after"))
        assert take(updates, 2) == ["before", "after"]
    assert [first_after(one_caller, key, after) for after in (empty, behind, latest)] == ["reset", "reset", "before"]
    assert seen_after(one_caller, key, cursor) == []


# Cursors


def test_watcher_continues_after_the_cursor_of_a_state(caller, key):
    empty = cursor_after(caller, key)
    between = caller.ask("call", key.request("run", *say("1"), CURSOR, *say("2")))["cursor"]
    caller.lines(key, "run", release=True)
    loaded = cursor_after(caller, key)
    latest = cursor_after(caller, key, *say("3"))
    for cursor, later in (empty, ["1", "2", "3"]), (between, ["2", "3"]), (loaded, ["3"]):
        with caller.watch(key, after=cursor) as updates:
            seen = list(itertools.islice(updates, len(later)))
        assert (take(seen, 3), seen[-1]["cursor"]) == (later, latest)
    assert seen_after(caller, key, latest) == []


def test_each_call_has_the_cursor_of_its_last_event(one_caller, key):
    """A library adds the number of the call's events to the number at the end of a cursor."""
    with one_caller.watch(key) as updates:
        for count in 9, 1, 9, 2, 80, 3:
            one_caller.failure("call", key.request("run", publish("failed"), step("fail", "no")))
            cursor = cursor_after(one_caller, key, *map(publish, range(count)))
            *_, last = itertools.islice(updates, count)
            assert (last["value"], last["cursor"], cursor_after(one_caller, key)) == (count - 1, cursor, cursor)


def test_cursor_of_a_shared_method_lacks_the_running_call(one_caller, live_key):
    key = live_key
    one_caller.lines(key, "run", *say("1"))
    run = start_long_call(one_caller, key, *say("2"))
    seen = one_caller.ask("call", key.request("peek", CURSOR))
    key.file("go").touch()
    one_caller.ask("result", run=run)
    later = one_caller.ask("call", key.request("peek", CURSOR))
    assert (later["lines"], later["cursor"]) == (["1", "2"], cursor_after(one_caller, key))
    assert (seen["lines"], seen_after(one_caller, key, seen["cursor"])) == (["1"], ["2"])


def test_cursor_of_a_shared_method_follows_each_commit(one_caller, live_key):
    """A call that only publishes keeps the version of the state, and a released key has no instance to ask."""
    key, cursors = live_key, []
    for steps, release in (say("1"), False), ([publish("2")], False), (say("3"), True), ([publish("4")], False):
        cursors.append(one_caller.ask("call", key.request("run", *steps, CURSOR), release=release)["cursor"])
        assert one_caller.ask("call", key.request("peek", CURSOR))["cursor"] == cursors[-1]
    assert [seen_after(one_caller, key, cursors[1]), len(set(cursors))] == [["3", "4"], 4]


def test_shared_method_keeps_its_state_and_its_cursor_during_later_commits(one_caller, live_key):
    key = live_key
    one_caller.lines(key, "run", *say("1"))
    run = one_caller.ask("start", key.request("peek", *hold(), CURSOR))
    key.wait_for("in")
    for text in "2", "3":
        one_caller.lines(key, "run", *say(text))
    key.file("go").touch()
    seen = one_caller.ask("result", run=run)
    assert (seen["lines"], seen_after(one_caller, key, seen["cursor"])) == (["1"], ["2", "3"])


@pytest.mark.needs_nodes
def test_cursor_of_a_call_back_follows_a_call_that_only_publishes(bed, one_caller, key):
    """Such a commit keeps the version of the state, so a worker couldn't recognize an earlier assignment as old."""
    back = step("call", call=key.request("run", publish("2"), CURSOR))
    with one_caller.watch(key) as updates:
        through_other = step("start", call=bed.key_of(key.cls).request("run", back))
        run = one_caller.ask("start", key.request("run", publish("1"), through_other, *hold()))
        for _ in range(2):
            run = wait_until(lambda run=run: bed.ask("run", "list", "--parent", run), "the child existed")[0]["id"]
        key.file("go").touch()
        cursor = one_caller.ask("result", run=one_caller.ask("attach", key.request("run"), run=run))["cursor"]
        assert take(updates, 1) == ["1"]
        assert next(updates)["cursor"] == cursor


def test_cursor_that_is_too_old_or_of_another_key_gets_a_reset(bed, one_caller, key):
    too_old, oldest = cursor_after(one_caller, key), cursor_after(one_caller, key, publish("1"))
    one_caller.ask("many", calls=[key.request("run", *map(publish, range(250)))] * 4)
    with one_caller.watch(key, after=oldest) as updates:
        assert take(updates, 1000) == [*range(250)] * 4
    assert seen_after(one_caller, key, too_old) == ["reset"]
    assert seen_after(one_caller, key, cursor_after(one_caller, bed.key_of(key.cls))) == ["reset"]


def test_key_keeps_events_with_one_mebibyte(one_caller, key):
    cursor, largest = cursor_after(one_caller, key, *say("1")), "x" * (2**18 - 2)
    for _ in range(4):
        one_caller.lines(key, "run", publish(largest))
    assert first_after(one_caller, key, cursor) == largest
    one_caller.lines(key, "run", publish(1))
    assert seen_after(one_caller, key, cursor) == ["reset"]


# Watchers


def test_watcher_is_refused_for_a_bad_cursor_or_an_unknown_class(bed, one_caller, key):
    assert "no-cursor" in one_caller.failure("watch", key.request("run"), after="no-cursor", with_calls=False).reason
    unknown = bed.key_of("storednobody")
    if bed.differs(FAKE_SERVES_ALL_CLASSES):
        assert seen_after(one_caller, unknown, "") == []
    else:
        assert unknown.cls in one_caller.failure("watch", unknown.request("run"), after="", with_calls=False).reason


def test_call_is_shown_with_its_text_and_its_events_before_its_end(bed, caller, key):
    steps = step("stream", "é\n"), publish("done"), *hold(), step("value", '{"a": [1]}')
    with caller.watch(key, calls=True) as early, caller.watch(key) as without_calls:
        run = caller.ask("start", key.request("run", *steps))
        key.wait_for("in")
        with caller.watch(key, calls=True) as late:
            seen = [[next(updates), next(updates)] for updates in (early, late)]
            key.file("go").touch()
            for first, updates in zip(seen, (early, late), strict=True):
                call, text, *middle, end = [*first, *itertools.islice(updates, 3)]
                chunk, event = sorted(middle, key=lambda update: update["kind"])
                assert middle == [chunk, event] or bed.has_nodes  # text and events reach a node in different ways
                of_call = call, text, chunk, end
                assert [update["kind"] for update in of_call] == ["call", "chunk", "chunk", "end"]
                assert {(one["run_id"], one["method"], one["missing"]) for one in of_call} == {(run, "run", 0)}
                assert (text["text"], text["value"], chunk["text"], chunk["value"]) == ("é\n", None, "", {"a": [1]})
                assert (event["value"], end["status"]) == ("done", "COMPLETED")
        assert rest_of(caller, key, without_calls) == ["done"]


@pytest.mark.parametrize("status", ["FAILED", "CANCELLED"])
def test_call_that_does_not_complete_ends_without_events(one_caller, key, status):
    with one_caller.watch(key, calls=True) as updates:
        run = one_caller.ask("start", key.request("run", publish("x"), *hold(), step("fail", "no")))
        assert take(updates, 1) == ["call"]
        key.file("go").touch() if status == "FAILED" else one_caller.ask("cancel", run=run)
        end = next(updates)
        assert (end["kind"], end["run_id"], end["status"]) == ("end", run, status)


def test_each_attempt_is_named_before_its_text(one_caller, key):
    steps = step("stream", "text"), *hold(), step("fail-once"), step("wait", "end")
    with one_caller.watch(key, calls=True) as updates:
        one_caller.ask("start", key.request("retried", *steps))
        assert take(updates, 2) == ["call", "chunk"]
        key.file("go").touch()
        assert take(updates, 2) == ["call", "chunk"]
        with one_caller.watch(key, calls=True) as late:  # it gets only the second attempt
            assert take(late, 2) == ["call", "chunk"]
            key.file("end").touch()
            assert take(updates, 1) == take(late, 1) == ["end"]


# Tickets


def test_user_of_a_ticket_reaches_its_method_but_no_child_timer_or_later_call(bed, caller, key):
    child, ticket = bed.key_of(key.cls), create_ticket(caller, key, "Zoë😀", "run")
    steps = USER, step("call", call=child.request("run", USER)), timer(key, "t", "0s", USER, publish("fired"))
    key.set_steps("load", USER)
    with caller.watch(key) as updates:
        assert bed.post_with_ticket(ticket, key, "run", *steps) == 200
        assert take(updates, 1) == ["fired"]
    caller.lines(key, "run", USER)
    assert (users(key), users(child)) == (["Zoë😀", "Zoë😀", "", ""], [""])


def test_user_reaches_shared_methods_and_classes_that_are_not_stored(bed, language, one_caller, live_key):
    for key, method in (live_key, "peek"), (bed.key(language), "run"):
        assert bed.post_with_ticket(create_ticket(one_caller, key, "ada", method), key, method, USER) == 200
        assert users(key) == ["ada"]


@pytest.mark.parametrize("watch", [False, True])
@pytest.mark.needs_nodes
def test_ticket_allows_only_its_key_its_methods_and_watching(bed, one_caller, key, watch):
    ticket = create_ticket(one_caller, key, "ada", "retried", watch=watch)
    claims = read_claims(ticket)
    assert (claims["class"], claims["key"], claims["user"]) == (key.cls, key.key, "ada")
    assert claims["exp"] - claims["iat"] in (600, 601)  # both are rounded to seconds
    calls = (key, "retried"), (key, "run"), (bed.key_of(key.cls), "retried")
    assert [bed.post_with_ticket(ticket, *call) for call in calls] == [200, 403, 403]
    assert bed.watch_with_ticket(ticket, key) == (200 if watch else 403)


@pytest.mark.needs_nodes
def test_options_of_a_ticket_reach_the_cluster(bed, caller, key):
    defaults = read_claims(create_ticket(caller, key, "ada", watch=True))
    assert (defaults["requests_per_second"], defaults["max_argument_bytes"], "methods" in defaults) == (
        10,
        65536,
        False,
    )
    limits = {"requests_per_second": 700, "max_argument_bytes": 300}
    ticket = create_ticket(caller, key, "bob", "run", "camelCase", ttl="2m30s", **limits)
    claims = read_claims(ticket)
    assert (sorted(claims["methods"]), "watch" in claims) == (["camelcase", "run"], False)
    assert limits.items() <= claims.items() and claims["exp"] - claims["iat"] in (150, 151)
    assert bed.post_with_ticket(ticket, key, "camelcase", USER) == 200
    assert (
        bed.post_with_ticket(create_ticket(caller, key, "cy", "retried"), key, "retried", USER, step("fail-once"))
        == 200
    )
    assert users(key) == ["bob", "cy", "cy"]


def test_overlapping_calls_keep_their_users(bed, one_caller, live_key):
    key = live_key
    with ThreadPoolExecutor() as threads:
        answers = []
        for user, method in ("ada", "run"), ("bob", "peek"):
            ticket = create_ticket(one_caller, key, user, method)
            steps = step("mark", user), step("wait", f"{user}-go")
            answers.append(threads.submit(bed.post_with_ticket, ticket, key, method, *steps, USER))
            key.wait_for(user)
        one_caller.lines(key, "peek", USER)
        for user, answer in zip(("ada", "bob"), answers, strict=True):
            key.file(f"{user}-go").touch()
            assert answer.result() == 200
    assert users(key) == ["", "ada", "bob"]


# Nodes that fail. The caller has the worker's language.


def find_node_with_watchers(bed, count):
    return next((f"node-{n}" for n in (1, 2, 3) if f"\nlimpet_watchers {count}\n" in bed.metrics(n)), None)


@slow
@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "frozen"])
def test_watcher_leaves_a_failed_node_and_gets_each_event_once(new_bed, language, fault):
    with new_bed(nodes=3) as bed, bed.worker(language, "stored"):
        key, caller = bed.key_of("stored"), bed.caller(language)
        with caller.watch(key) as events, caller.watch(key, calls=True) as updates:
            caller.lines(key, "run", publish(0))
            run = start_long_call(caller, key, step("stream", "text"), publish(1))
            of_run = (update for update in updates if update["run_id"] == run)
            assert take(of_run, 2) == ["call", "chunk"]
            node = wait_until(lambda: find_node_with_watchers(bed, 2), "a node counted both watchers")
            signal_node(bed, node, fault)
            try:
                end, call, chunk = itertools.islice(of_run, 3)
                assert (end["kind"], end["status"], call["kind"], chunk["text"]) == ("end", "", "call", "text")
                key.file("go").touch()
                caller.ask("many", calls=[key.request("run", publish(number)) for number in range(2, 10)])
                assert rest_of(caller, key, events) == list(range(10))
                assert read_claims(create_ticket(caller, key, "ada", "run"))["user"] == "ada"
            finally:
                signal_node(bed, node, signal.SIGCONT) if fault == signal.SIGSTOP else None


@slow
def test_watcher_survives_an_outage_of_the_whole_cluster(new_bed, language):
    with new_bed() as bed, bed.worker(language, "stored"):
        key, caller = bed.key_of("stored"), bed.caller(language)
        ticket = create_ticket(caller, key, "ada", "run")
        with caller.watch(key) as updates:
            caller.lines(key, "run", publish(1))
            assert take(updates, 1) == [1]
            bed.cluster.run("lab", "kill", "node-1")
            bed.cluster.run("lab", "restart", "node-1")
            caller.lines(key, "run", publish(2))
            assert bed.post_with_ticket(ticket, key, "run", publish(3)) == 200
            assert rest_of(caller, key, updates) == [2, 3]
