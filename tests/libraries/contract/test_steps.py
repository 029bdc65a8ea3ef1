"""Scenarios for `limpet.step`. Here, `once` and `durable` make such steps, and `step` makes any step of a probe."""

import itertools
import signal
import uuid

import pytest
from differences import MISSES_STATE_CHANGES_OF_STEPS
from driver import WAIT_SECONDS, step, unique_class, wait_until
from test_stored import add, hold, slow, stored_lines, timer, wait_for_failures, wait_for_lines

needs_fake, needs_nodes = pytest.mark.needs_fake, pytest.mark.needs_nodes

FAIL_ONCE, STEP_ID, REPORT = step("fail-once"), step("step-id"), step("report")
MIB = 2**20
# The limit of a step's value, and of the items that one call appends.
MAX_BYTES = 3 * MIB
TOO_LARGE = step("big", str(MAX_BYTES))
HOOKS = "load", "save", "rollback", "close"


def durable(name, *steps):
    return step("step", name, steps=steps)


def once(name, *steps):
    return step("step-once", name, steps=steps)


def again(use):
    """Returns a step with the option retry."""
    return use | {"retry": True}


def independent(use):
    return use | {"independent": True}


def draw(word):
    return step("draw", word)


def drawn(name):
    """Returns a step whose function has another value each time that it runs."""
    return durable(name, draw(name))


def caught(*steps):
    return step("try", steps=steps)


def together(*steps):
    return step("together", steps=steps)


def fallback(first, *others):
    return step("fallback", steps=[first, *others])


def ask(key, *steps, method="run"):
    """Returns the step that calls a key, and keeps the values of the result."""
    return step("ask", call=key.request(method, *steps))


def values(caller, key, method, *steps):
    return caller.ask("call", key.request(method, *steps)).get("values") or []


def result_values(caller, run):
    return caller.ask("result", run=run).get("values") or []


def effects(key):
    """Returns the events of a key without its hooks."""
    return [event for event in key.events() if event not in HOOKS]


def reports(key):
    """Returns the values that the step REPORT has seen, each time that it ran."""
    lines = key.file("events").read_text().splitlines()
    return [line.removeprefix("values=").split(",") for line in lines if line.startswith("values=")]


def logged(worker, text):
    """Returns the lines in a worker's output that contain a text."""
    return [line for line in worker.output().splitlines() if text in line]


def id_of(call_id, name, count=1):
    return str(uuid.uuid5(uuid.UUID(call_id), f"{count}:{name}"))


def last_attempt(chunks):
    """Returns the text and the values after the last restart of a stream. Nodes can join chunks of text."""
    chunks = [*itertools.takewhile(lambda chunk: chunk is not None, reversed(chunks))][::-1]
    groups = itertools.groupby(chunks, lambda chunk: isinstance(chunk, str))
    return [part for is_text, group in groups for part in (["".join(group)] if is_text else group)]


def shared_key(bed, language, prefix):
    bed.shared_worker(language, prefix)
    return bed.key_of(prefix + language)


@pytest.fixture
def key(bed, language):
    return shared_key(bed, language, "storedlive")


@pytest.fixture
def plain_key(bed, language):
    return shared_key(bed, language, "live")


@pytest.fixture
def own_key(bed):
    """A key of a class that has no worker yet."""
    return bed.key_of(unique_class("stored"))


# Names and values


@pytest.mark.parametrize("prefix", ["live", "storedlive"])
def test_later_attempt_gets_the_values_and_the_next_call_does_not(bed, language, one_caller, prefix):
    key = shared_key(bed, language, prefix)
    steps = drawn("a"), draw("x"), drawn("a"), durable("empty"), FAIL_ONCE, drawn("a")
    assert values(one_caller, key, "retried", *steps) == ["a1", "x2", "a2", "a3"]
    assert values(one_caller, key, "run", drawn("a")) == ["a4"]


def test_steps_are_found_by_name_in_another_order(one_caller, key):
    key.set_steps("first", drawn("b"), drawn("a"), drawn("gone"), step("fail", "no"))
    assert values(one_caller, key, "retried", step("include", "first"), drawn("a"), drawn("b")) == ["a1", "b1"]
    assert effects(key) == ["b", "a", "gone"]


def test_steps_run_in_parallel(one_caller, key):
    first = durable("a", step("mark", "a"), step("wait", "b"), draw("a"))
    second = durable("b", step("wait", "a"), draw("b"), step("mark", "b"))
    assert values(one_caller, key, "retried", together(first, second), FAIL_ONCE) == ["a1", "b1"]


def test_error_does_not_advance_the_count(one_caller, key):
    name = "pay é😀:1"
    failing, working = durable(name, STEP_ID, step("refuse", "no")), again(durable(name, STEP_ID, draw("a")))
    run = one_caller.ask("start", key.request("retried", caught(failing), working, caught(failing), FAIL_ONCE))
    assert result_values(one_caller, run) == ["a1", "a2", "refused sold_out no"]  # the first step now finds a value
    first, second, third = (f"id={id_of(run, name, count)}" for count in (1, 2, 3))
    assert effects(key) == [first, first, "a", second, second, "a", third]


def test_step_that_has_failed_runs_again_in_the_next_attempt(one_caller, key):
    assert values(one_caller, key, "retried", durable("a", draw("a"), FAIL_ONCE)) == ["a2"]


def test_name_can_have_256_bytes(one_caller, key):
    assert values(one_caller, key, "run", durable("é" * 128, draw("a"))) == ["a1"]
    for name in "", "é" * 128 + "x":
        assert "256" in one_caller.failure("call", key.request("run", durable(name, draw("b")))).reason
    assert effects(key) == ["a"]


def test_name_of_a_running_step_is_refused(one_caller, key):
    second = caught(step("wait", "in"), caught(durable("busy", draw("b"))), step("mark", "go"))
    first, refusal = values(one_caller, key, "run", together(durable("busy", *hold(), draw("a")), second))
    assert first == "a1" and "busy" in refusal and "another ID" in refusal and effects(key) == ["a"]


@pytest.mark.parametrize(
    ("method", "misplaced"),
    [("peek", drawn("a")), pytest.param("run", STEP_ID, marks=pytest.mark.languages("python", "go"))],
    ids=["shared", "id-outside"],
)
def test_misplaced_step_is_refused(one_caller, key, method, misplaced):
    reason = one_caller.failure("call", key.request(method, misplaced)).reason.lower()
    assert "step" in reason and "callid" not in reason.replace("_", "")  # two steps would share the ID of the call
    assert effects(key) == []


def test_step_in_a_hook_is_refused(one_caller, plain_key):
    plain_key.set_steps("load", caught(drawn("a")), draw("loaded"))
    assert values(one_caller, plain_key, "run", drawn("b")) == ["b1"]
    assert effects(plain_key) == ["loaded", "b"]


def test_method_that_returns_waits_for_its_running_step(bed, one_caller, key):
    mail = durable("mail", step("mark", "in"), step("sleep", "100"), draw("mail"))
    run = one_caller.ask("start", key.request("run", step("detach", "ended", steps=[mail]), step("wait", "in")))
    one_caller.ask("result", run=run)
    assert effects(key) == ["mail"]
    if bed.has_nodes:
        assert "mail" in bed.cluster.run("run", "steps", run)


@slow
@pytest.mark.slow_with_fakes
def test_step_that_outlives_its_method_disturbs_no_later_call(one_caller, key):
    running = step("detach", "ended", steps=[durable("a", *hold()), draw("returned")])
    late = step("detach", "refused", steps=[step("wait", "go"), drawn("late")])
    one_caller.lines(key, "run", running, late, step("wait", "in"))  # returns after the 10 s for running steps
    steps = durable("a", step("mark", "go"), step("wait", "ended"), step("wait", "refused"), draw("a")), add("1")
    assert values(one_caller, key, "retried", *steps, FAIL_ONCE) == ["a1"]
    assert "late" not in effects(key) and "returned" not in effects(key)


def test_value_that_cannot_be_stored_fails_the_first_attempt_finally(one_caller, plain_key):
    request = plain_key.request("retried", durable("a", draw("a"), step("nan")), draw("after"))
    assert one_caller.failure("call", request).code == "limpet.bad_state"
    request = plain_key.request("retried", durable("b", draw("b"), TOO_LARGE), draw("after"))
    assert one_caller.failure("call", request).code == "limpet.state_limit"
    assert effects(plain_key) == ["a", "b"]


@pytest.mark.parametrize("kind", [once, durable], ids=["at-most-once", "plain"])
def test_value_can_have_three_mib(one_caller, key, kind):
    """The probes put the text into an object, whose size depends on the language."""
    size = MAX_BYTES - 100
    steps = step("sizes", steps=[kind("a", step("big", str(size)), draw("a"))]), FAIL_ONCE
    assert (values(one_caller, key, "retried", *steps), effects(key)) == ([str(size), "2"], ["a"])
    assert str(MAX_BYTES) in one_caller.failure("call", key.request("run", kind("b", TOO_LARGE))).reason


@slow
def test_large_steps_are_loaded_in_pages(one_caller, key):
    sizes = [700_000, MAX_BYTES - 1000, 700_001, 5]
    steps = [durable("a", draw("a"), step("big", str(size))) for size in sizes]
    found = values(one_caller, key, "retried", step("sizes", steps=steps), FAIL_ONCE)
    assert (found[::2], found[1::2], effects(key)) == (["2"] * 4, [*map(str, sizes)], ["a"] * 4)


@slow
@pytest.mark.slow_with_fakes
def test_steps_of_a_call_are_limited_in_number_and_size(one_caller, key):
    many = [together(*(durable(f"n{number}") for number in range(100)))] * 99 + [durable("n", *[durable("n")] * 98)]
    error = one_caller.failure("call", key.request("run", *many, drawn("last"), drawn("extra")))
    assert (error.code, effects(key)) == ("limpet.state_limit", ["last"])
    large = [durable("a", draw("a"), step("big", "1000000"))] * 20
    assert one_caller.failure("call", key.request("retried", *large)).code == "limpet.state_limit"
    assert effects(key).count("a") == 17


# At most once


def test_step_with_at_most_once_keeps_its_value_or_its_error(one_caller, key):
    refused, failed = (caught(once(how, draw("a"), step(how, "no money"))) for how in ("refuse", "fail"))
    found = values(one_caller, key, "retried", refused, failed, once("a", draw("a")), FAIL_ONCE)
    assert (found, effects(key)) == (["refused sold_out no money", "error no money", "a3"], ["a"] * 3)


def test_stored_error_fails_each_attempt(one_caller, key):
    steps = draw("x"), once("a", draw("a"), step("fail", "no money"))
    error = one_caller.failure("call", key.request("retried", *steps))
    assert "no money" in error.reason and effects(key) == ["x", "a", "x"]


def test_function_without_an_outcome_is_interrupted_in_the_next_attempt(one_caller, key):
    run = one_caller.ask("start", key.request("retried", caught(once("a", draw("a"), TOO_LARGE)), FAIL_ONCE))
    assert (result_values(one_caller, run), effects(key)) == ([f"interrupted a {id_of(run, 'a')}"], ["a"])


def test_failed_method_waits_for_its_running_step_with_at_most_once(one_caller, key):
    paying = step("detach", "ended", steps=[once("pay", *hold(), draw("pay"))])
    key.set_steps("first", paying, step("wait", "in"), step("mark", "go"), step("fail", "no mail"))
    assert values(one_caller, key, "retried", step("include", "first"), once("pay", draw("again"))) == ["pay1"]
    assert effects(key) == ["pay"]


# State, streams and calls


@pytest.mark.parametrize("change", ["add", "edit", "timer", "cancel-timer", "publish", "destroy"])
def test_step_cannot_change_its_key(bed, language, one_caller, key, change):
    one_caller.lines(key, "run", add("old"), timer(key, "old", "1h"))
    texts = {"cancel-timer": "old", "publish": "1"}
    inner = timer(key, "new", "1h") if change == "timer" else step(change, texts.get(change, "new"))
    if change in ("add", "edit") and language in MISSES_STATE_CHANGES_OF_STEPS:
        assert one_caller.lines(key, "run", durable("a", inner))[-1] == "new"
        return
    error = one_caller.failure("call", key.request("run", durable("a", inner)))
    assert "step" in error.reason.lower() and (error.code == "limpet.bad_state" or change not in ("add", "edit"))
    assert (one_caller.lines(key, "run"), list(bed.timers(key))) == (["old"], ["old"])


def test_step_that_has_changed_the_state_does_not_run_again(language, one_caller, key):
    key.set_steps("first", caught(durable("a", draw("a"), add("new"))), FAIL_ONCE)
    [found] = values(one_caller, key, "retried", step("include", "first"), caught(drawn("a")))
    assert found == "a1" if language in MISSES_STATE_CHANGES_OF_STEPS else "limpet step forget" in found
    assert effects(key) == ["a"] and not stored_lines(one_caller, key)


def test_step_reads_the_state_while_other_branches_change_it(one_caller, key):
    slower = caught(durable("a", step("read"), *hold()), add("a"))
    faster = caught(durable("b", step("wait", "in")), add("b"), step("mark", "go"))
    found = values(one_caller, key, "run", add("1"), together(slower, faster), durable("c", step("read")))
    assert found == ["1", "1", "b", "a"]


def test_chunks_of_a_step_are_streamed_again(one_caller, key):
    talk = durable("a", draw("a"), step("stream", "é😀"), step("value", '{"n": 1}'), step("stream", "2"))
    failed = caught(once("b", draw("b"), step("stream", "3"), step("fail", "no")))
    run = one_caller.ask("start", key.request("retried", step("stream", "0"), talk, failed, FAIL_ONCE, *hold()))
    chunks = one_caller.send("stream", run=run)
    for name in "read", "in":
        key.wait_for(name)
    key.file("go").touch()
    assert last_attempt(chunks.result(WAIT_SECONDS)) == ["0é😀", {"value": {"n": 1}}, "23"]
    assert effects(key) == ["a", "b"]


def test_calls_in_a_step_take_no_position_of_the_method(bed, one_caller, key):
    account = bed.key_of(key.cls)
    inside, outside = (step("call", call=account.request("run", add(text))) for text in ("inside", "outside"))
    one_caller.lines(key, "retried", durable("a", inside, inside), outside, FAIL_ONCE)
    assert stored_lines(one_caller, account) == ["inside", "inside", "outside"]


def test_step_that_runs_again_finds_its_calls(bed, one_caller, key):
    account = bed.key_of(key.cls)
    call = step("call", call=account.request("run", add("1")))
    one_caller.lines(key, "retried", durable("a", call, FAIL_ONCE))
    assert len(stored_lines(one_caller, account)) == 1
    loop = caught(durable("a", call, step("fail", "no"))), again(durable("a", call))
    one_caller.lines(key, "run", *loop, durable("b", call))
    assert len(stored_lines(one_caller, account)) == 3


@pytest.mark.parametrize("kind", [once, durable], ids=["at-most-once", "plain"])
def test_retry_continues_a_failed_child_with_its_steps(bed, one_caller, key, kind):
    child = bed.key_of(key.cls)
    call = ask(child, kind("pay", draw("pay")), durable("receipt", STEP_ID, FAIL_ONCE))
    assert values(one_caller, key, "retried", draw("x"), call) == ["x2", "pay1"]
    paid, first, second = effects(child)
    assert (paid, first) == ("pay", second)


# Timers


@slow
def test_tries_of_a_timer_share_their_steps(one_caller, key):
    steps = durable("a", STEP_ID, draw("a")), durable("b", STEP_ID, FAIL_ONCE), add("done")
    for count in 1, 2:
        one_caller.lines(key, "run", timer(key, "t", "0s", *steps))
        wait_for_lines(one_caller, key, count)
    found = effects(key)
    assert [found.index(event) for event in found] == [0, 1, 2, 2, 4, 1, 6]


@pytest.mark.parametrize("first", [[], [step("cancel-timer", "t")]], ids=["replaced", "cancelled-and-set"])
def test_new_timer_has_no_steps_of_the_old_one(bed, one_caller, key, first):
    one_caller.lines(key, "run", timer(key, "t", "0s", drawn("a"), step("retry-after", "3600")))
    wait_for_failures(bed, one_caller, key, 1)
    one_caller.lines(key, "run", *first, timer(key, "t", "0s", drawn("a"), add("done")))
    wait_for_lines(one_caller, key, 1)
    assert effects(key) == ["a", "a"]


# Lost workers


@needs_fake
@pytest.mark.parametrize(
    ("name", "count", "stored", "expected"),
    [
        ("a", 1, True, "a b x a y"),
        ("a", 1, False, "a a b x a y"),
        ("a", 2, True, "a b x a x y"),
        ("a", 2, False, "a b x a x a y"),
        ("b", 1, False, "a b b x a y"),
        ("", 1, False, "a a b x a y"),
    ],
)
def test_fake_kills_the_worker_once_after_a_step(bed, one_caller, key, name, count, stored, expected):
    bed.kill_after_step(name, count, stored=stored)
    assert one_caller.lines(key, "run", add("1"), drawn("a"), drawn("b"), draw("x"), drawn("a"), draw("y")) == ["1"]
    assert (effects(key), key.events().count("load")) == (expected.split(), 2)


@needs_fake
def test_fake_interrupts_a_step_with_at_most_once(bed, one_caller, key):
    bed.kill_after_step("pay")
    assert values(one_caller, key, "run", once("pay", draw("a"))) == ["a1"]
    bed.kill_after_step("pay", stored=False)
    run = one_caller.ask("start", key.request("run", caught(once("pay", draw("b")))))
    assert result_values(one_caller, run) == [f"interrupted pay {id_of(run, 'pay')}"]
    bed.kill_after_step("pay", stored=False)
    error = one_caller.failure("call", key.request("retried", draw("x"), once("pay", draw("c"))))
    assert error.code == "limpet.step_interrupted" and "pay" in error.reason
    assert effects(key) == ["a", "b", "x", "c", "x"]


@slow
def test_next_worker_continues_after_a_kill(bed, language, next_language, one_caller, own_key):
    key = own_key
    waiting = durable("b", STEP_ID, *hold(), draw("b"))
    paying = caught(once("pay", draw("pay"), step("mark", "paying"), step("wait", "go")))
    with bed.worker(language, key.cls) as first:
        run = one_caller.ask("start", key.request("run", drawn("a"), together(waiting, paying), add("1")))
        for name in "in", "paying":
            key.wait_for(name)
        first.kill()
    key.file("go").touch()
    with bed.worker(language, key.cls):
        assert result_values(one_caller, run) == ["a1", "b1", f"interrupted pay {id_of(run, 'pay')}"]
    assert sorted(effects(key)) == ["a", "b", *[f"id={id_of(run, 'b')}"] * 2, "pay"]
    assert stored_lines(one_caller, key) == ["1"]


def test_cancelled_method_runs_no_further_step(one_caller, key):
    run = one_caller.ask("start", key.request("run", drawn("a"), step("mark", "in"), step("outlast"), drawn("b")))
    key.wait_for("in")
    one_caller.ask("cancel", run=run)
    one_caller.lines(key, "run")
    assert effects(key) == ["a"]


@slow
@needs_nodes
def test_frozen_worker_stops_at_its_next_step(bed, language, one_caller, own_key, tmp_path):
    key = own_key
    with bed.worker(language, key.cls) as frozen:
        run = one_caller.ask("start", key.request("run", drawn("a"), *hold(), drawn("b"), add("1")))
        key.wait_for("in")
        frozen.send_signal(signal.SIGSTOP)
        (tmp_path / key.file("go").name).touch()
        with bed.worker(language, key.cls, env={"STORE": str(tmp_path)}):
            assert result_values(one_caller, run) == ["a1", "b1"]
        key.file("go").touch()
        frozen.send_signal(signal.SIGCONT)
        assert one_caller.lines(key, "run", add("2")) == ["1", "2"]
    assert effects(key) == ["a"]


# Runs


@needs_nodes
def test_steps_are_shown_and_stay_for_a_retry_by_an_operator(bed, one_caller, key):
    run = one_caller.ask("start", key.request("run", durable("ask-the-model", draw("a")), FAIL_ONCE, add("done")))
    one_caller.failure("result", run=run)
    assert "ask-the-model" in bed.cluster.run("run", "get", run)
    bed.cluster.run("run", "retry", run)
    wait_for_lines(one_caller, key, 1)
    assert effects(key) == ["a"]


@slow
def test_history_drops_the_values_of_an_unrecorded_call(new_bed, language):
    with new_bed() as bed, bed.worker(language, "stored-unrecorded"):
        bed.cluster.run("settings", "set", "memory-runs=100")  # older runs then move to the history after 15 s
        key, caller = bed.key_of("stored-unrecorded"), bed.caller(language)
        run = caller.ask("start", key.request("retried", durable("ask-the-model", draw("secret")), FAIL_ONCE))
        assert result_values(caller, run) == ["secret1"]
        caller.ask("many", calls=[key.request("run")] * 100)
        wait_until(lambda: "secret" not in bed.cluster.run("run", "get", run, "-o", "json"), "the values were dropped")
        assert "ask-the-model" in bed.cluster.run("run", "get", run)
