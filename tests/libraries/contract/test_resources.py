"""Scenarios for the resources of classes, and for the worker that gets a key after a failed load.

A probe's class has the resource gpu if its name contains "sized". With real nodes, the scenarios of a language share
two workers with one slot each. Keys of earlier scenarios don't matter, because they are evicted first.
"""

import contextlib
import functools
import re
from typing import NamedTuple

import pytest
from driver import WAIT_SECONDS, step, wait_until
from limpet.testing import WorkerProcess

PREFIXES = "sized", "storedsized", "moving", "storedmoving"
SMALL_TOTAL, LARGE_TOTAL = "4", "24.3009"  # the large total counts as 24.3


class Workers(NamedTuple):
    small: WorkerProcess
    large: WorkerProcess


@pytest.fixture(scope="module")
def workers_of():
    with contextlib.ExitStack() as cleanup:

        @functools.cache
        def start(bed, language):
            classes = ",".join(prefix + language for prefix in PREFIXES)
            workers = (bed.worker(language, classes, env={"GPU": total}) for total in (SMALL_TOTAL, LARGE_TOTAL))
            return Workers(*map(cleanup.enter_context, workers))

        yield start


@pytest.fixture
def workers(bed, language, workers_of):
    """Is None with a fake, whose worker is given no resource."""
    if bed.has_nodes:
        return workers_of(bed, language)
    for prefix in "sized", "storedsized":
        bed.shared_worker(language, prefix)
    return None


@pytest.fixture
def new_key(bed, language, workers):
    """Returns a function that creates a key. Only the class with the prefix "sized" reads the amount."""

    def create(amount=None, prefix="sized"):
        key = bed.key_of(prefix + language)
        if amount is not None:
            key.file("amount").write_text(str(amount))
        return key

    return create


def use(caller, *keys):
    """Calls the keys in this order, without retries, and returns the amounts that their instances see."""
    return [float(caller.ask("call", key.request("run", step("amount")))["values"][0]) for key in keys]


def task_of(bed, run):
    [task] = bed.ask("run", "get", run)["tasks"]
    return task


def test_instance_knows_its_amount_before_rounding(one_caller, new_key):
    keys = new_key(2.5001), new_key(prefix="storedsized")
    assert use(one_caller, *keys, *keys) == [2.5001, 14] * 2
    assert [key.events() for key in keys] == [["load"], ["load"]]


@pytest.mark.needs_nodes
def test_key_goes_where_it_fits_without_a_retry(bed, one_caller, workers, new_key):
    busy, key = new_key(5), new_key(14)
    running = one_caller.send("call", busy.request("run", step("mark", "began"), step("wait", "go")))
    busy.wait_for("began")
    runs = [one_caller.ask("start", key.request("run", step("add", text))) for text in "123"]
    key.wait_for("asked")  # by the small worker, which has the only free slot
    busy.file("go").touch()
    running.result(WAIT_SECONDS)
    assert [one_caller.ask("result", run=run)["lines"] for run in runs] == [["1"], ["1", "2"], ["1", "2", "3"]]
    assert task_of(bed, runs[0])["worker"] == workers.large.id
    assert (key.events(), busy.events()) == (["load"], ["load"])
    assert key.key not in workers.small.output()


@pytest.mark.needs_nodes
def test_just_enough_of_the_longest_idle_keys_close_before_the_load(one_caller, new_key):
    kept, first, second, large = new_key(8), new_key(8), new_key(8), new_key(14)
    for key in second, large:
        key.share_events_with(first)
    use(one_caller, kept, first, second, kept, large)
    assert first.events() == ["load", "load", "save", "close", "save", "close", "load"]
    assert kept.events() == ["load"]


@pytest.mark.needs_nodes
def test_load_that_hangs_after_its_call_frees_its_amount_with_its_key(bed, language, one_caller, new_key):
    hanging, other = new_key(14), new_key(14)
    if language == "go":  # Go ends a Load only through its context
        hanging.set_steps("load", step("wait", "never"))
    else:
        hanging.file("hold-load").touch()
    run = one_caller.ask("start", hanging.request("run"))
    hanging.wait_for_event("load")
    one_caller.ask("cancel", run=run)
    assert use(one_caller, other) == [14] and hanging.events() == ["load", "close"]


@pytest.mark.needs_nodes
def test_two_classes_share_a_resource(one_caller, new_key):
    plain, stored = new_key(14), new_key(prefix="storedsized")
    stored.share_events_with(plain)
    for text in "12":
        lines = [one_caller.lines(key, "run", step("add", text)) for key in (plain, stored)]
    assert lines == [["1", "2"], ["1", "2"]]
    plain_life = ["load", "save", "close"]
    assert plain.events() == [*plain_life, "load", "close", *plain_life, "load"]


@pytest.mark.needs_nodes
def test_key_that_fits_nowhere_waits_and_evicts_nothing(bed, one_caller, new_key):
    resident, huge, later = new_key(14), new_key(30.5), new_key(10)
    use(one_caller, resident)
    run = one_caller.ask("start", huge.request("run"))
    wait_until(lambda: task_of(bed, run).get("why_code") == "KEY_TOO_LARGE", "the key was too large")
    assert {"30.5", "24.3"} <= set(re.findall(r"\d+\.\d+", bed.cluster.run("explain", run)))
    use(one_caller, later)  # the waiting key has neither a slot nor a reservation
    assert (resident.events(), huge.events()) == (["load"], [])
    one_caller.ask("cancel", run=run)


@pytest.mark.needs_nodes
def test_amounts_are_rounded_up_and_totals_down_to_thousandths(one_caller, new_key):
    first, second = new_key(8.2), new_key(16.1)  # 16.1 * 1000 is 16100.000000000002
    use(one_caller, first, second, first)
    assert (first.events(), second.events()) == (["load"], ["load"])
    use(one_caller, new_key(16.1001))
    assert first.events() == second.events() == ["load", "save", "close"]


def test_function_that_fails_is_a_failed_load(one_caller, new_key):
    key = new_key()
    reason = one_caller.failure("call", key.request("run")).reason
    assert key.key in reason and "no size" in reason
    for amount in "0", "-2.5", "NaN", "2e12":
        key.file("amount").write_text(amount)
        reason = one_caller.failure("call", key.request("run")).reason
        assert key.key in reason and "gpu" in reason
        assert amount != "-2.5" or amount in reason  # the languages print the others differently
    assert "load" not in key.events()
    key.file("amount").write_text("1")
    assert use(one_caller, key) == [1]


@pytest.mark.needs_nodes
@pytest.mark.parametrize("prefix", ["sized", "moving", "storedmoving"])
def test_key_moves_to_the_other_worker_after_a_failed_load(bed, one_caller, workers, new_key, prefix):
    for key in [new_key(0.001, prefix) for _ in range(3)]:  # a single key could move by chance
        key.file("fail-load").write_text("error")
        run = one_caller.ask("start", key.request("retried"))
        one_caller.ask("result", run=run)
        [failed] = wait_until(lambda key=key: [w for w in workers if key.key in w.output()], "the failure was logged")
        assert task_of(bed, run)["worker"] != failed.id
        assert key.events() == ["load", "close", "load"]


@pytest.mark.needs_nodes
def test_key_returns_after_a_failed_load_if_it_fits_no_other_worker(bed, one_caller, workers, new_key):
    key = new_key(24)
    key.file("fail-load").write_text("error")
    run = one_caller.ask("start", key.request("retried"))
    one_caller.ask("result", run=run)
    assert task_of(bed, run)["worker"] == workers.large.id
    assert key.events() == ["load", "close", "load"]


@pytest.mark.needs_fake
def test_fake_has_no_limit(one_caller, new_key):
    keys = new_key(10**12), new_key(10**12), new_key(prefix="storedsized")
    assert use(one_caller, *keys, *keys) == [10**12, 10**12, 14] * 2
    assert [key.events() for key in keys] == [["load"]] * 3
