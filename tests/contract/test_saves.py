"""Scenarios in which a save fails, or a key can't leave through a free run."""

import signal

import pytest
from driver import probe, step, unique_class, unsaved_line


def add(text):
    return step("add", text)


@pytest.fixture
def key(bed):
    return bed.key_of(unique_class("fenced"))


def deliver_late_write(key):
    key.file("deliver").touch()
    key.wait_for("delivered")


@pytest.mark.parametrize("has_agent", [False, True], ids=["direct", "agent"])
def test_late_write_of_a_failed_save_erases_nothing(bed, language, one_caller, key, has_agent, tmp_path):
    agent = [bed.cluster.program, "agent", "--data-dir", str(tmp_path), "--no-gossip", "--"] if has_agent else []
    with bed.worker(language, key.cls, command=[*agent, *probe(language)]) as worker:
        key.file("late-save").touch()
        one_caller.failure("call", key.request("saved", add("failed")))
        assert one_caller.lines(key, "saved", add("1")) == ["1"]
        deliver_late_write(key)
        assert key.stored() == ["1"]
        one_caller.lines(key, "run", add("2"))
        assert worker.stop() == 0  # the failed call was before the stop
        assert key.stored() == ["1", "2"]
        assert key.events() == ["load", "save", "close", "load", "save", "save", "close"]


def test_failed_save_of_earlier_changes_keeps_the_instance(bed, language, one_caller, key):
    with bed.worker(language, key.cls) as worker:
        first = one_caller.ask("call", key.request("run", add("1")))
        key.file("late-save").touch()
        assert "not answered" in one_caller.failure("call", key.request("saved", add("never"))).reason
        assert one_caller.ask("call", key.request("run", add("2"))) == first | {"lines": ["1", "2"]}
        assert int(one_caller.ask("call", key.request("saved", add("3")))["fence"]) > int(first["fence"])
        deliver_late_write(key)
        assert key.stored() == ["1", "2", "3"]
        assert key.events() == ["load", "save", "save", "close", "load", "save"]
        assert "without being saved" not in worker.output()


def test_instance_without_changes_raises_no_alarm(bed, language, one_caller, key):
    with bed.worker(language, key.cls, drain_seconds=1) as worker:
        one_caller.lines(key, "saved", add("1"))
        key.file("fail-save").touch()
        assert worker.stop() == 0
        assert key.events()[:3] == ["load", "save", "save"] and "without being saved" not in worker.output()


def test_fenced_class_is_saved_if_the_cluster_is_gone(new_bed, language):
    with new_bed() as bed:
        caller, cls = bed.caller(language), unique_class("fenced")
        idle, busy, other = bed.key_of(cls), bed.key_of(cls), bed.key_of(unique_class())
        with (
            bed.worker(language, cls, drain_seconds=3600) as fenced,
            bed.worker(language, other.cls, drain_seconds=1) as unfenced,
        ):
            for key in idle, other:
                caller.lines(key, "run", add("1"))
            caller.ask("start", busy.request("run", add("1"), step("mark", "in"), step("wait", "go"), add("2")))
            busy.wait_for("in")
            bed.cluster.run("lab", "kill", "node-1")
            for worker in fenced, unfenced:
                worker.send_signal(signal.SIGTERM)
            idle.wait_for("json")
            assert busy.events() == ["load"]
            busy.file("go").touch()
            assert [worker.process.wait(45) for worker in (fenced, unfenced)] == [0, 1]
            assert (idle.stored(), busy.stored()) == (["1"], ["1", "2"])
            assert idle.events() == busy.events() == ["load", "save", "close"]
            assert other.events() == ["load", "close"] and "stopped" in unsaved_line(unfenced, other)


def test_method_that_the_stop_interrupts_is_not_saved(bed, language, one_caller, key):
    with bed.worker(language, key.cls, drain_seconds=1) as worker:
        run = one_caller.ask("start", key.request("run", add("half"), step("mark", "in"), step("wait", "never")))
        key.wait_for("in")
        assert worker.stop() == 1
        assert "save" not in key.events() and unsaved_line(worker, key)
    one_caller.ask("cancel", run=run)
