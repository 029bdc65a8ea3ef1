"""Scenarios about the way to the cluster: settings, TLS, and nodes that fail. The caller has the worker's language."""

import os
import signal
import time

import pytest
from differences import FINDS_NODES, GIVES_UP
from driver import probe, step, wait_until

pytestmark = pytest.mark.needs_nodes


def node_of(bed, worker):
    return bed.ask("worker", "get", worker.id)["worker"]["node"]


def signal_node(bed, node, number):
    os.kill(int((bed.cluster.data_dir / f"{node}.pid").read_text()), number)


def test_program_needs_only_the_url_and_the_token(bed, language, key):
    caller = bed.new_caller(language, {"LIMPET_URL": bed.cluster.url, "LIMPET_TOKEN": bed.cluster.token})
    assert caller.lines(key, "run", step("add", "1")) == ["1"]


def test_program_needs_no_variable_beside_limpet_dev(bed, language, key, tmp_path):
    (tmp_path / ".limpet-dev").symlink_to(bed.cluster.data_dir)
    assert bed.new_caller(language, {}, cwd=tmp_path).lines(key, "run", step("add", "1")) == ["1"]


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "frozen"])
def test_worker_and_caller_leave_a_failed_node_and_lose_nothing(new_bed, language, fault):
    """Both know only this node, and learn the others. The cluster also requires certificates of clients."""
    with new_bed(nodes=3, tls="mtls") as bed:
        key, first = (
            bed.key_of("moving"),
            bed.cluster.env["HATCHET_CLIENT_HOST_PORT"].removeprefix("ipv4:").split(",")[0],
        )
        only_first = {"HATCHET_CLIENT_HOST_PORT": first}
        caller = bed.new_caller(language, bed.cluster.env | (only_first if language in FINDS_NODES else {}))
        with bed.worker(language, key.cls, env=only_first) as worker:
            assert node_of(bed, worker) == "node-1"
            steps = step("add", "1"), step("count", "100"), step("wait", "go"), step("count", "100")
            run = caller.ask("start", key.request("run", *steps))
            stream = caller.send("stream", run=run)
            key.wait_for("read")
            signal_node(bed, "node-1", fault)
            try:
                key.file("go").touch()
                assert caller.lines(key, "run", step("add", "2")) == ["1", "2"]
                assert stream.result(45) == [str(number) for number in range(100)] * 2
                assert worker.stop() == 0
            finally:
                signal_node(bed, "node-1", signal.SIGCONT) if fault == signal.SIGSTOP else None
            assert key.events() == ["load", "save", "close"]


@pytest.mark.slow
def test_caller_finds_a_node_through_the_url_if_the_node_of_its_token_is_dead(new_bed, language):
    with new_bed(nodes=3) as bed:
        key = bed.key(language)
        env = {"LIMPET_URL": bed.cluster.url, "LIMPET_TOKEN": bed.cluster.token}
        env["LIMPET_ADDR"] = bed.cluster.env["HATCHET_CLIENT_HOST_PORT"].removeprefix("ipv4:")
        if language in FINDS_NODES:
            env["LIMPET_ADDR"] = env["LIMPET_ADDR"].split(",")[0]
        bed.cluster.run("lab", "kill", "node-1")
        assert bed.new_caller(language, env).lines(key, "run", step("add", "1")) == ["1"]


@pytest.mark.slow
def test_text_and_result_survive_an_outage_of_the_whole_cluster(new_bed, language):
    with new_bed() as bed:
        key, caller = bed.key(language), bed.caller(language)
        run = caller.ask("start", key.request("run", step("mark", "in"), step("wait", "go"), step("count", "200")))
        stream = caller.send("stream", run=run)
        key.wait_for("in")
        bed.cluster.run("lab", "kill", "node-1")
        key.file("go").touch()
        if language in GIVES_UP:
            assert "may have started" in caller.failure("call", key.request("run")).reason
        else:
            time.sleep(16)
        bed.cluster.run("lab", "restart", "node-1")
        assert stream.result(45) == [str(number) for number in range(200)]
        assert caller.ask("result", run=run)["lines"] == []
        assert key.events() == ["load"]


@pytest.mark.slow
def test_worker_stays_with_its_agent_after_a_late_heartbeat(bed, language, one_caller, tmp_path):
    """The nodes refuse heartbeats that don't come from the agent. So a worker that turns to them loses its lease."""
    key = bed.key_of(f"late-{language}")
    agent = [bed.cluster.program, "agent", "--state=disk", "--data-dir", str(tmp_path), "--no-gossip", "--"]
    with bed.worker(language, key.cls, command=[*agent, *probe(language)]) as worker:
        assert one_caller.lines(key, "run", step("add", "1")) == ["1"]
        for number, seconds in (signal.SIGSTOP, 6), (signal.SIGCONT, 20):
            worker.process.send_signal(number)
            time.sleep(seconds)
        assert one_caller.lines(key, "run", step("add", "2")) == ["1", "2"]
        assert key.events() == ["load"]


@pytest.mark.slow
def test_worker_stops_if_its_token_is_revoked(bed, language, tmp_path):
    token = bed.ask("token", "create", "--role", "worker", "--out", str(tmp_path / "token"))
    with bed.worker(language, "revoked", env={"HATCHET_CLIENT_TOKEN": (tmp_path / "token").read_text()}) as worker:
        bed.cluster.run("token", "revoke", token["id"], "--yes")
        wait_until(lambda: worker.process.poll() is not None, "the worker stopped")
        assert worker.process.returncode == 1 and "revoked" in worker.output()
