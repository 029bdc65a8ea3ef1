"""Scenarios that count the requests for the first and the last call of a key on its worker.

They have their own cluster, whose metrics count only their requests.
"""

import re

import pytest
from driver import step, wait_until
from test_lists import LAST, append, run_and_release
from test_stored import add, stored_lines
from test_watch import cursor_after, say, take

pytestmark = pytest.mark.needs_nodes

MAX_SENT_BYTES = 16 << 10


@pytest.fixture(scope="module")
def bed(new_bed):
    with new_bed() as started:
        yield started


def count(bed, method):
    """Returns the number of requests with a method so far."""
    pattern = rf'^limpet_calls_total{{.*method="[^"]*\b{method}"}} (\d+)$'
    return sum(map(int, re.findall(pattern, bed.metrics(1), re.MULTILINE)))


def count_after(bed, caller, key, method):
    """Like `count`. A node caches its metrics, so this waits until they include a later request."""
    reads = count(bed, "GetState")
    stored_lines(caller, key)
    wait_until(lambda: count(bed, "GetState") > reads, "the metrics were current")
    return count(bed, method)


@pytest.mark.parametrize(("size", "loads"), [(MAX_SENT_BYTES - 1000, 0), (MAX_SENT_BYTES, 1)])
def test_small_state_comes_with_the_assignment(bed, language, one_caller, size, loads):
    bed.shared_worker(language, "storedlive")
    key, caller = bed.key_of(f"storedlive{language}"), one_caller
    cursor = cursor_after(caller, key, *say("1"))
    run_and_release(caller, key, add("é"), step("grow", str(size)), append("item"))
    before, lines = count_after(bed, caller, key, "LoadState"), ["1", "é", "x" * size]

    first = caller.ask("call", key.request("run", LAST, step("cursor")))
    assert (first["lines"], first["values"]) == (lines, ["item"])
    assert first["cursor"] == cursor
    assert caller.lines(key, "run", *say("2")) == [*lines, "2"]
    with caller.watch(key, after=first["cursor"]) as updates:
        assert take(updates, 1) == ["2"]
    run_and_release(caller, key)
    assert caller.lines(key, "peek") == [*lines, "2"]
    assert count_after(bed, caller, key, "LoadState") - before == 2 * loads


@pytest.mark.parametrize(("prefix", "free_runs"), [("storedbare", 0), ("stored", 1)])
def test_only_an_instance_with_hooks_needs_a_free_run(bed, language, one_caller, prefix, free_runs):
    bed.shared_worker(language, prefix)
    key, caller = bed.key_of(prefix + language), one_caller
    caller.lines(key, "run", add("a"))
    caller.lines(key, "run", add("b"), release=True)
    lines = caller.lines(key, "run", add("c"))  # it waits until the key has left
    assert lines == (["a", "b", "c"] if free_runs else ["a:1", "b:2", "c:1"])
    assert key.events().count("close") == free_runs
    assert len(bed.ask("run", "list", "--workflow", f"{key.cls}-free")) == free_runs
