"""Scenarios in which a worker stops, dies or misbehaves. Each has workers of its own."""

import re
import signal
import time

import pytest
from differences import FAKE_CLOSES_AFTER_A_KILL
from driver import probe, step, unique_class, unsaved_line, wait_until


@pytest.fixture
def key(bed):
    return bed.key_of(unique_class())


@pytest.mark.needs_nodes
def test_sigterm_finishes_the_running_call_and_hands_over(bed, language, next_language, one_caller, key):
    with bed.worker(language, key.cls) as first:
        running = one_caller.ask("start", key.request("run", step("mark", "in"), step("wait", "go"), step("add", "1")))
        key.wait_for("in")
        first.send_signal(signal.SIGTERM)
        first.send_signal(signal.SIGTERM)  # wrappers pass on a signal that the whole group has received
        wait_until(lambda: bed.ask("worker", "get", first.id)["worker"]["mode"] == "draining", "the drain began")
        waiting = one_caller.ask("start", key.request("run", step("add", "2")))
        key.file("go").touch()
        assert first.process.wait(45) == 0
        assert key.events() == ["load", "save", "close"]
        assert language == "go" or "waiting for tasks" in first.output()  # Go logs only to a given logger
        assert "hatchet" not in first.output().lower() and "🪓" not in first.output()
    with bed.worker(next_language, key.cls):
        assert [one_caller.ask("result", run=run)["lines"] for run in (running, waiting)] == [["1"], ["1", "2"]]


def test_key_that_cannot_be_saved_makes_the_exit_status_1(bed, language, one_caller, key):
    with bed.worker(language, key.cls, drain_seconds=5) as worker:
        one_caller.lines(key, "run")
        key.file("fail-save").touch()
        assert worker.stop() == 1
        assert re.fullmatch("load( save)+ close", " ".join(key.events()))
        assert "not saved: 1" in worker.output() or not bed.has_nodes  # the last line of a worker's process
        assert unsaved_line(worker, key)


@pytest.mark.needs_nodes
def test_drain_timeout_ends_a_save_that_hangs(bed, language, one_caller, key):
    with bed.worker(language, key.cls, drain_seconds=1) as worker:
        one_caller.lines(key, "run")
        key.file("hold-save").touch()
        assert worker.stop() == 1
        assert "not saved: 1" in worker.output()


@pytest.mark.needs_nodes
def test_later_second_signal_stops_at_once(bed, language, one_caller, key):
    with bed.worker(language, key.cls, drain_seconds=3600) as worker:
        one_caller.lines(key, "run")
        key.file("hold-save").touch()
        while worker.process.poll() is None:
            worker.send_signal(signal.SIGINT)
            time.sleep(0.1)
        assert worker.process.returncode == 1
        assert language == "go" or unsaved_line(worker, key)  # Go's program handles the signals


@pytest.mark.slow_with_fakes
def test_call_with_save_counts_once_although_its_worker_is_killed(bed, language, next_language, one_caller, key):
    with bed.worker(language, key.cls) as first:
        key.file("hold-save").touch()
        run = one_caller.ask("start", key.request("saved", step("add", "once")))
        key.wait_for("json")
        first.kill()
    key.file("hold-save").unlink()
    with bed.worker(next_language, key.cls):
        assert one_caller.ask("result", run=run)["lines"] == one_caller.lines(key, "run") == ["once"]


@pytest.mark.slow
@pytest.mark.parametrize("method", ["run", "saved"])
def test_killed_worker_loses_unsaved_changes_and_its_call_starts_again(bed, language, one_caller, method):
    key, idle = (bed.key_of(cls) for cls in [unique_class("fenced")] * 2)
    with bed.worker(language, key.cls) as first:
        one_caller.lines(key, "saved", step("add", "saved"))
        one_caller.lines(idle, "run", step("add", "lost"))
        run = one_caller.ask("start", key.request(method, step("add", "1"), step("mark", "in"), step("wait", "go")))
        key.wait_for("in")
        first.kill()
    key.file("go").touch()
    with bed.worker(language, key.cls):
        assert one_caller.ask("result", run=run)["lines"] == ["saved", "1"]
        assert one_caller.lines(idle, "run") == []
        assert idle.events() == (["load", "close", "load"] if bed.differs(FAKE_CLOSES_AFTER_A_KILL) else ["load"] * 2)


@pytest.mark.needs_nodes
def test_exit_in_a_method_fails_only_its_call(bed, language, one_caller, key):
    with bed.worker(language, key.cls) as worker:
        one_caller.lines(key, "run", step("add", "kept"))
        assert one_caller.failure("call", key.request("run", step("exit"))).kind == "call"
        assert worker.stop() == 0
        assert key.stored() == ["kept"]


@pytest.mark.needs_nodes
def test_agent_lets_the_worker_save_its_keys(bed, language, one_caller, key, tmp_path):
    agent = [bed.cluster.program, "agent", "--state=disk", "--data-dir", str(tmp_path), "--no-gossip", "--"]
    with bed.worker(language, key.cls, command=[*agent, *probe(language)]) as worker:
        run = one_caller.ask("start", key.request("run", step("add", "1"), step("count", "3")))
        assert one_caller.ask("stream", run=run) == ["0", "1", "2"]
        assert worker.stop() == 0
        assert key.stored() == ["1"]


@pytest.mark.slow
@pytest.mark.needs_nodes
def test_blocked_worker_keeps_its_lease(bed, language, one_caller, key):
    with bed.worker(language, key.cls):
        assert one_caller.lines(key, "run", step("add", "1"), step("block", "24")) == ["1"]
        assert one_caller.lines(key, "run") == ["1"]
        assert key.events() == ["load"]


@pytest.mark.slow
@pytest.mark.needs_nodes
def test_frozen_worker_loses_its_keys_and_never_saves_them(bed, language, next_language, one_caller, key):
    with bed.worker(language, key.cls) as frozen:
        one_caller.lines(key, "run", step("add", "lost"))
        frozen.send_signal(signal.SIGSTOP)
        with bed.worker(next_language, key.cls):
            # The frozen worker gets this call too, and may execute it later. Only a fence could refuse its save=True.
            assert one_caller.lines(key, "run", step("add", "new")) == ["new"]
            frozen.send_signal(signal.SIGCONT)
        assert one_caller.lines(key, "run") == key.stored() == ["new"]
