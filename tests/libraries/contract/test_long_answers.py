"""Scenarios for calls that stream many chunks, or more text than the cluster keeps."""

import contextlib
import itertools

import pytest
from driver import step
from test_steps import FAIL_ONCE, MIB, draw, durable, effects, needs_nodes, result_values, shared_key
from test_stored import hold, slow

slow_with_fakes = pytest.mark.slow_with_fakes

DROPPED, FLOOD_CHUNK = {"dropped": True, "text": ""}, "x" * MIB
TOKENS = [3000, pytest.param(200_000, marks=[slow, slow_with_fakes])]


def flood(mib):
    return step("flood", str(mib))


def stream(text):
    return step("stream", text)


def shorten(chunks):
    """Replaces each chunk of `flood` by "MiB", so that a failed assertion stays readable."""
    return ["MiB" if chunk == FLOOD_CHUNK else chunk for chunk in chunks]


def after_restart(chunks):
    return chunks[chunks.index(None) + 1 :]


def read_both_attempts(caller, key, *steps):
    """Runs the steps in two attempts. Returns the run, and the chunks of a reader that has seen both attempts."""
    run = caller.ask("start", key.request("retried", stream("first"), step("wait", "read"), *steps, FAIL_ONCE))
    return run, shorten(caller.ask("stream", run=run))


@pytest.fixture
def key(bed, language):
    return shared_key(bed, language, "live")


@pytest.mark.parametrize("tokens", TOKENS)
def test_reader_gets_each_token_of_a_long_answer(one_caller, key, tokens):
    steps = stream("first"), step("wait", "read"), step("count", str(tokens)), step("value", "[1]"), draw("end")
    run = one_caller.ask("start", key.request("run", *steps))
    want = ["first", *map(str, range(tokens)), {"value": [1]}]
    assert one_caller.ask("stream", run=run) == want
    assert result_values(one_caller, run) == ["end1"]


@needs_nodes
def test_answers_that_share_a_worker_keep_their_own_tokens(bed, language, one_caller):
    """The worker sends the text of these calls together. The text of the last call is dropped in between."""
    keys = [shared_key(bed, language, "live") for _ in range(3)]
    words = [[f"{name}{number}" for number in range(30)] for name in "abc"]
    runs = []
    for key, answer in zip(keys, words, strict=True):
        steps = [one for word in answer for one in (stream(word), step("sleep", "10"))]
        if key is keys[-1]:
            steps.insert(20, step("chunk", str(9 * MIB)))
        runs.append(one_caller.ask("start", key.request("run", step("wait", "go"), *steps)))
    for key in keys:
        key.file("go").touch()
    assert [one_caller.ask("stream", run=run) for run in runs] == [words[0], words[1], [*words[2][:10], DROPPED]]


@pytest.mark.parametrize("tokens", TOKENS)
def test_later_attempt_streams_each_token_of_a_step_again(one_caller, key, tokens):
    run, chunks = read_both_attempts(
        one_caller, key, durable("tool", durable("model", draw("a"), step("count", str(tokens))))
    )
    assert after_restart(chunks) == ["first", *map(str, range(tokens))]
    assert (result_values(one_caller, run), effects(key)) == (["a1"], ["a"])


def test_text_beyond_the_limit_is_dropped_and_the_call_completes(caller, key):
    run = caller.ask(
        "start", key.request("run", stream("first"), step("wait", "read"), flood(9), stream("late"), draw("end"))
    )
    assert shorten(caller.ask("stream", run=run)) == ["first", *["MiB"] * 7, DROPPED]
    assert result_values(caller, run) == ["end1"]


def test_chunk_that_is_too_large_for_a_message_ends_the_text(one_caller, key):
    run = one_caller.ask(
        "start", key.request("run", stream("first"), step("chunk", str(9 * MIB)), stream("late"), draw("end"))
    )
    assert one_caller.ask("stream", run=run) == ["first", DROPPED]
    assert result_values(one_caller, run) == ["end1"]


@slow
@slow_with_fakes
def test_next_attempt_has_room_for_its_own_text(one_caller, key):
    _, chunks = read_both_attempts(one_caller, key, flood(9))
    assert after_restart(chunks) == ["first", *["MiB"] * 7, DROPPED]


def test_step_keeps_its_value_and_the_text_that_fits(one_caller, key):
    """The first attempt streams all text. Only its record in the steps has a limit of 2 MiB."""
    answer = durable("tool", durable("model", draw("a"), stream("<"), flood(3), stream(">")), stream("outer"))
    run, chunks = read_both_attempts(one_caller, key, answer, stream("late"))
    assert after_restart(chunks) == ["first", "<", "MiB", DROPPED]
    assert (result_values(one_caller, run), effects(key)) == (["a1"], ["a"])


def test_first_attempt_streams_more_than_its_step_records(one_caller, key):
    run = one_caller.ask("start", key.request("run", durable("model", flood(3), stream(">")), stream("after")))
    assert shorten(one_caller.ask("stream", run=run)) == [*["MiB"] * 3, ">", "after"]


@slow
@slow_with_fakes
def test_large_value_leaves_less_room_for_the_text_of_its_step(one_caller, key):
    size = 3 * MIB - 100
    chunks = [step("chunk", "600000")] * 3
    run, chunks = read_both_attempts(
        one_caller, key, step("sizes", steps=[durable("model", *chunks, step("big", str(size)), draw("a"))])
    )
    assert after_restart(chunks) == ["first", "x" * 600_000, DROPPED]
    assert (result_values(one_caller, run), effects(key)) == ([str(size), "2"], ["a"])


def test_watcher_is_told_of_dropped_text(bed, language, one_caller):
    key = shared_key(bed, language, "storedlive")
    with one_caller.watch(key, calls=True) as updates:
        run = one_caller.ask(
            "start",
            key.request(
                "run", stream("first"), *hold(), step("chunk", str(9 * MIB)), stream("late"), step("wait", "end")
            ),
        )
        assert [update["kind"] for update in itertools.islice(updates, 2)] == ["call", "chunk"]
        key.file("go").touch()
        dropped = next(updates)
        assert (dropped["dropped"], dropped["run_id"], dropped["method"], dropped["text"]) == (True, run, "run", "")
        key.file("end").touch()
        end = next(updates)
        assert (end["kind"], end["status"], end["dropped"]) == ("end", "COMPLETED", False)


@needs_nodes
def test_reader_over_http_is_told_of_dropped_text(bed, key):
    events = bed.post_for_events(key, "run", [flood(9), stream("late")])
    assert [name for name, _ in events] == ["run", *["chunk"] * 7, "dropped", "result"]
    assert (events[-2][1], events[-1][1]["status"]) == ({"task": events[1][1]["task"]}, "COMPLETED")


@needs_nodes
def test_watcher_over_http_is_told_of_dropped_text(bed, language, one_caller):
    key = shared_key(bed, language, "storedlive")
    run = one_caller.ask("start", key.request("run", stream("first"), step("chunk", str(9 * MIB)), *hold()))
    key.wait_for("in")
    with contextlib.closing(bed.open_events(f"watch/{key.cls}/{key.key}?text=true")) as events:
        *_, (_, chunk), dropped = itertools.islice(events, 4)
    key.file("go").touch()
    assert (chunk["text"], dropped) == ("first", ("dropped", {"run_id": run, "method": "run"}))
