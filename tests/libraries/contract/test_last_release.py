"""Scenarios with an earlier release. scripts/older-libraries.sh runs them, and puts its folder into LIMPET_RELEASE.

The script selects the scenarios whose names end with of_0_1_0 or of_0_3_0 only for that release, which lacks their
features, and those whose names end with since_0_2_0 or since_0_3_0 for that release and all later ones.
"""

import json
import os
import subprocess
from pathlib import Path

import pytest
from driver import WAIT_SECONDS, probe, step, unique_class
from test_lists import LAST, LENGTH, POP, fill, truncate
from test_steps import (
    FAIL_ONCE,
    STEP_ID,
    caught,
    draw,
    drawn,
    durable,
    effects,
    id_of,
    result_values,
    shared_key,
    together,
    values,
)
from test_stored import add, convert_to_stored, hold, stored_lines, timer, wait_for_failures, wait_for_lines
from test_yielding_steps import yielding

pytestmark = [pytest.mark.needs_nodes, pytest.mark.last_release]


@pytest.fixture
def release():
    return Path(os.environ["LIMPET_RELEASE"])


@pytest.fixture
def old_probe(language, release):
    """Go has none, because its probe doesn't compile with the old SDK. Python's takes its place."""
    return probe("python" if language == "go" else language, release / "sdk")


def test_old_and_new_workers_serve_one_class_through_a_deploy_and_back(bed, language, old_probe):
    key = bed.key_of(unique_class())
    callers = bed.caller(language), bed.new_caller(language, command=old_probe)
    want = []

    def use():
        for caller in callers:
            want.append(str(len(want)))
            run = caller.ask("start", key.request("saved", step("add", want[-1]), step("count", "3")))
            assert caller.ask("stream", run=run) == ["0", "1", "2"]
            assert caller.ask("result", run=run)["lines"] == want
            assert caller.failure("call", key.request("run", step("fail", "no"))).reason.endswith("no")

    with bed.worker(language, key.cls, command=old_probe) as old:
        use()
        with bed.worker(language, key.cls) as new:
            use()
            assert old.stop() == 0
            use()
            with bed.worker(language, key.cls, command=old_probe):
                assert new.stop() == 0
                use()
    assert key.events().count("load") == 3


def test_retry_after_an_upgrade_gets_the_call_of_the_old_worker(bed, language, old_probe):
    if language == "go":  # its keys for children are unchanged code, and differ from Python's
        old_probe = probe("go")
    key, inner, caller = bed.key_of(unique_class()), bed.key(language), bed.caller(language)
    call = step("call", call=inner.request("run", step("add", "é")))
    with bed.worker(language, key.cls, command=old_probe) as old:
        run = caller.ask("start", key.request("run", call, call, step("mark", "in"), step("wait", "go")))
        key.wait_for("in")
        old.kill()
    key.file("go").touch()
    with bed.worker(language, key.cls):
        caller.ask("result", run=run)
    assert caller.lines(inner, "run") == ["é", "é"]


def test_binary_data_is_not_misread_by_a_worker_of_0_1_0(bed, language, old_probe):
    key = bed.key_of(unique_class())
    with bed.worker(language, key.cls, command=old_probe):
        assert bed.caller("typescript").failure("reverse", key.request("reverse") | {"argument": "00ff"}).kind == "call"


@pytest.mark.parametrize("agent", ["none", "old", "new"])
def test_new_library_works_with_old_nodes_and_agents(new_bed, language, release, agent, monkeypatch, tmp_path):
    programs = {"new": os.environ["LIMPET_BIN"], "old": str(release / "limpet")}
    monkeypatch.setenv("LIMPET_BIN", programs["old"])
    prefix = [programs[agent], "agent", "--data-dir", str(tmp_path), "--no-gossip", "--"] if agent != "none" else []
    command = [*prefix, *probe(language)]
    with new_bed(parks_soon=False) as bed, bed.worker(language, "both", command=command) as worker:
        key, inner, caller = bed.key_of("both"), bed.key_of("both", "/"), bed.caller(language)
        call = step("call", call=inner.request("run", step("block", "1"), step("add", "inner")))
        run = caller.ask("start", key.request("saved", step("add", "1"), step("count", "50"), call))
        assert caller.ask("stream", run=run) == [str(number) for number in range(50)]
        assert caller.ask("result", run=run)["inner"] == ["inner"]
        assert len(bed.ask("run", "list", "--parent", run)) == 1
        assert caller.ask("reverse", key.request("reverse") | {"argument": "00ff"}) == "ff00"
        assert isinstance(bed.post(key, "reverse", '{"data": "abcd"}')[1]["output"].get("data"), str | dict)
        failure = caller.failure("call", key.request("run", step("refuse", "no")))
        assert (failure.code, failure.reason) == ("sold_out", "no")
        assert bed.post(key, "run", '[{"do": "refuse", "text": "no"}]')[1]["error"] == "no"
        assert caller.failure("call", key.request("short", step("wait", "never"))).code == "limpet.timeout"
        assert "bytes" in caller.failure("call", key.request("run", step("large"))).reason
        if release.name == "0.1.0":
            check_missing_features(bed, worker, caller, key, inner, run)
        else:
            assert caller.ask("instance", run=run)["is_new"]
            run = caller.ask("start", key.request("run", step("value", "[1]")))
            assert caller.ask("stream", run=run) == [{"value": [1]}]
            once = key.request("run", step("add", "once")) | {"idempotency_key": "1"}
            assert caller.ask("call", once) == caller.ask("call", once)
        assert worker.stop() == 0
        assert inner.stored() == ["inner"]


def check_missing_features(bed, worker, caller, key, inner, run):
    """Checks how today's library copes with the features that nodes of release 0.1.0 lack."""
    assert caller.failure("call", key.request("run", step("value", "[1]"))).kind == "call"
    assert caller.failure("instance", run=run).kind == "other"
    assert "too old" in caller.failure("call", key.request("run"), idempotency_key="1").reason
    key.file("late-save").touch()
    caller.failure("call", key.request("saved"))
    assert caller.lines(key, "saved") == ["1"] and "too old to renew a fence" in worker.output()
    # These nodes let a client start the free workflow.
    free = {"space": inner.cls, "key": inner.key, "fence": str(2**53 - 1), "reason": "idle"}
    assert "only the cluster" in bed.http("POST", "call/both-free", json.dumps(free))[1]["error"]


@pytest.mark.parametrize("cls", ["stored", "stored-unrecorded", "live"])
def test_class_with_new_features_is_refused_by_nodes_of_0_1_0(new_bed, language, release, cls, monkeypatch):
    monkeypatch.setenv("LIMPET_BIN", str(release / "limpet"))
    with new_bed(parks_soon=False) as bed:
        command, env = [*probe(language), "worker", cls, "1"], {"PATH": os.environ["PATH"], **bed.cluster.env}
        worker = subprocess.run(command, env=env, capture_output=True, text=True, timeout=WAIT_SECONDS, check=False)
        assert worker.returncode != 0 and "newer nodes" in worker.stdout + worker.stderr
        assert bed.ask("worker", "list") == []
        assert bed.caller(language).failure("state", bed.key_of(cls).request("run")).kind == "other"


def test_new_features_fail_clearly_or_work_with_nodes_of_0_3_0(new_bed, language, release, monkeypatch):
    monkeypatch.setenv("LIMPET_BIN", str(release / "limpet"))
    with new_bed() as bed, bed.worker(language, "live,storedlive"):
        key, caller = bed.key_of("storedlive"), bed.caller(language)
        assert "upgrade" in caller.failure("call", key.request("run", durable("tool", drawn("pay")))).reason.lower()
        assert "upgrade" in caller.failure("calls", key.request("run")).reason.lower() and effects(key) == []
        assert values(caller, key, "retried", yielding(draw("a"), draw("b")), FAIL_ONCE) == ["a1", "b1"]

        caller.lines(key, "run", fill(3))
        assert caller.failure("call", key.request("run", truncate(1))).code == "limpet.bad_state"
        assert values(caller, key, "run", fill(1), POP, LAST, truncate(0), LENGTH) == ["3", "0", "1", "2", "0"]

        run = caller.ask("start", bed.key_of("live").request("run", step("flood", "9"), draw("end")))
        assert [len(chunk) for chunk in caller.ask("stream", run=run)] == [2**20] * 7
        assert result_values(caller, run) == ["end1"]


def test_old_and_new_workers_share_a_stored_key_since_0_2_0(bed, language, old_probe):
    key, caller = bed.key_of(f"stored{unique_class()}"), bed.caller(language)
    for number, command in enumerate([old_probe, probe(language), old_probe]):
        with bed.worker(language, key.cls, command=command):
            lines = caller.ask("call", key.request("run", step("add", str(number))))["lines"]
    assert lines == ["0", "1", "2"]


def test_deploy_makes_a_class_of_the_last_release_stored(bed, language, old_probe):
    convert_to_stored(bed, language, old_probe)


@pytest.fixture(params=["upgrade", "downgrade"])
def workers(request, language, release):
    """The commands of two workers with steps: the first begins the work, and the second finishes it."""
    old = [str(release / ".cache/probe")] if language == "go" else probe(language, release / "sdk")
    return (old, probe(language)) if request.param == "upgrade" else (probe(language), old)


@pytest.mark.parametrize("by_timer", [False, True], ids=["call", "timer"])
def test_other_release_finishes_the_steps_of_a_killed_worker_since_0_3_0(bed, language, workers, by_timer):
    key, caller = bed.key_of(unique_class("stored")), bed.caller(language)
    ledger, other = (shared_key(bed, language, "stored") for _ in range(2))

    def book(text, where=ledger):
        return step("call", call=where.request("run", add(text)))

    declined = caught(durable("card", step("fail", "no")))  # only today's worker stores this error
    before = book("1"), book("1"), together(book("2"), book("2", other)), declined, drawn("pay")
    steps = *before, durable("pay", STEP_ID, book("3"), *hold(), book("3")), book("4"), add("done")
    with bed.worker(language, key.cls, command=workers[0]) as first:
        run = caller.ask("start", key.request("run", *([timer(key, "t", "0s", *steps)] if by_timer else steps)))
        key.wait_for("in")
        call_id = bed.timers(key)["t"]["call_id"] if by_timer else run
        first.kill()
    key.file("go").touch()
    with bed.worker(language, key.cls, command=workers[1]):
        wait_for_lines(caller, key, 1)
    assert effects(key) == ["pay", *[f"id={id_of(call_id, 'pay', 2)}"] * 2]
    assert (stored_lines(caller, ledger), stored_lines(caller, other)) == (["1", "1", "2", "3", "3", "4"], ["2"])


def test_other_release_makes_the_next_try_of_a_timer_since_0_3_0(bed, language, workers):
    key, ledger, caller = bed.key_of(unique_class("stored")), shared_key(bed, language, "stored"), bed.caller(language)
    paying = durable("pay", STEP_ID, step("call", call=ledger.request("run", add("1"))), step("include", "try"))
    key.set_steps("try", step("retry-after", "8"))  # enough time to stop the first worker
    with bed.worker(language, key.cls, command=workers[0]):
        caller.lines(key, "run", timer(key, "t", "0s", drawn("plan"), paying, add("done")))
        wait_for_failures(bed, caller, key, 1)
        call_id = bed.timers(key)["t"]["call_id"]
    with bed.worker(language, key.cls, command=workers[1]):
        wait_for_lines(caller, key, 1)
    assert (effects(key), stored_lines(caller, ledger)) == (["plan", *[f"id={id_of(call_id, 'pay')}"] * 2], ["1"])
