"""Scenarios with the previous release. scripts/previous-release.sh builds it in LIMPET_RELEASE, and runs them."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from driver import probe, step, unique_class
from test_steps import (
    STEP_ID,
    caught,
    drawn,
    durable,
    effects,
    id_of,
    shared_key,
    together,
)
from test_stored import add, convert_to_stored, hold, stored_lines, timer, wait_for_failures, wait_for_lines

pytestmark = [pytest.mark.needs_nodes, pytest.mark.previous_release]


@pytest.fixture
def release():
    return Path(os.environ["LIMPET_RELEASE"])


@pytest.fixture
def old_probe(language, release):
    """The command of the release's own probe. So these scenarios can use only the steps that it knows."""
    [script] = release.glob("tests/**/contract/probe.py")
    return {
        "python": ["env", f"PYTHONPATH={release / 'sdk/python'}", sys.executable, str(script)],
        "typescript": ["node", str(release / "sdk/typescript/test/programs/probe.mjs")],
        "go": [str(release / ".cache/probe")],
    }[language]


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


def test_worker_refuses_the_nodes_of_the_previous_release(new_bed, language, release, monkeypatch):
    monkeypatch.setenv("LIMPET_BIN", str(release / "limpet"))
    with new_bed() as bed:
        command, env = [*probe(language), "worker", "both", "1"], {**os.environ, **bed.cluster.env, **bed.env}
        ended = subprocess.run(command, env=env, capture_output=True, text=True, timeout=60, check=False)
    assert ended.returncode != 0 and "upgrade the nodes first" in ended.stdout + ended.stderr


@pytest.mark.parametrize(("agent", "library"), [("old", "new"), ("new", "old")], ids=["old agent", "old library"])
def test_libraries_and_agents_can_be_mixed(new_bed, language, release, old_probe, agent, library, tmp_path):
    programs = {"new": os.environ["LIMPET_BIN"], "old": str(release / "limpet")}
    prefix = [programs[agent], "agent", "--state=disk", "--data-dir", str(tmp_path), "--no-gossip", "--"]
    command = [*prefix, *(old_probe if library == "old" else probe(language))]
    with new_bed() as bed, bed.worker(language, "both", command=command) as worker:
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
        assert caller.ask("instance", run=run)["is_new"]
        run = caller.ask("start", key.request("run", step("value", "[1]")))
        assert caller.ask("stream", run=run) == [{"value": [1]}]
        once = key.request("run", step("add", "once")) | {"idempotency_key": "1"}
        assert caller.ask("call", once) == caller.ask("call", once)
        assert worker.stop() == 0
        assert inner.stored() == ["inner"]


def test_old_and_new_workers_share_a_stored_key(bed, language, old_probe):
    key, caller = bed.key_of(f"stored{unique_class()}"), bed.caller(language)
    for number, command in enumerate([old_probe, probe(language), old_probe]):
        with bed.worker(language, key.cls, command=command):
            lines = caller.ask("call", key.request("run", step("add", str(number))))["lines"]
    assert lines == ["0", "1", "2"]


def test_deploy_makes_a_class_of_the_previous_release_stored(bed, language, old_probe):
    convert_to_stored(bed, language, old_probe)


@pytest.fixture(params=["upgrade", "downgrade"])
def workers(request, language, old_probe):
    """The commands of two workers with steps: the first begins the work, and the second finishes it."""
    return (old_probe, probe(language)) if request.param == "upgrade" else (probe(language), old_probe)


@pytest.mark.parametrize("by_timer", [False, True], ids=["call", "timer"])
def test_other_release_finishes_the_steps_of_a_killed_worker(bed, language, workers, by_timer):
    key, caller = bed.key_of(unique_class("stored")), bed.caller(language)
    ledger, other = (shared_key(bed, language, "stored") for _ in range(2))

    def book(text, where=ledger):
        return step("call", call=where.request("run", add(text)))

    declined = caught(durable("card", step("fail", "no")))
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


def test_other_release_makes_the_next_try_of_a_timer(bed, language, workers):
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
