"""Scenarios for calls, with shared workers: order, hooks, retries, streams, values and errors."""

import json
import re
import time

import pytest
from differences import (
    CLASS_IN_ERRORS,
    ERROR_TYPE,
    FAKE_IGNORES_RELEASE,
    FAKE_IGNORES_REQUEST_IDS,
    FAKE_MISSES_CIRCLES,
    FAKE_NEVER_EVICTS,
    FAKE_RELEASES_BEFORE_THE_ANSWER,
    FAKE_RELEASES_UNKNOWN_KEYS,
    FAKE_SERVES_ALL_CLASSES,
    REFUSES_LARGE_NUMBERS,
    SAVES_STALLED_KEY,
    STREAM_THROWS,
)
from driver import WAIT_SECONDS, step


def add(text):
    return step("add", text)


def assert_logged_failures(bed, language, key, hook, count):
    line = f"limpet: {hook.title()} failed.*class={key.cls} key={key.key}"
    line = line if language == "go" else f"{hook} of .*{key.key}' failed"
    found = len(re.findall(line, bed.shared_worker(language).output()))
    assert found >= count if bed.has_nodes else found == count  # a worker can log the failed task with the same text


def pause(bed):
    """Returns a step that gives nodes the time to react to the calls which a method has started. Fakes need none."""
    return step("block", "1" if bed.has_nodes else "0")


def has_type(failure, name):
    """Go's probe reports no types."""
    return failure.kind == "other" and failure.type in (name, None)


# Order


def test_concurrent_calls_keep_the_order_of_the_program(caller, key):
    lines = [str(number) for number in range(30)]
    calls = [key.request("saved" if line == "7" else "run", add(line)) for line in lines]
    assert [result["lines"] for result in caller.ask("many", calls=calls)] == [lines[: n + 1] for n in range(30)]


def test_other_keys_do_not_wait(bed, language, one_caller, key):
    first = one_caller.ask("start", key.request("run", step("wait", "go"), add("first")))
    second = one_caller.ask("start", key.request("run", add("second")))
    assert one_caller.lines(bed.key(language), "run", add("other")) == ["other"]
    key.file("go").touch()
    assert [one_caller.ask("result", run=run)["lines"] for run in (first, second)] == [["first"], ["first", "second"]]


@pytest.mark.parametrize("text", [".", "..", "/", "a b?é#%2F"])
def test_any_text_is_a_key(bed, language, other, caller, text):
    assert caller.lines(bed.key(language, text), "run", add(other))[-1] == other


# Hooks and fences


def test_release_saves_and_closes_and_the_fence_grows(caller, key):
    before = caller.ask("call", key.request("run", add("1")), release=True)
    key.wait_for_event("close")
    assert (key.events(), key.stored()) == (["load", "save", "close"], ["1"])
    after = caller.ask("call", key.request("run", add("2")))
    assert after["lines"] == ["1", "2"]
    assert int(after["fence"]) > int(before["fence"])
    assert caller.ask("call", key.request("run"))["fence"] == after["fence"]


def test_release_lets_only_its_key_leave(bed, language, one_caller, key):
    second = bed.key(language)
    for one in key, key, second:
        one_caller.lines(one, "run", add("1"))
    assert bed.release(key) is None
    assert one_caller.lines(key, "run", add("2")) == ["1", "1", "2"]
    assert (key.events(), second.events()) == (["load", "save", "close", "load"], ["load"])
    assert (bed.release(bed.key(language)) is None) == bed.differs(FAKE_RELEASES_UNKNOWN_KEYS)


def test_option_release_answers_before_the_save(bed, one_caller, key):
    key.file("hold-save").touch()
    result = one_caller.send("call", key.request("run"), release=True)
    if bed.differs(FAKE_RELEASES_BEFORE_THE_ANSWER):
        key.wait_for("json")
        assert one_caller.ask("keys", {"class": "stored"}) == [] and not result.done()
    else:
        result.result(WAIT_SECONDS)
    key.file("hold-save").unlink()
    result.result(WAIT_SECONDS)
    one_caller.lines(key, "run")
    assert key.events() == (["load"] if bed.differs(FAKE_IGNORES_RELEASE) else ["load", "save", "close", "load"])


def test_full_worker_evicts_the_key_that_is_idle_longest(bed, language, one_caller, key):
    older = bed.key(language)
    for one in older, key, bed.key(language), older, bed.key(language):
        one_caller.lines(one, "run", add("1"))
    assert older.events() == ["load"]
    assert one_caller.lines(key, "run", add("2")) == ["1", "2"]
    assert key.events() == (["load"] if bed.differs(FAKE_NEVER_EVICTS) else ["load", "save", "close", "load"])


def test_evicted_key_is_saved_and_closed_before_the_new_key_loads(bed, language, one_caller, key):
    for one in key, bed.key(language), bed.key(language):
        one_caller.lines(one, "run", add("1"))
    new = bed.key(language)
    new.share_events_with(key)
    key.file("hold-save").touch()
    run = one_caller.ask("start", new.request("run"))
    if not bed.differs(FAKE_NEVER_EVICTS):
        key.wait_for("json")
        assert key.events() == ["load", "save"]
    key.file("hold-save").unlink()
    one_caller.ask("result", run=run)
    assert key.events() == (["load", "load"] if bed.differs(FAKE_NEVER_EVICTS) else ["load", "save", "close", "load"])


def test_failing_load_closes_the_instance(bed, language, one_caller, key):
    key.file("fail-load").touch()
    failure = one_caller.failure("call", key.request("run", add("1")))
    assert key.key in failure.reason and "the store is down" in failure.reason
    key.file("fail-load").unlink()
    assert one_caller.lines(key, "run", add("2")) == ["2"]
    assert key.events() == ["load", "close", "load"]
    assert key.key in bed.shared_worker(language).output()


def test_failing_load_is_tried_again_unless_its_error_is_final(bed, language, one_caller, key):
    failed_load = rf"(?i)load of {CLASS_IN_ERRORS[language]} .{key.key}. failed: .*the store is down"
    for failures in "crash error", "final":
        key.file("fail-load").write_text(failures)
        assert re.search(failed_load, one_caller.failure("call", key.request("retried")).reason)
    assert bed.release(key) is None
    key.file("fail-load").write_text("error")
    assert one_caller.lines(key, "retried", add("1")) == ["1"]
    assert key.events() == ["load", "close"] * 4 + ["load"]
    assert_logged_failures(bed, language, key, "load", 4)


@pytest.mark.slow
@pytest.mark.parametrize("failures", ["error crash app", "error error error crash error", "final"])
def test_key_leaves_only_when_it_is_saved_or_save_gives_up(bed, language, one_caller, key, failures):
    count, is_saved = len(failures.split()), failures != "final"
    one_caller.lines(key, "run", add("1"))
    key.file("fail-save").write_text(failures)
    key.file("fail-close").write_text("crash")
    error = bed.release(key)
    if not bed.has_nodes and (count > 3 or not is_saved):  # a fake stops after four attempts
        failed_save = rf"(?i)save of {CLASS_IN_ERRORS[language]} \W+{key.key}\W+ failed: .*the store is down"
        assert re.search(failed_save, error.reason)
        error = bed.release(key) if is_saved else None
    assert error is None
    assert one_caller.lines(key, "run", add("2")) == (["1", "2"] if is_saved else ["2"])
    assert key.events() == ["load", *["save"] * (count + is_saved), "close", "load"]
    assert_logged_failures(bed, language, key, "save", count)
    assert_logged_failures(bed, language, key, "close", 1)


def test_failing_close_fails_nothing(one_caller, key):
    key.file("fail-close").touch()
    one_caller.lines(key, "run", add("1"), release=True)
    assert one_caller.lines(key, "run", add("2")) == ["1", "2"]
    assert key.events() == ["load", "save", "close", "load"]


@pytest.mark.slow_with_fakes
def test_load_that_outlasts_its_call_is_kept(one_caller, key):
    key.file("hold-load").touch()
    one_caller.failure("call", key.request("short", add("late")))
    waiting = one_caller.ask("start", key.request("run", add("next")))
    time.sleep(1.5)  # a library that interrupts the hook has done so by now
    key.file("hold-load").unlink()
    assert one_caller.ask("result", run=waiting)["lines"] == ["next"]
    assert key.events() == ["load"]


# save=True


def test_save_comes_before_the_answer(caller, key):
    run = caller.ask("start", key.request("saved", add("1")))
    result = caller.ask("result", run=run)
    assert result["lines"] == key.stored() == ["1"]
    assert json.loads(json.loads(key.file("json").read_text())["last_call"]) == {"run_id": run, "output": result}


def test_damaged_last_call_fails_the_call(one_caller, key):
    key.file("json").write_text('{"lines": [], "last_call": "17"}')
    assert re.search("(?i)last_?call.*17", one_caller.failure("call", key.request("saved")).reason)
    key.file("json").unlink()
    assert one_caller.lines(key, "saved", add("1")) == ["1"]


@pytest.mark.parametrize("failing", ["fail", "crash", "save"])
def test_failed_call_with_save_leaves_nothing_in_memory(one_caller, key, failing):
    one_caller.lines(key, "saved", add("1"))
    key.file(f"fail-{failing}").touch()
    steps = [] if failing == "save" else [step(failing, "the method is down")]
    assert "is down" in one_caller.failure("call", key.request("saved", add("2"), *steps)).reason
    key.file(f"fail-{failing}").unlink()
    assert one_caller.lines(key, "run") == ["1"]
    assert key.events() == ["load", "save", *([] if steps else ["save"]), "close", "load"]


@pytest.mark.parametrize("how", ["wait", "outlast"])
def test_cancelled_call_with_save_leaves_nothing_in_memory(one_caller, key, how):
    run = one_caller.ask("start", key.request("saved", add("x"), step("mark", "in"), step(how, "never")))
    key.wait_for("in")
    one_caller.ask("cancel", run=run)
    failure = one_caller.failure("result", run=run)
    assert failure.code == "limpet.cancelled" and failure.status in ("CANCELLED", None)  # Go has no status
    assert (one_caller.lines(key, "run"), key.events()) == ([], ["load", "close", "load"])


def test_failed_call_with_save_keeps_the_changes_of_earlier_calls(bed, language, one_caller, key):
    one_caller.lines(key, "run", add("item"))
    one_caller.failure("call", key.request("saved", add("coupon"), step("refuse", "unknown coupon")))
    assert one_caller.lines(key, "saved", add("1")) == ["item", "1"]
    one_caller.lines(key, "saved")
    assert key.events() == ["load", "save", "close", "load", "save", "save"]
    [line] = [line for line in bed.shared_worker(language).output().splitlines() if key.key in line]
    assert "without being saved" in line and "has failed" in line


def test_result_that_is_too_large_fails_at_once_and_is_not_saved(one_caller, key):
    one_caller.lines(key, "saved", add("1"))
    assert "bytes" in one_caller.failure("call", key.request("saved", add("2"), step("large"))).reason
    assert one_caller.lines(key, "run") == ["1"]


def test_error_for_a_large_argument_names_the_setting(bed, caller, key):
    large = add("x" * 2**22)
    assert "max-message" in caller.failure("call", key.request("run", large)).reason
    assert "max-message" in caller.failure("start", key.request("run", large)).reason
    assert caller.lines(key, "run") == []


# Calls between keys


@pytest.fixture
def inner(bed, other):
    return bed.key(other)


def test_retry_gets_the_run_of_its_earlier_call(bed, one_caller, key, inner):
    call = step("call", call=inner.request("run", add("once")))
    lines = ["once"] * 2
    assert one_caller.ask("call", key.request("retried", call, call, step("fail-once")))["inner"] == lines
    assert one_caller.lines(inner, "run") == lines


@pytest.mark.needs_nodes
def test_call_of_a_method_is_a_child(bed, one_caller, key, inner):
    run = one_caller.ask("start", key.request("run", step("call", call=inner.request("run"))))
    one_caller.ask("result", run=run)
    assert [child["workflow"] for child in bed.ask("run", "list", "--parent", run)] == [f"{inner.cls}.run"]


@pytest.mark.parametrize("how", ["call", "start-wait"])
def test_waiting_for_the_own_key_is_refused(language, one_caller, key, how):
    reason = one_caller.failure("call", key.request("run", step(how, call=key.request("saved")))).reason
    assert "own" in reason and (".saved" in reason or language == "go")  # Go may name only the run


@pytest.mark.parametrize("starter", ["method", "save"])
def test_started_calls_of_the_own_key_join_the_end_of_its_line(bed, one_caller, key, starter):
    starts = [step("start", call=key.request("saved", add(line))) for line in "AB"]
    steps = [step("mark", "in"), step("wait", "go"), *starts, pause(bed), add("first")]
    if starter == "save":
        key.set_steps("save", *steps)
    first = one_caller.ask("start", key.request("saved", *(steps if starter == "method" else [])))
    key.wait_for("in")
    one_caller.ask("start", key.request("run", add("waiting")))
    key.file("go").touch()
    one_caller.ask("result", run=first)
    assert one_caller.lines(key, "run") == ["first", "waiting", "A", "B"]


@pytest.mark.parametrize("how", ["call", "start-wait"])
def test_circle_of_waiting_calls_is_refused(bed, one_caller, key, inner, how):
    back = step("call", call=key.request("run", add("back")))
    if bed.differs(FAKE_MISSES_CIRCLES):
        failure = one_caller.failure("call", key.request("short", step(how, call=inner.request("run", back))))
        assert failure.code == "limpet.timeout"
        return
    reason = one_caller.failure("call", key.request("run", step(how, call=inner.request("run", back)))).reason
    assert f"{inner.cls}/{inner.key}" in reason and f"{key.cls}/{key.key}" in reason
    assert "back" not in one_caller.lines(key, "run") or how == "start-wait"  # a started call may go on


@pytest.mark.needs_nodes
def test_circle_of_two_separate_calls_is_refused(one_caller, key, inner):
    answers = []
    for own, called in [(key, inner), (inner, key)]:
        steps = step("mark", "running"), step("wait", "go"), step("call", call=called.request("run"))
        answers.append(one_caller.send("call", own.request("run", *steps)))
        own.wait_for("running")
    key.file("go").touch()
    inner.file("go").touch()
    [failure] = [error for answer in answers if (error := answer.exception(WAIT_SECONDS))]
    assert key.key in failure.reason and inner.key in failure.reason


def test_circle_with_a_call_that_is_only_started_is_allowed(bed, one_caller, key, inner):
    back = step("call", call=key.request("run", add("back"))), step("mark", "done")
    start = step("start", call=inner.request("run", *back))
    assert one_caller.lines(key, "run", start, pause(bed), add("first")) == ["first"]
    inner.wait_for("done")
    assert one_caller.lines(key, "run") == ["first", "back"]


def test_background_work_of_a_finished_call_is_an_ordinary_caller(bed, next_language, one_caller, key):
    inner = bed.key(next_language)
    first = one_caller.ask("start", key.request("run", step("later", "go", inner.request("run", add("late")))))
    one_caller.ask("result", run=first)
    second = one_caller.ask("start", key.request("run", step("mark", "go"), step("wait", "later-done")))
    assert one_caller.ask("stream", run=second) == []
    assert one_caller.lines(inner, "run") == ["late"]
    if bed.has_nodes:
        assert bed.ask("run", "list", "--parent", first) == []


# Streams


def test_stream_has_every_chunk_in_order(caller, key):
    run = caller.ask("start", key.request("run", step("count", "300"), step("stream", "é\n\n😀")))
    assert caller.ask("stream", run=run) == [*map(str, range(300)), "é\n\n😀"]


def test_stream_marks_a_new_attempt(caller, key):
    steps = step("run-id"), step("wait", "read"), step("fail-once")
    run = caller.ask("start", key.request("retried", *steps))
    assert caller.ask("stream", run=run) == [run, None, run]


def test_stream_of_a_failed_call(other, caller, key):
    run = caller.ask("start", key.request("run", step("stream", "text"), step("fail", "no")))
    if other in STREAM_THROWS:
        assert caller.failure("stream", run=run).reason == caller.failure("result", run=run).reason
        assert caller.failure("stream", run=run).kind == "call"
    else:
        assert caller.ask("stream", run=run) == ["text"]


def test_chunk_can_end_inside_a_character(one_caller, key):
    run = one_caller.ask("start", key.request("run", step("split", "aé😀b")))
    assert "".join(one_caller.ask("stream", run=run)) == "aé😀b"


# Values


@pytest.mark.parametrize("value", [None, 0, "", "a\0b\u2028😀", -1.5e-300, 2**53 - 1, {"": [[], {}], "__proto__": 1}])
def test_json_arrives_equal(caller, key, value):
    assert caller.ask("call", key.request("echo") | {"argument": value}) == value


@pytest.mark.parametrize("data", [b"\x00\xff\xfe", b"test", b""], ids=["binary", "text", "empty"])
def test_binary_data_arrives_equal(caller, key, data):
    """The worker gets bytes in a field, and returns them in reverse order."""
    assert caller.ask("reverse", key.request("reverse") | {"argument": data.hex()}) == data[::-1].hex()


def test_sender_refuses_nan(caller, key):
    assert "ratio" in caller.failure("nan", key.request("echo")).reason
    assert key.events() == []
    assert "ratio" in caller.failure("call", key.request("run", step("nan"))).reason


@pytest.mark.needs_nodes
def test_large_whole_number_keeps_its_digits_or_is_refused(bed, language, key):
    status, answer = bed.post(key, "echo", '{"id": 9007199254740993}')
    if language in REFUSES_LARGE_NUMBERS:
        assert status == 422 and "input.id" in answer["error"]
    else:
        assert (status, answer["output"]) == (200, {"id": 9007199254740993})


# Errors

MESSAGE = "first line: no\nTraceback (most recent call last):\n    at the end\\"


def test_error_has_its_type_and_whole_message(bed, language, caller, key):
    steps = add("kept"), step("fail", MESSAGE)
    failure = caller.failure("call", key.request("run", *steps))
    assert (failure.code, failure.reason) == ("limpet.crash", ERROR_TYPE[language] + MESSAGE)
    assert caller.lines(key, "run") == ["kept"]
    if bed.has_nodes:
        answer = bed.post(key, "run", json.dumps(steps))[1]
        assert (answer["code"], answer["error"]) == (failure.code, failure.reason)
        assert caller.lines(key, "run") == ["kept", "kept"]


def test_failed_method_keeps_its_instance_and_is_retried_unless_its_error_is_final(one_caller, key):
    for how in "fail", "crash", "fail-final":
        failure = one_caller.failure("call", key.request("retried", add(how), step(how, "broken")))
        assert "broken" in failure.reason and failure.status in ("FAILED", None)  # Go has no status
    assert (one_caller.lines(key, "run"), key.events()) == (["fail", "fail", "crash", "crash", "fail-final"], ["load"])


def test_app_error_has_its_code_and_is_not_retried(bed, caller, key):
    steps = add("once"), step("refuse", "TIMED_OUT: é\nsecond line")
    failure = caller.failure("call", key.request("retried", *steps))
    assert (failure.code, failure.reason) == ("sold_out", steps[1]["text"])
    assert caller.lines(key, "run") == ["once"]
    if bed.has_nodes:
        status, answer = bed.post(key, "retried", json.dumps(steps))
        assert (status, answer["code"], answer["error"]) == (422, failure.code, failure.reason)


def test_app_error_of_an_inner_call_is_a_crash_of_the_outer_one(bed, next_language, one_caller, key):
    inner = bed.key(next_language).request("run", step("refuse", "no"))
    assert one_caller.failure("call", key.request("run", step("call", call=inner))).code == "limpet.crash"


def test_error_without_a_message_has_no_stack(one_caller, key):
    assert "\n" not in one_caller.failure("call", key.request("run", step("fail"))).reason


def test_bad_argument_fails_without_load(caller, key):
    assert caller.failure("call", key.request("number") | {"argument": "seven"}).code == "limpet.bad_argument"
    assert key.events() == []


@pytest.mark.needs_nodes
@pytest.mark.parametrize("argument", ["true", '"NaN"', '"00501"', "2.5"])
def test_value_that_is_not_exactly_a_number_is_a_bad_argument(bed, key, argument):
    assert bed.post(key, "number", argument)[1]["code"] == "limpet.bad_argument"


def test_next_call_waits_for_a_method_that_has_timed_out(one_caller, key):
    failure = one_caller.failure("call", key.request("short", step("stall", "go")))
    assert failure.code == "limpet.timeout" and "MiB" not in failure.reason
    waiting = one_caller.ask("start", key.request("run", add("next")))
    key.file("go").touch()
    assert one_caller.ask("result", run=waiting)["lines"] == ["stalled", "next"]


@pytest.mark.slow
@pytest.mark.needs_nodes
def test_release_frees_a_key_whose_method_never_returns(bed, language, one_caller, key):
    one_caller.lines(key, "saved", add("saved"))
    one_caller.lines(key, "run", add("unsaved"))
    one_caller.failure("call", key.request("short", step("stall", "go")))
    try:
        bed.cluster.run("key", "release", f"{key.cls}/{key.key}")
        assert one_caller.lines(key, "run") == (["saved", "unsaved"] if language in SAVES_STALLED_KEY else ["saved"])
    finally:
        key.file("go").touch()


def test_unknown_class_is_refused(bed, language):
    caller, key = bed.caller(language), bed.key_of("unknown")
    if bed.differs(FAKE_SERVES_ALL_CLASSES):
        assert caller.lines(key, "run") == []
    else:
        failure = caller.failure("call", key.request("run"))
        assert failure.kind == "other" and "unknown.run" in failure.reason


def test_request_id_in_the_metadata_starts_one_run(bed, caller, key):
    metadata = {"limpet.request_id": "0190a5c2-7b1e-7c3a-9d4e-" + key.key}
    second = ["1", "1"] if bed.differs(FAKE_IGNORES_REQUEST_IDS) else ["1"]
    assert [caller.lines(key, "run", add("1"), metadata=metadata) for _ in range(2)] == [["1"], second]


# What backends need


def test_idempotency_key_starts_one_run_in_all_ways_to_call(bed, language, caller, key):
    steps = [add("1")]
    assert caller.lines(key, "run", *steps, idempotency_key="é 1") == ["1"]
    assert bed.caller(language).lines(key, "run", *steps, idempotency_key="é 1") == ["1"]
    assert caller.lines(key, "run", *steps, idempotency_key="2") == ["1", "1"]
    if bed.has_nodes:
        assert bed.post(key, "run", json.dumps(steps), {"Idempotency-Key": "2"})[1]["output"]["lines"] == ["1", "1"]
    failure = caller.failure("call", key.request("run"), idempotency_key="2")
    assert "another input" in failure.reason and has_type(failure, "ClusterError")
    assert caller.lines(bed.key(language), "run", add("other key"), idempotency_key="2") == ["other key"]


def test_cancel_ends_a_running_and_a_waiting_call(bed, caller, key):
    request = key.request("run", add("kept"), step("mark", "in"), step("wait", "never"), add("running"))
    running = caller.ask("start", request, idempotency_key="1")
    assert caller.ask("attach", request, run=caller.ask("start", request, idempotency_key="1")) == running
    waiting = caller.ask("start", key.request("run", add("waiting")))
    key.wait_for("in")
    if bed.has_nodes:
        status, answer = bed.http("DELETE", f"calls/{waiting}")
        assert (status, answer["status"], answer["code"]) == (200, "CANCELLED", "limpet.cancelled")
    else:
        caller.ask("cancel", run=waiting)
    caller.ask("cancel", run=running)
    assert [caller.failure("result", run=run).code for run in (running, waiting)] == ["limpet.cancelled"] * 2
    ended = caller.ask("start", key.request("run"))
    assert caller.ask("result", run=ended)["lines"] == ["kept"]
    caller.ask("cancel", run=ended)
    assert (caller.ask("result", run=ended)["lines"], key.events()) == (["kept"], ["load"])
    if bed.has_nodes:
        assert bed.http("DELETE", f"calls/{ended}")[1]["status"] == "COMPLETED"


def test_another_process_attaches_to_a_call_of_the_same_key_and_method(bed, language, caller, key):
    run = bed.caller(language).ask("start", key.request("run", step("stream", "text"), step("wait", "read"), add("1")))
    for wrong in bed.key(language).request("run"), key.request("saved"):
        failure = caller.failure("attach", wrong, run=run)
        assert "not a call of" in failure.reason and has_type(failure, "ClusterError")
    assert caller.failure("attach", key.request("run"), run=run[:-12] + "0" * 12).kind == "other"
    assert caller.ask("attach", key.request("run"), run=run) == run
    assert caller.ask("stream", run=run) == ["text"]
    assert caller.ask("result", run=run)["lines"] == ["1"]
