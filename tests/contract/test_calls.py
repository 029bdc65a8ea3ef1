"""Scenarios for calls, with shared workers: order, hooks, retries, streams, values and errors."""

import json
import time

import pytest
from differences import ERROR_TYPE, REFUSES_LARGE_NUMBERS, REFUSES_NAN, SAVES_STALLED_KEY, STREAM_THROWS
from driver import WAIT_SECONDS, step


def add(text):
    return step("add", text)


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


def test_full_worker_evicts_the_key_that_is_idle_longest(bed, language, one_caller, key):
    one_caller.lines(key, "run", add("1"))
    for _ in range(3):
        one_caller.lines(bed.key(language), "run")
    assert one_caller.lines(key, "run", add("2")) == ["1", "2"]
    assert key.events() == ["load", "save", "close", "load"]


def test_failing_load_closes_the_instance(bed, language, one_caller, key):
    key.file("fail-load").touch()
    failure = one_caller.failure("call", key.request("run", add("1")))
    assert key.key in failure.reason and "the store is down" in failure.reason
    key.file("fail-load").unlink()
    assert one_caller.lines(key, "run", add("2")) == ["2"]
    assert key.events() == ["load", "close", "load"]
    assert key.key in bed.shared_worker(language).output()


def test_failing_close_fails_nothing(one_caller, key):
    key.file("fail-close").touch()
    one_caller.lines(key, "run", add("1"), release=True)
    assert one_caller.lines(key, "run", add("2")) == ["1", "2"]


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
    assert caller.lines(key, "saved", add("1")) == key.stored() == ["1"]


@pytest.mark.parametrize("failing", ["method", "save"])
def test_failed_call_with_save_leaves_nothing_in_memory(one_caller, key, failing):
    one_caller.lines(key, "saved", add("1"))
    key.file(f"fail-{failing}").touch()
    one_caller.failure("call", key.request("saved", add("2"), *([step("fail", "no")] if failing == "method" else [])))
    key.file(f"fail-{failing}").unlink()
    assert one_caller.lines(key, "run") == ["1"]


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


# Calls between keys


@pytest.fixture
def inner(bed, other):
    return bed.key(other)


def test_retry_gets_the_run_of_its_earlier_call(one_caller, key, inner):
    call = step("call", call=inner.request("run", add("once")))
    assert one_caller.ask("call", key.request("retried", call, call, step("fail-once")))["inner"] == ["once", "once"]
    assert one_caller.lines(inner, "run") == ["once", "once"]


def test_call_of_a_method_is_a_child(bed, one_caller, key, inner):
    run = one_caller.ask("start", key.request("run", step("call", call=inner.request("run"))))
    one_caller.ask("result", run=run)
    assert [child["workflow"] for child in bed.ask("run", "list", "--parent", run)] == [f"{inner.cls}.run"]


@pytest.mark.parametrize("how", ["call", "start-wait"])
def test_waiting_for_the_own_key_is_refused(one_caller, key, how):
    assert "own" in one_caller.failure("call", key.request("run", step(how, call=key.request("run")))).reason


@pytest.mark.parametrize("starter", ["method", "save"])
def test_started_calls_of_the_own_key_join_the_end_of_its_line(one_caller, key, starter):
    starts = [step("start", call=key.request("saved", add(line))) for line in "AB"]
    steps = [step("mark", "in"), step("wait", "go"), *starts, step("block", "1"), add("first")]
    if starter == "save":
        key.file("save-steps").write_text(json.dumps(steps))
    first = one_caller.ask("start", key.request("saved", *(steps if starter == "method" else [])))
    key.wait_for("in")
    one_caller.ask("start", key.request("run", add("waiting")))
    key.file("go").touch()
    one_caller.ask("result", run=first)
    assert one_caller.lines(key, "run") == ["first", "waiting", "A", "B"]


@pytest.mark.parametrize("how", ["call", "start-wait"])
def test_circle_of_waiting_calls_is_refused(one_caller, key, inner, how):
    back = step("call", call=key.request("run", add("back")))
    reason = one_caller.failure("call", key.request("run", step(how, call=inner.request("run", back)))).reason
    assert f"{inner.cls}/{inner.key}" in reason and f"{key.cls}/{key.key}" in reason
    assert "back" not in one_caller.lines(key, "run") or how == "start-wait"  # a started call may go on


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


def test_circle_with_a_call_that_is_only_started_is_allowed(one_caller, key, inner):
    back = step("call", call=key.request("run", add("back"))), step("mark", "done")
    start = step("start", call=inner.request("run", *back))
    assert one_caller.lines(key, "run", start, step("block", "1"), add("first")) == ["first"]
    inner.wait_for("done")
    assert one_caller.lines(key, "run") == ["first", "back"]


def test_background_work_of_a_finished_call_is_an_ordinary_caller(bed, next_language, one_caller, key):
    inner = bed.key(next_language)
    first = one_caller.ask("start", key.request("run", step("later", "go", inner.request("run", add("late")))))
    one_caller.ask("result", run=first)
    second = one_caller.ask("start", key.request("run", step("mark", "go"), step("wait", "later-done")))
    assert one_caller.ask("stream", run=second) == []
    assert one_caller.lines(inner, "run") == ["late"]
    assert bed.ask("run", "list", "--parent", first) == []


# Streams


def test_stream_has_every_chunk_in_order(caller, key):
    run = caller.ask("start", key.request("run", step("count", "300"), step("stream", "é\n\n😀")))
    assert caller.ask("stream", run=run) == [*map(str, range(300)), "é\n\n😀"]


def test_stream_marks_a_new_attempt(caller, key):
    steps = step("stream", "text"), step("wait", "read"), step("fail-once")
    run = caller.ask("start", key.request("retried", *steps))
    assert caller.ask("stream", run=run) == ["text", None, "text"]


def test_stream_of_a_failed_call(other, caller, key):
    run = caller.ask("start", key.request("run", step("stream", "text"), step("fail", "no")))
    if other in STREAM_THROWS:
        assert caller.failure("stream", run=run).kind == "call"
    else:
        assert caller.ask("stream", run=run) == ["text"]


def test_chunk_can_end_inside_a_character(one_caller, key):
    run = one_caller.ask("start", key.request("run", step("split", "aé😀b")))
    assert "".join(one_caller.ask("stream", run=run)) == "aé😀b"


def test_stream_beyond_its_limit_fails_the_call(one_caller, key):
    assert "limit" in one_caller.failure("call", key.request("run", step("flood", "9"))).reason


# Values


@pytest.mark.parametrize("value", [None, 0, "", "a\0b\u2028😀", -1.5e-300, 2**53 - 1, {"": [[], {}], "__proto__": 1}])
def test_json_arrives_equal(caller, key, value):
    assert caller.ask("call", key.request("echo") | {"argument": value}) == value


@pytest.mark.parametrize("data", [b"\x00\xff\xfe", b"test", b""], ids=["binary", "text", "empty"])
def test_binary_data_arrives_equal(caller, key, data):
    """The worker gets bytes in a field, and returns them in reverse order."""
    assert caller.ask("reverse", key.request("reverse") | {"argument": data.hex()}) == data[::-1].hex()


def test_nan_arrives_as_null_unless_the_sender_refuses_it(language, other, caller, key):
    if other in REFUSES_NAN:
        assert "ratio" in caller.failure("nan", key.request("echo")).reason
        assert key.events() == []
    else:
        assert caller.ask("nan", key.request("echo")) == {"ratio": None}
    if language in REFUSES_NAN:
        assert "ratio" in caller.failure("call", key.request("run", step("nan"))).reason
    else:
        assert caller.ask("call", key.request("run", step("nan"))).get("ratio") is None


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
    answer = bed.post(key, "run", json.dumps(steps))[1]
    assert (answer["code"], answer["error"]) == (failure.code, failure.reason)
    assert caller.lines(key, "run") == ["kept", "kept"]


def test_app_error_has_its_code_and_is_not_retried(bed, caller, key):
    steps = add("once"), step("refuse", "TIMED_OUT: é\nsecond line")
    failure = caller.failure("call", key.request("retried", *steps))
    assert (failure.code, failure.reason) == ("sold_out", steps[1]["text"])
    assert caller.lines(key, "run") == ["once"]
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


def test_next_call_waits_for_a_method_that_has_timed_out(one_caller, key):
    failure = one_caller.failure("call", key.request("short", step("stall", "go")))
    assert failure.code == "limpet.timeout" and "MiB" not in failure.reason
    waiting = one_caller.ask("start", key.request("run", add("next")))
    key.file("go").touch()
    assert one_caller.ask("result", run=waiting)["lines"] == ["stalled", "next"]


@pytest.mark.slow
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
    failure = bed.caller(language).failure("call", bed.key_of("unknown").request("run"))
    assert failure.kind == "other" and "unknown.run" in failure.reason


def test_request_id_in_the_metadata_starts_one_run(caller, key):
    metadata = {"limpet.request_id": "0190a5c2-7b1e-7c3a-9d4e-" + key.key}
    assert [caller.lines(key, "run", add("1"), metadata=metadata) for _ in range(2)] == [["1"], ["1"]]


# What backends need


def test_idempotency_key_starts_one_run_in_all_ways_to_call(bed, language, caller, key):
    steps = [add("1")]
    assert caller.lines(key, "run", *steps, idempotency_key="é 1") == ["1"]
    assert bed.caller(language).lines(key, "run", *steps, idempotency_key="é 1") == ["1"]
    assert caller.lines(key, "run", *steps, idempotency_key="2") == ["1", "1"]
    assert bed.post(key, "run", json.dumps(steps), {"Idempotency-Key": "2"})[1]["output"]["lines"] == ["1", "1"]
    assert "another input" in caller.failure("call", key.request("run"), idempotency_key="2").reason
    assert caller.lines(bed.key(language), "run", add("other key"), idempotency_key="2") == ["other key"]


def test_cancel_ends_a_running_and_a_waiting_call(bed, caller, key):
    running = caller.ask("start", key.request("run", step("mark", "in"), step("wait", "never"), add("running")))
    waiting = caller.ask("start", key.request("run", add("waiting")))
    key.wait_for("in")
    status, answer = bed.http("DELETE", f"calls/{waiting}")
    assert (status, answer["status"], answer["code"]) == (200, "CANCELLED", "limpet.cancelled")
    caller.ask("cancel", run=running)
    assert [caller.failure("result", run=run).code for run in (running, waiting)] == ["limpet.cancelled"] * 2
    ended = caller.ask("start", key.request("run"))
    assert caller.ask("result", run=ended)["lines"] == []
    caller.ask("cancel", run=ended)
    assert bed.http("DELETE", f"calls/{ended}")[1]["status"] == "COMPLETED"


def test_another_process_attaches_to_a_call_of_the_same_key_and_method(bed, language, caller, key):
    run = bed.caller(language).ask("start", key.request("run", step("stream", "text"), step("wait", "read"), add("1")))
    for wrong in bed.key(language).request("run"), key.request("saved"):
        assert "not a call of" in caller.failure("attach", wrong, run=run).reason
    assert caller.failure("attach", key.request("run"), run=run[:-12] + "0" * 12).kind == "other"
    assert caller.ask("attach", key.request("run"), run=run) == run
    assert caller.ask("stream", run=run) == ["text"]
    assert caller.ask("result", run=run)["lines"] == ["1"]
