"""Scenarios in which a save fails, or a key can't leave through a free run."""

import contextlib
import http.client
import json
import re
import signal
import socket

import pytest
from differences import FAKE_REPORTS_HARMLESS_FAILED_SAVES
from driver import probe, step, unique_class, unsaved_line


def add(text):
    return step("add", text)


@pytest.fixture
def key(bed):
    return bed.key_of(unique_class("fenced"))


def deliver_late_write(key):
    key.file("deliver").touch()
    key.wait_for("delivered")


@pytest.mark.parametrize(
    "has_agent", [False, pytest.param(True, marks=[pytest.mark.slow, pytest.mark.needs_nodes])], ids=["direct", "agent"]
)
def test_late_write_of_a_failed_save_erases_nothing(bed, language, one_caller, key, has_agent, tmp_path):
    agent = (
        [bed.cluster.program, "agent", "--state=disk", "--data-dir", str(tmp_path), "--no-gossip", "--"]
        if has_agent
        else []
    )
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
        second = one_caller.ask("call", key.request("run", add("2")))
        assert second["lines"] == ["1", "2"] and int(second["fence"]) > int(first["fence"])
        one_caller.lines(key, "saved", add("3"))
        deliver_late_write(key)
        assert key.stored() == ["1", "2", "3"]
        assert key.events() == ["load", "save", "save", "close", "load", "save", "save"]
        assert "without being saved" not in worker.output()


def test_method_without_save_runs_while_the_store_fails(bed, language, one_caller, key):
    with bed.worker(language, key.cls) as worker:
        one_caller.lines(key, "run", add("1"))
        key.file("fail-save").touch()
        one_caller.failure("call", key.request("saved", add("never")))
        assert one_caller.lines(key, "run", add("2")) == ["1", "2"]
        key.file("fail-save").unlink()
        assert (worker.stop(), key.stored()) == (0, ["1", "2"])


@pytest.mark.slow
@pytest.mark.needs_nodes
def test_operator_sees_a_key_that_cannot_be_saved_and_gives_it_up(bed, language, one_caller, key):
    name, others = f"{key.cls}/{key.key}", [bed.key_of(key.cls) for _ in range(3)]
    with bed.worker(language, key.cls) as worker:
        one_caller.lines(key, "run", add("1"))
        key.file("fail-save").touch()
        for other in others:  # the last one first evicts the key, and then another one
            assert one_caller.lines(other, "run", add("x")) == ["x"]
        waiting = one_caller.ask("start", key.request("run", add("2")))
        assert "KEY_STUCK" in bed.cluster.run("events", "--type", "key", "-o", "json")
        assert "without being saved" not in worker.output()
        [cure] = set(re.findall(r"`limpet (run cancel \S+ --discard-state)`", bed.cluster.run("explain", waiting)))
        assert cure in bed.cluster.run("key", "get", name)
        assert name in bed.cluster.run("key", "list", "--state", "stuck", "-o", "json")
        assert "Saving keeps failing for 1 key" in bed.cluster.run("class", "get", key.cls)
        bed.cluster.run(*cure.split())
        assert one_caller.ask("result", run=waiting)["lines"] == ["2"]
        assert unsaved_line(worker, key)
        key.file("fail-save").unlink()


def test_instance_without_changes_raises_no_alarm(bed, language, one_caller, key):
    with bed.worker(language, key.cls, drain_seconds=1) as worker:
        one_caller.lines(key, "saved", add("1"))
        key.file("fail-save").touch()
        assert worker.stop() == (1 if bed.differs(FAKE_REPORTS_HARMLESS_FAILED_SAVES) else 0)
        assert key.events()[:3] == ["load", "save", "save"] and "without being saved" not in worker.output()


@pytest.mark.needs_nodes
def test_saved_call_that_fails_during_the_stop_loses_nothing(bed, language, one_caller, key):
    idle = bed.key_of(key.cls)
    with bed.worker(language, key.cls) as worker:
        for one in key, idle:
            one_caller.lines(one, "run", add("1"))
        one_caller.ask("start", key.request("saved", add("2"), step("mark", "in"), step("wait", "go"), step("fail")))
        key.wait_for("in")
        worker.send_signal(signal.SIGTERM)
        idle.wait_for_event("close")
        key.file("go").touch()
        assert (worker.process.wait(45), key.stored()) == (0, ["1"])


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
            run = caller.ask("start", busy.request("run", add("1"), step("mark", "in"), step("wait", "go"), add("2")))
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
            assert run in json.loads(busy.file("json").read_text())["last_call"]


@pytest.mark.slow
def test_rescued_call_takes_effect_once(new_bed, language):
    with new_bed() as bed:
        key = bed.key_of(unique_class("fenced"))
        with bed.worker(language, key.cls) as worker:
            bed.caller(language).ask("start", key.request("run", step("mark", "in"), step("wait", "go"), add("1")))
            key.wait_for("in")
            bed.cluster.run("lab", "kill", "node-1")
            worker.send_signal(signal.SIGTERM)
            key.file("go").touch()
            assert worker.process.wait(45) == 0
        bed.cluster.run("lab", "restart", "node-1")
        with bed.worker(language, key.cls):  # the cluster has got no report of the call, and sends it again
            assert bed.caller(language).lines(key, "run") == ["1"]


@pytest.mark.needs_nodes
def test_method_that_the_stop_interrupts_is_not_saved(bed, language, one_caller, key):
    with bed.worker(language, key.cls, drain_seconds=1) as worker:
        run = one_caller.ask("start", key.request("run", add("half"), step("mark", "in"), step("wait", "never")))
        key.wait_for("in")
        assert worker.stop() == 1
        assert "save" not in key.events() and unsaved_line(worker, key)
    one_caller.ask("cancel", run=run)


@pytest.mark.parametrize("calling", ["method", "save"])
@pytest.mark.needs_nodes
def test_only_worker_serves_the_calls_of_its_own_keys_while_it_stops(bed, language, one_caller, calling):
    cls = unique_class()
    key, known, new = (bed.key_of(cls) for _ in range(3))
    calls = [step("call", call=inner.request("run", add("inner"))) for inner in (known, new)]
    steps = [step("mark", "in"), step("wait", "go"), *calls, add("2")]
    with bed.worker(language, cls) as worker:
        one_caller.lines(known, "run", add("1"))
        one_caller.lines(key, "run", add("1"))
        if calling == "method":
            one_caller.ask("start", key.request("run", *steps))
            key.wait_for("in")
        else:
            key.set_steps("save", *steps)
        worker.send_signal(signal.SIGTERM)
        known.wait_for_event("close")
        key.file("go").touch()
        assert worker.process.wait(45) == 0
        assert [one.stored() for one in (key, known, new)] == [["1", "2"], ["1", "inner"], ["inner"]]


@pytest.mark.slow
def test_save_can_call_a_new_key_while_its_worker_stops(bed, language, one_caller, key):
    inner = bed.key_of(key.cls)
    with bed.worker(language, key.cls) as worker:
        one_caller.lines(key, "run", add("1"))
        key.set_steps("save", step("call", call=inner.request("run", add("inner"))))
        assert (worker.stop(), key.stored(), inner.stored()) == (0, ["1"], ["inner"])
        assert key.events() == inner.events() == ["load", "save", "close"]


@pytest.mark.slow
def test_restore_leaves_instances_that_are_logged_or_rescued(new_bed, language, tmp_path):
    with new_bed() as bed:
        caller, cls = bed.caller(language), unique_class()
        replaced, stale, clean, fenced = *(bed.key_of(cls) for _ in range(3)), bed.key_of(unique_class("fenced"))
        with bed.worker(language, cls) as worker, bed.worker(language, fenced.cls) as fenced_worker:
            bed.cluster.run("snapshot", "save", str(tmp_path / "backup"))
            for key in replaced, stale, clean, fenced:
                caller.lines(key, "saved" if key is clean else "run", add("1"))
            bed.cluster.run("snapshot", "restore", str(tmp_path / "backup"), "--yes")
            assert caller.lines(replaced, "run") == []
            assert "higher fence" in unsaved_line(worker, replaced)
            assert (worker.stop(), fenced_worker.stop()) == (1, 0)
            assert unsaved_line(worker, stale) and "not saved: 1" in worker.output()
            assert fenced.stored() == ["1"]


@pytest.mark.needs_nodes
def test_metrics_of_a_python_worker_count_unsaved_instances(bed, key):
    """Go has no health server, and TypeScript's metrics need a package that the tests don't install."""
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    health = {"ENABLED": "true", "BIND_ADDRESS": "127.0.0.1", "PORT": str(port)}
    with bed.worker("python", key.cls, env={f"HATCHET_CLIENT_WORKER_HEALTHCHECK_{k}": v for k, v in health.items()}):
        bed.caller("python").failure("call", key.request("saved", step("fail")))
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
            connection.request("GET", "/metrics")
            assert b"\nlimpet_worker_unsaved_instances_total 1\n" in connection.getresponse().read()
