"""Scenarios for what an earlier attempt, an older version or a restore leaves behind."""

import json
import os
import signal

import pytest
from driver import probe, step, wait_until
from test_live import new_key, start_long_call
from test_stored import add, slow, stored_data, stored_lines

pytestmark = pytest.mark.needs_nodes

TAKEN_BACK = "has taken this attempt back"


@slow
def test_worker_cancels_an_attempt_that_has_completed_elsewhere(bed, language, next_language, one_caller, tmp_path):
    key = new_key(bed, "stored")
    with bed.worker(language, key.cls) as frozen:
        run = start_long_call(one_caller, key, add("once"))
        frozen.send_signal(signal.SIGSTOP)
        (tmp_path / key.file("go").name).touch()  # only the second worker sees this file
        with bed.worker(next_language, key.cls, env={"STORE": str(tmp_path)}):
            assert one_caller.ask("result", run=run)["lines"] == ["once"]
        frozen.send_signal(signal.SIGCONT)
        wait_until(lambda: TAKEN_BACK in frozen.output(), "the worker cancelled the attempt")
        assert one_caller.lines(key, "run", add("next")) == ["once", "next"]


@slow
@pytest.mark.parametrize("has_identity", [False, True])
def test_worker_registers_its_methods_again_after_a_restore(new_bed, language, has_identity, tmp_path):
    agent = [
        os.environ["LIMPET_BIN"],
        "agent",
        "--state=disk",
        "--identity",
        "one",
        "--data-dir",
        str(tmp_path / "agent"),
        "--",
    ]
    command = [*(agent if has_identity else []), *probe(language)]
    with new_bed() as bed:
        caller, key = bed.caller(language), new_key(bed, "storedlive")
        with bed.worker(language, key.cls, command=command, env={"WITHOUT_ONCE": "1"}):
            caller.lines(key, "run", add("saved"))
            bed.cluster.run("snapshot", "save", str(tmp_path / "backup"))
        with bed.worker(language, key.cls, command=command) as worker:
            start_long_call(caller, key, add("lost"))
            bed.cluster.run("snapshot", "restore", str(tmp_path / "backup"), "--yes")
            wait_until(lambda: f"{key.cls}.once" in bed.cluster.run("workflow", "list"), "the method was registered")
            wait_until(lambda: TAKEN_BACK in worker.output(), "the worker cancelled the attempt")
            assert caller.lines(key, "once", add("new")) == ["saved", "new"]


@slow
def test_older_worker_that_registers_last_does_not_make_calls_recorded(new_bed, language):
    with new_bed() as bed, bed.worker(language, "stored-unrecorded"):
        key = bed.key_of("stored-unrecorded")
        with bed.worker("python", key.cls, env={"RECORDED": "1"}):
            pass
        bed.caller(language).lines(key, "run", add("secret"))
        [call] = json.loads(bed.cluster.run("run", "list", "--workflow", f"{key.cls}.run", "-o", "json"))
        assert call["refuses_retry"]  # only because it isn't recorded


def test_imported_timer_does_not_repeat_a_method_with_at_most_once(bed, language, one_caller):
    bed.shared_worker(language, "storedlive")
    key = bed.key_of(f"storedlive{language}")
    steps = [step("note", "paid"), step("fail-once"), add("paid")]
    timer = {"name": "t", "method": "once", "argument": steps, "due": "2020-01-01T00:00:00Z"}
    line, call_ids = {"class": key.cls, "key": key.key, "timers": [timer]}, set()
    for _ in range(2):
        bed.import_keys(line)
        [halted] = wait_until(lambda: [t for t in stored_data(bed, key)["timers"] if t["failures"]], "it failed")
        assert "at most once" in halted["problem"] and "retry" not in halted and key.events().count("paid") == 1
        call_ids.add(halted["call_id"])
        line = json.loads(bed.cluster.run("key", "export", f"{key.cls}/{key.key}"))
        one_caller.ask("delete", key.request("run"))
    assert call_ids == {line["timers"][0].pop("call_id")}
    bed.import_keys(line)
    wait_until(lambda: stored_lines(one_caller, key) == ["paid"], "the timer completed")
