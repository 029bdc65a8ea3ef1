"""Scenarios for `truncate` and `pop`. Nodes store the items of each commit in rows of their own."""

import json

import pytest
from driver import unique_class
from test_lists import (
    CLEAR,
    DESTROY,
    EACH,
    EMPTY_PAGE,
    FAIL,
    LAST,
    LENGTH,
    POP,
    append,
    fill,
    filled,
    finish,
    page_of,
    run_and_release,
    start_and_hold,
    stored_items,
    truncate,
    use,
)
from test_parking import park
from test_steps import FAIL_ONCE, caught, draw, needs_fake, needs_nodes, shared_key, together, values
from test_stored import add, hold, slow, state_of, timer, wait_for_lines
from test_watch import publish, rest_of, take


def assert_items(caller, key, items):
    """Checks a list as its instance, a shared method, a reader without a worker and a new instance see it."""
    assert values(caller, key, "run", EACH) == values(caller, key, "peek", EACH) == items
    page = page_of(caller, key, start=max(0, len(items) - 100))
    assert (page["items"], page["length"]) == (items[-100:], len(items))
    run_and_release(caller, key)
    assert values(caller, key, "run", EACH) == items


@pytest.fixture
def key(bed, language):
    return shared_key(bed, language, "storedlive")


@pytest.mark.parametrize("is_cached", [True, False], ids=["cached", "loaded"])
def test_cuts_inside_a_row_and_at_its_ends(one_caller, key, is_cached):
    for _ in range(4):
        one_caller.lines(key, "run", fill(3))
    for length in 11, 9, 5, 4, 1, 0:
        if not is_cached:
            run_and_release(one_caller, key)
        assert values(one_caller, key, "run", truncate(length), LENGTH, LAST) == [str(length), *filled(length)]
        assert values(one_caller, key, "run", LAST) == stored_items(one_caller, key) == filled(length)
    assert page_of(one_caller, key) == EMPTY_PAGE


def test_cut_across_many_rows_and_beyond_the_cache(one_caller, key):
    one_caller.ask("many", calls=[key.request("run", fill(70))] * 30)
    assert values(one_caller, key, "run", truncate(100), use("last", 2), append("new")) == ["98", "99"]
    assert_items(one_caller, key, [*filled(100), "new"])


def test_cuts_between_large_items(one_caller, key):
    one_caller.lines(key, "run", fill(7, 400_000))
    one_caller.lines(key, "run", truncate(4), fill(2, 400_000))
    one_caller.lines(key, "run", truncate(5))
    assert stored_items(one_caller, key) == filled(5, 400_000)


@pytest.mark.parametrize(
    ("steps", "items"),
    [
        ([truncate(2), append("a"), append("b")], "01ab"),
        ([append("a"), truncate(2), append("b")], "01b"),
        ([append("a"), append("b"), truncate(5)], "0123a"),
        ([truncate(3), append("a"), append("b"), truncate(4), append("c")], "012ac"),
        ([truncate(3), append("a"), truncate(1), append("b")], "0b"),
        ([truncate(1), truncate(3)], "0"),
        ([truncate(0), append("a")], "a"),
        ([truncate(2), CLEAR, append("a"), append("b"), truncate(1)], "a"),
        ([truncate(2), DESTROY, append("a")], "a"),
    ],
    ids=["then", "before", "own", "own-after", "twice", "no-undo", "all", "clear", "destroy"],
)
def test_cut_with_appends_in_the_same_call(one_caller, key, steps, items):
    one_caller.lines(key, "run", fill(4))
    assert values(one_caller, key, "run", *steps, LAST) == list(items)
    assert_items(one_caller, key, list(items))


def test_pop_returns_new_cached_and_stored_items(one_caller, key):
    run_and_release(one_caller, key, fill(3))
    one_caller.lines(key, "run", append("cached"))
    steps = append("new"), POP, POP, POP, LENGTH, append("é😀")
    assert values(one_caller, key, "run", *steps) == ["new", "cached", "2", "2"]
    assert_items(one_caller, key, ["0", "1", "é😀"])
    assert values(one_caller, key, "run", *[POP] * 4, LENGTH) == ["é😀", "1", "0", "empty", "0"]
    assert page_of(one_caller, key) == EMPTY_PAGE


def test_parallel_pops_return_different_items_and_lose_no_append(one_caller, key):
    run_and_release(one_caller, key, fill(6))
    assert sorted(values(one_caller, key, "run", together(POP, POP, POP))) == ["3", "4", "5"]
    run_and_release(one_caller, key)
    [popped] = values(one_caller, key, "run", together(POP, append("new")))
    assert (popped, stored_items(one_caller, key)) in [("2", ["0", "1", "new"]), ("new", ["0", "1", "2"])]


def test_negative_length_is_refused_with_its_value(one_caller, key):
    assert "-7" in one_caller.failure("call", key.request("run", truncate(-7))).reason


def test_only_a_cut_of_committed_items_changes_the_generation(one_caller, key):
    def generation_after(*steps):
        one_caller.lines(key, "run", *steps)
        return page_of(one_caller, key)["generation"]

    first = generation_after(fill(4))
    for steps in [truncate(4)], [truncate(99)], [fill(1), POP], [fill(3), truncate(5)]:
        assert generation_after(*steps) == first
    later = generation_after(truncate(4)), generation_after(POP), generation_after(POP, fill(1))
    assert len({first, *later}) == 4 and generation_after(fill(1)) == later[-1]
    assert_items(one_caller, key, filled(4))


def test_cut_that_removes_no_committed_item_stores_nothing(one_caller, key):
    assert values(one_caller, key, "run", truncate(0), POP, fill(2), POP, truncate(0)) == ["empty", "1"]
    assert state_of(one_caller, key) is None


def test_failed_call_cuts_nothing(one_caller, key):
    one_caller.lines(key, "run", fill(4))
    before = page_of(one_caller, key)
    refused = [timer(key, str(number), "1h") for number in range(17)]  # only the cluster counts the timers
    for ending in [FAIL], refused:
        one_caller.failure("call", key.request("run", POP, truncate(1), append("x"), LAST, *ending))
        assert values(one_caller, key, "run", LAST) == filled(4)
    one_caller.ask("cancel", run=start_and_hold(one_caller, key, "run", POP, *hold()))
    assert values(one_caller, key, "run", LAST) == filled(4) and page_of(one_caller, key) == before
    assert values(one_caller, key, "retried", POP, FAIL_ONCE) == ["3"]
    assert_items(one_caller, key, filled(3))


def test_two_lists_are_cut_independently(one_caller, key):
    one_caller.lines(key, "run", fill(4), fill(5, name="notes"))
    notes = page_of(one_caller, key, "notes")
    one_caller.lines(key, "run", truncate(3))
    assert page_of(one_caller, key, "notes") == notes
    steps = truncate(1), append("a"), use("pop", name="notes"), append("b", "notes"), add("field")
    assert values(one_caller, key, "run", *steps) == ["4"]
    assert (
        values(one_caller, key, "run", use("each", name="notes"))
        == stored_items(one_caller, key, "notes")
        == [*"0123b"]
    )
    assert_items(one_caller, key, ["0", "a"])


def test_iteration_covers_the_list_as_it_was_before_a_cut(one_caller, key):
    run_and_release(one_caller, key, fill(1100))
    cutting = use("each", steps=[truncate(1101), append("x"), truncate(5), append("new")])
    assert values(one_caller, key, "run", fill(2), cutting) == filled(1102)
    assert_items(one_caller, key, [*filled(5), "new"])


def test_shared_call_sees_no_cut_of_a_running_call(one_caller, key):
    one_caller.lines(key, "run", fill(3))
    run = start_and_hold(one_caller, key, "run", truncate(1), append("new"), *hold())
    assert values(one_caller, key, "peek", LAST) == stored_items(one_caller, key) == filled(3)
    finish(one_caller, key, run)
    assert values(one_caller, key, "peek", LAST) == ["0", "new"]


def test_shared_call_starts_again_after_a_cut(one_caller, key):
    run_and_release(one_caller, key, fill(3))
    run = start_and_hold(one_caller, key, "peek", draw("try"), *hold(), caught(LAST))
    one_caller.lines(key, "run", truncate(1), *map(append, "abc"))
    assert finish(one_caller, key, run) == ["try2", "0", "a", "b", "c"]


def test_watcher_gets_the_events_of_a_cut_and_no_reset(one_caller, key):
    one_caller.lines(key, "run", fill(3), publish("filled"))
    with one_caller.watch(key) as updates:
        one_caller.lines(key, "run", POP)
        one_caller.lines(key, "run", truncate(1), publish("cut"))
        assert take(updates, 1) == ["cut"] and stored_items(one_caller, key) == ["0"]
        assert rest_of(one_caller, key, updates) == []


def test_timer_cuts(one_caller, key):
    run_and_release(one_caller, key, fill(3), timer(key, "t", "50ms", POP, add("fired")))
    wait_for_lines(one_caller, key, 1)
    assert stored_items(one_caller, key) == filled(2)


@needs_fake
def test_pop_counts_once_although_its_result_is_lost(one_caller, key):
    one_caller.lines(key, "run", fill(3))
    assert one_caller.ask("repeat", key.request("run", POP))["values"] == ["2"]
    assert_items(one_caller, key, filled(2))


@slow
def test_pop_counts_once_although_the_worker_is_killed(bed, language, next_language, one_caller):
    key = bed.key_of(unique_class("storedlive"))
    with bed.worker(language, key.cls) as first:
        one_caller.lines(key, "run", fill(4))
        one_caller.lines(key, "run", POP)
        run = start_and_hold(one_caller, key, "run", POP, *hold(), LAST)
        first.kill()
    assert stored_items(one_caller, key) == filled(3)
    with bed.worker(next_language, key.cls):
        assert finish(one_caller, key, run) == ["2", "0", "1"]
    assert stored_items(one_caller, key) == filled(2)


@needs_nodes
def test_export_has_no_cut_items_and_an_imported_list_can_be_cut(bed, one_caller, key):
    for steps in [fill(2), append("secret")], [append("secret")], [truncate(2), append("new")]:
        one_caller.lines(key, "run", *steps)
    exported = bed.cluster.run("key", "export", f"{key.cls}/{key.key}")
    [line] = map(json.loads, exported.splitlines())
    assert line["lists"] == {"lines": {"length": 3, "items": ["0", "1", "new"]}} and "secret" not in exported
    copy = bed.key_of(key.cls)
    bed.import_keys(line | {"key": copy.key})
    assert values(one_caller, copy, "run", POP, truncate(1), append("copy")) == ["new"]
    assert (stored_items(one_caller, copy), stored_items(one_caller, key)) == (["0", "copy"], ["0", "1", "new"])


@slow
def test_list_of_a_parked_key_is_cut(new_bed, language, next_language):
    with new_bed() as bed, bed.worker(language, "storedlive"):
        key, caller = bed.key_of("storedlive"), bed.caller(next_language)
        for _ in range(3):
            caller.lines(key, "run", fill(3))
        with caller.watch(key) as updates:
            for steps, items in ([truncate(5)], "01234"), ([POP, POP, POP, append("a")], "01a"), ([fill(1)], "01a3"):
                park(bed, key)
                caller.lines(key, "run", *steps, publish(items))
                park(bed, key)
                assert (take(updates, 1), stored_items(caller, key)) == ([items], list(items))
        assert values(caller, key, "run", EACH) == list("01a3")
