"""Scenarios in which a method blocks its worker for longer than the nodes wait for the report of a start."""

import pytest
from driver import step
from test_steps import draw, effects

# Python's probe blocks with the interpreter's lock, so no other thread could send a report.
pytestmark = [pytest.mark.slow, pytest.mark.needs_nodes, pytest.mark.languages("typescript", "go")]

BLOCK = step("block", "4")


@pytest.fixture(scope="module")
def impatient_bed(new_bed):
    with new_bed(tls="mtls") as bed:  # the thread that reports during a block makes connections of its own
        bed.cluster.run("settings", "set", "delivery-timeout=2s")
        yield bed


@pytest.fixture
def bed(impatient_bed):
    return impatient_bed


def test_method_that_blocks_beyond_its_timeout_runs_once(one_caller, key):
    assert one_caller.failure("call", key.request("short", draw("a"), BLOCK)).code == "limpet.timeout"
    one_caller.lines(key, "run")
    assert effects(key) == ["a"]


def test_calls_of_other_keys_run_once_before_and_during_a_block(bed, language, one_caller, key):
    before, during = bed.key(language), bed.key(language)
    runs = [one_caller.ask("start", key.request("run", step("mark", "in"), step("wait", "go"), draw("a"), BLOCK))]
    key.wait_for("in")
    key.file("go").symlink_to(before.file("begun"))  # so the block begins a few milliseconds after the next call
    runs.append(one_caller.ask("start", before.request("run", draw("b"), step("mark", "begun"), step("wait", "go"))))
    key.wait_for_event("a")
    runs.append(one_caller.ask("start", during.request("run", draw("c"))))
    before.file("go").touch()
    for run in runs:
        one_caller.ask("result", run=run)
    assert [effects(one) for one in (key, before, during)] == [["a"], ["b"], ["c"]]
