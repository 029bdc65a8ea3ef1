"""Scenarios about the times, log lines and stack traces that the tools show for a call."""

import re
import time

import pytest
from differences import LOGS_IN_CLOSE
from driver import probe, step, unique_class, wait_until

pytestmark = pytest.mark.needs_nodes

HOLD_MICROSECONDS = 30_000


def hold():
    time.sleep(HOLD_MICROSECONDS / 1e6)


def finished(bed, run):
    """Waits for the end of a run, and returns the answer of `limpet run get`."""

    def read():
        answer = bed.ask("run", "get", run)
        return answer if answer["run"]["call"].get("times") else None

    return wait_until(read, "the run ended")


def times_of(bed, run):
    times = finished(bed, run)["run"]["call"]["times"]
    return tuple(int(times.get(f"{part}_us", 0)) for part in ("load", "method", "save"))


def assert_logged(bed, run, want):
    def read():
        return re.findall(r"(?:in \w+|line \d+)$", bed.cluster.run("run", "logs", run), re.MULTILINE)

    wait_until(lambda: len(read()) >= len(want), "all lines were stored")
    assert read() == want


def check_calls(bed, key, caller):
    key.file("log").touch()
    key.file("hold-load").touch()
    first = caller.ask("start", key.request("saved", step("mark", "in"), step("wait", "go"), step("log", "2")))
    key.wait_for_event("load")
    hold()
    key.file("hold-load").unlink()
    key.wait_for("in")
    hold()
    key.file("go").touch()
    load, method, save = times_of(bed, first)
    assert load >= HOLD_MICROSECONDS and method >= HOLD_MICROSECONDS and save > 0
    assert_logged(bed, first, ["in load", "line 0", "line 1", "in save"])

    shared = caller.ask("start", key.request("peek", step("log", "1")))
    assert [part > 0 for part in times_of(bed, shared)] == [False, True, False]
    assert_logged(bed, shared, ["line 0"])

    retried = caller.ask("start", key.request("retried", step("log", "10"), step("fail", "no")))
    assert [part > 0 for part in times_of(bed, retried)] == [False, True, False]
    assert_logged(bed, retried, 2 * [f"line {number}" for number in range(10)])


def check_free_run(bed, key, language):
    selection = ["--workflow", f"{key.cls}-free", "--key", f"{key.cls}/{key.key}"]
    [free] = wait_until(lambda: bed.ask("run", "list", *selection), "the free run began")
    assert [part > 0 for part in times_of(bed, free["id"])] == [False, False, True]
    assert_logged(bed, free["id"], ["in save", "in close"] if language in LOGS_IN_CLOSE else ["in save"])


def test_runs_have_their_times_and_log_lines(bed, language, one_caller):
    bed.shared_worker(language, "live")
    key = bed.key_of(f"live{language}")
    check_calls(bed, key, one_caller)
    one_caller.lines(key, "run", release=True)
    check_free_run(bed, key, language)


@pytest.mark.slow
@pytest.mark.parametrize("has_agent", [False, True], ids=["direct", "agent"])
def test_times_and_log_lines_arrive_until_the_worker_stops(bed, language, one_caller, has_agent, tmp_path):
    key = bed.key_of(unique_class("live"))
    agent = (
        [bed.cluster.program, "agent", "--state=disk", "--data-dir", str(tmp_path), "--no-gossip", "--"]
        if has_agent
        else []
    )
    with bed.worker(language, key.cls, command=[*agent, *probe(language)]):
        check_calls(bed, key, one_caller)
    check_free_run(bed, key, language)


def test_commit_and_failed_load_have_their_times(bed, language, key, one_caller):
    key.file("fail-load").touch()
    failed = one_caller.ask("start", key.request("run"))
    assert [part > 0 for part in times_of(bed, failed)] == [True, False, True]  # close follows a failed load

    bed.shared_worker(language, "stored")
    request = bed.key_of(f"stored{language}").request("run", step("add", "1"))
    assert [part > 0 for part in times_of(bed, one_caller.ask("start", request))] == [True, True, True]
    assert [part > 0 for part in times_of(bed, one_caller.ask("start", request))] == [False, True, True]


def test_stack_has_only_frames_of_the_probe(bed, language, key, one_caller):
    run = one_caller.ask("start", key.request("run", step("exit") if language == "go" else step("fail", "no")))
    [task] = finished(bed, run)["tasks"]
    files = re.findall(r'([\w.]+\.(?:py|m?js|go))(?:", line |:)\d+', task["error"])
    assert set(files) in ({"probe.py"}, {"probe.mjs"}, {"worker.go", "steps.go"}) and "node:" not in task["error"]
