"""Scenarios for stored lists. A key that was released has no cached items, so its reads reach the cluster."""

import pytest
from driver import step, unique_class, wait_until
from test_steps import FAIL_ONCE, MAX_BYTES, MIB, caught, draw, durable, effects, result_values, shared_key, values
from test_stored import add, hold, slow, state_of, stored_lines, timer, wait_for_lines


def use(operation, *arguments, name="lines", steps=()):
    return step("list", f"{name} {operation} {' '.join(map(str, arguments))}", steps=steps)


def append(text, name="lines"):
    return use("append", text, name=name)


def fill(count, size=0, name="lines"):
    return use("fill", count, size, name=name)


def truncate(length, name="lines"):
    return use("truncate", length, name=name)


def filled(count, size=0):
    """Returns the items that `fill` adds to an empty list."""
    return [str(position).ljust(size, "x") for position in range(count)]


CLEAR, POP, LENGTH, EACH, LAST = use("clear"), use("pop"), use("length"), use("each"), use("last", 50)
DESTROY, FAIL = step("destroy"), step("fail", "no")
EMPTY_PAGE = {"items": [], "length": 0, "generation": ""}


def page_of(caller, key, name="lines", **options):
    page = caller.ask("list", key.request("run"), name=name, **options)
    return page | {"items": page["items"] or []}  # Go can have a nil slice


def stored_items(caller, key, name="lines", **options):
    return page_of(caller, key, name, **options)["items"]


def run_and_release(caller, key, *steps):
    closed = key.events().count("close")
    caller.lines(key, "run", *steps, release=True)
    wait_until(lambda: key.events().count("close") > closed, "the key had left")


def start_and_hold(caller, key, method, *steps):
    """Starts a call whose steps contain `hold`, and returns its run when it waits there."""
    run = caller.ask("start", key.request(method, *steps))
    key.wait_for("in")
    return run


def finish(caller, key, run):
    key.file("go").touch()
    return result_values(caller, run)


@pytest.fixture
def key(bed, language):
    return shared_key(bed, language, "storedlive")


# Reads


def test_awkward_texts_stay_the_same(caller, key):
    texts = ["", '<b>&"\\\n\0\u2028é😀', "3", 'a","b', " null "]
    assert page_of(caller, key) == EMPTY_PAGE
    assert values(caller, key, "run", *map(append, texts), LAST) == values(caller, key, "run", LAST) == texts
    run_and_release(caller, key, add("field"), append("note", "notes"))
    assert values(caller, key, "run", LAST) == stored_items(caller, key) == texts
    assert (stored_lines(caller, key), stored_items(caller, key, "notes")) == (["field"], ["note"])


def test_reads_join_stored_cached_and_new_items(one_caller, key):
    run_and_release(one_caller, key, fill(4))
    one_caller.lines(key, "run", fill(2))
    reads = [(0, 0), (1, 2), (5, 2), (7, 5), (8, 1), (99, 1), (3, 4), (0, 5000)]
    steps = [*(use("read", *read) for read in reads), *(use("last", count) for count in (0, 1, 3, 5000))]
    found = values(one_caller, key, "run", fill(2), *(one for read in steps for one in (read, LENGTH)))
    assert "".join(found).split("8") == [
        "",
        "12",
        "56",
        "7",
        "",
        "",
        "3456",
        "01234567",
        "",
        "7",
        "567",
        "01234567",
        "",
    ]


@pytest.mark.parametrize("change", [append("3"), CLEAR], ids=["append", "clear"])
@pytest.mark.parametrize("is_cached", [True, False], ids=["cached", "loaded"])
def test_change_of_one_list_keeps_the_items_of_another(one_caller, key, change, is_cached):
    first = append("1"), append("a", "notes"), append("b", "notes")
    one_caller.lines(key, "run", *first) if is_cached else run_and_release(one_caller, key, *first)
    one_caller.lines(key, "run", change)
    lines = [] if change is CLEAR else ["1", "3"]
    reads = use("length", name="notes"), use("last", 5, name="notes"), use("each", name="notes"), LAST
    for method in "peek", "run":
        assert values(one_caller, key, method, *reads) == ["2", "a", "b", "a", "b", *lines]
    found = values(one_caller, key, "run", append("c", "notes"), use("read", 1, 5, name="notes"), LAST)
    assert found == ["b", "c", *lines] and values(one_caller, key, "run", LAST) == lines
    assert (stored_items(one_caller, key), stored_items(one_caller, key, "notes")) == (lines, ["a", "b", "c"])


def test_reads_follow_pages_of_many_items(one_caller, key):
    run_and_release(one_caller, key, fill(2100))
    items = filled(2100)
    for read, want in (EACH, items), (use("read", 50, 1500), items[50:1550]), *[(use("last", 1200), items[900:])] * 2:
        assert values(one_caller, key, "run", read) == want
    assert stored_items(one_caller, key) == items[:100]
    for start in 1000, 2000, 2100, 9000:
        page = page_of(one_caller, key, start=start, limit=1000)
        assert (page["items"], page["length"]) == (items[start : start + 1000], 2100)


def test_reads_follow_pages_of_large_items(one_caller, key):
    for _ in range(2):
        one_caller.lines(key, "run", fill(2, 400_000))
    assert values(one_caller, key, "run", LAST) == stored_items(one_caller, key) == filled(4, 400_000)


@pytest.mark.parametrize("change", [[], [CLEAR], [DESTROY]], ids=["append", "clear", "destroy"])
def test_iteration_covers_the_list_as_it_began(one_caller, key, change):
    run_and_release(one_caller, key, fill(1100))
    assert values(one_caller, key, "run", fill(2), use("each", steps=[*change, append("new")])) == filled(1102)
    assert values(one_caller, key, "run", use("last", 2)) == (["new"] if change else ["1101", "new"])


def test_bad_numbers_are_refused_with_their_values(one_caller, key):
    for read in use("last", -7), use("read", -7, 1), use("read", 0, -7):
        assert "-7" in one_caller.failure("call", key.request("run", read)).reason
    for name, value in ("start", -7), ("limit", -7), ("limit", 1001):
        reason = one_caller.failure("list", key.request("run"), name="lines", **{name: value}).reason
        assert name in reason.lower() and str(value) in reason


# Changes


def test_clear_changes_the_generation_and_an_append_does_not(one_caller, key):
    pages = []
    for steps in [append("1")], [append("2"), use("clear", name="notes")], [append("x"), CLEAR, append("3")], [CLEAR]:
        run_and_release(one_caller, key, *steps)
        pages.append(page_of(one_caller, key))
        assert values(one_caller, key, "run", LAST) == pages[-1]["items"]
    assert [page["items"] for page in pages] == [["1"], ["1", "2"], ["3"], []]
    assert pages[0]["generation"] == pages[1]["generation"] != pages[2]["generation"] and pages[3] == EMPTY_PAGE


def test_instance_reads_the_generations_that_it_has_begun(one_caller, key):
    for first, steps in ("a", []), ("b", [CLEAR]):
        one_caller.lines(key, "run", *steps, append(first), fill(1100))  # more items than the cache holds
        one_caller.lines(key, "run", add(first), fill(1))
        assert values(one_caller, key, "run", draw(first), use("read", 0, 1)) == [f"{first}1", first]
    assert key.events() == ["load", "a", "b"]


def test_call_that_changes_no_item_stores_nothing(one_caller, key):
    assert values(one_caller, key, "run", fill(0), CLEAR, append("x"), CLEAR, LAST, EACH, LENGTH) == ["0"]
    assert state_of(one_caller, key) is None


def test_failed_attempts_leave_no_items(one_caller, key):
    assert values(one_caller, key, "retried", append("1"), FAIL_ONCE, LAST) == ["1"]
    refused = [timer(key, str(number), "1h") for number in range(17)]  # only the cluster counts the timers
    for change in [], [CLEAR], [DESTROY]:
        for ending in [FAIL], refused:
            one_caller.failure("call", key.request("run", *change, append("x"), append("x", "notes"), LAST, *ending))
            assert values(one_caller, key, "peek", LAST) == values(one_caller, key, "run", LAST) == ["1"]
    one_caller.lines(key, "run", append("2"))
    assert values(one_caller, key, "run", LAST) == stored_items(one_caller, key) == ["1", "2"]
    assert page_of(one_caller, key, "notes") == EMPTY_PAGE


def test_cancelled_call_leaves_no_items(one_caller, key):
    one_caller.ask("cancel", run=start_and_hold(one_caller, key, "run", append("x"), *hold()))
    assert values(one_caller, key, "run", append("1"), LAST) == stored_items(one_caller, key) == ["1"]


def test_timer_reads_and_appends(one_caller, key):
    run_and_release(one_caller, key, fill(2), timer(key, "t", "50ms", EACH, fill(1), add("fired")))
    wait_for_lines(one_caller, key, 1)
    assert stored_items(one_caller, key) == filled(3)


def test_destroy_empties_all_lists_and_keeps_later_items(one_caller, key):
    one_caller.lines(key, "run", append("old"), append("old", "notes"))
    steps = append("x"), DESTROY, use("length", name="notes"), append("new"), LAST
    assert values(one_caller, key, "run", *steps) == ["0", "new"]
    assert values(one_caller, key, "run", LAST) == stored_items(one_caller, key) == ["new"]
    assert page_of(one_caller, key, "notes") == EMPTY_PAGE
    one_caller.lines(key, "run", append("x"), DESTROY)
    assert (state_of(one_caller, key), page_of(one_caller, key)) == (None, EMPTY_PAGE)


def test_call_can_add_three_mib_to_all_lists_together(one_caller, key):
    most = fill(1, MAX_BYTES - len('"""é"'.encode()))
    assert one_caller.failure("call", key.request("run", most, append("€", "notes"))).code == "limpet.state_limit"
    too_many = caught(fill(2, name="notes"))  # its first item would fit
    [refusal] = values(one_caller, key, "run", most, too_many, append("é", "notes"))
    assert str(MAX_BYTES) in refusal and stored_items(one_caller, key, "notes") == ["é"]
    assert values(one_caller, key, "run", most, CLEAR, most, LENGTH) == ["1"]  # cleared items don't count
    assert values(one_caller, key, "run", most, truncate(1), most, LENGTH) == ["2"]  # nor do cut ones


def test_item_of_three_mib_is_read_in_a_page_of_its_own(bed, one_caller, key):
    size = MAX_BYTES - len('""')
    for steps in [append("a")], [fill(1, size)], [append("b")]:
        run_and_release(one_caller, key, *steps)
    assert values(one_caller, key, "run", step("sizes", steps=[EACH, LAST])) == ["1", str(size), "1"] * 2
    assert stored_items(one_caller, key) == ["a", "1".ljust(size, "x"), "b"]
    if bed.has_nodes:
        page = bed.http("GET", f"state/{key.cls}/{key.key}?list=lines&start=1")[1]
        assert ([len(item) for item in page["items"]], page["next"]) == ([size], 2)


def test_full_state_moves_into_a_list(language, one_caller, key):
    room = MIB - len(f'lines["1",""]{language}0nested{{"{language}":""}}{language}_blobs[]')
    one_caller.lines(key, "run", add("1"), step("grow", str(room)))
    for text in "23":
        assert one_caller.lines(key, "run", use("move"), append(text)) == []
    assert stored_items(one_caller, key) == ["1", "x" * room, "2", "3"]


# Shared calls, steps and hooks


def test_shared_call_sees_no_changes_of_a_running_call(one_caller, key):
    run_and_release(one_caller, key, fill(2))
    run = start_and_hold(one_caller, key, "run", CLEAR, append("new"), *hold(), LAST)
    assert values(one_caller, key, "peek", LAST) == stored_items(one_caller, key) == filled(2)
    assert finish(one_caller, key, run) == values(one_caller, key, "peek", LAST) == ["new"]


def test_shared_call_keeps_its_version_after_an_append(one_caller, key):
    run_and_release(one_caller, key, fill(2))
    run = start_and_hold(one_caller, key, "peek", draw("try"), *hold(), LAST, LENGTH)
    for _ in range(2):
        one_caller.lines(key, "run", fill(1))
    assert finish(one_caller, key, run) == ["try1", "0", "1", "2"]
    assert values(one_caller, key, "run", LAST) == filled(4)


def test_shared_call_starts_again_after_a_clear(one_caller, key):
    run_and_release(one_caller, key, fill(2))
    run = start_and_hold(one_caller, key, "peek", draw("try"), *hold(), caught(LAST))
    one_caller.lines(key, "run", CLEAR, *map(append, "abc"))
    assert finish(one_caller, key, run) == ["try2", "a", "b", "c"]


def test_shared_calls_and_steps_cannot_change_a_list(one_caller, key):
    one_caller.lines(key, "run", append("1"))
    for change in append("x"), fill(1), CLEAR, truncate(0), truncate(5), POP:
        assert "shared" in one_caller.failure("call", key.request("peek", change)).reason.lower()
        assert "step" in one_caller.failure("call", key.request("run", durable("a", change))).reason.lower()
    assert values(one_caller, key, "run", LAST) == ["1"]


def test_step_reads_the_list_of_its_method(one_caller, key):
    run_and_release(one_caller, key, append("1"))
    assert values(one_caller, key, "retried", append("2"), durable("a", LAST, draw("a")), FAIL_ONCE) == ["1", "2", "a1"]
    assert stored_items(one_caller, key) == ["1", "2"]


@pytest.mark.parametrize("method", ["run", "peek"])
def test_load_can_read_a_list_and_cannot_change_it(one_caller, key, method):
    run_and_release(one_caller, key, append("1"))
    key.set_steps("load", use("each", steps=[draw("read")]), caught(append("x"), draw("changed")))
    assert values(one_caller, key, method, LAST) == ["1"]
    assert effects(key) == ["read"]


def test_free_run_sees_only_the_stored_list(bed, language, one_caller):
    cls = unique_class("storedliveclosing")
    with bed.worker(language, cls) as worker:
        for change, is_refused, length in (fill(1), False, 3), (fill(1), True, 2), (CLEAR, False, 0), (CLEAR, True, 2):
            key = bed.key_of(cls)
            run_and_release(one_caller, key, fill(2))
            if is_refused:
                timers = [timer(key, str(number), "1h") for number in range(17)]
                one_caller.failure("call", key.request("run", change, *timers))
            else:
                one_caller.lines(key, "run", change)
            key.set_steps("close", LAST, use("note"))
            bed.release(key)
            key.wait_for_event(f"length={length}")

        one_caller.lines(key, "run", fill(1))
        key.set_steps("close", LENGTH)
        bed.delete(key)
        wait_until(lambda: "its key was deleted or replaced" in worker.output(), "the hook had failed")


@slow
@pytest.mark.parametrize("hook", ["load", "rollback"])
def test_hook_that_reads_after_a_timeout_gets_advice(bed, language, one_caller, key, hook):
    worker = bed.shared_worker(language, "storedlive")
    earlier = len(worker.output())
    run_and_release(one_caller, key, append("1"))
    key.set_steps(hook, LAST)
    key.file(f"hold-{hook}").touch()
    one_caller.failure("call", key.request("short", step("wait", "never")))
    key.file(f"hold-{hook}").unlink()
    assert values(one_caller, key, "run", LAST) == ["1"]
    wait_until(lambda: "a longer timeout" in worker.output()[earlier:], "the hook had failed")


def test_code_that_outlives_its_method_cannot_use_a_list(one_caller, key):
    late = step("wait", "go"), caught(append("x"), draw("changed")), caught(LAST, draw("read"))
    one_caller.lines(key, "run", append("1"), step("detach", "done", steps=late))
    assert values(one_caller, key, "run", step("mark", "go"), step("wait", "done"), LAST) == ["1"]
    assert effects(key) == []


# Deletion and lost workers


def test_import_and_deletion_remove_the_lists(bed, one_caller, key):
    for remove in lambda: bed.set_state(key, {"lines": []}), lambda: bed.delete(key):
        one_caller.lines(key, "run", append("old"))
        remove()
        assert page_of(one_caller, key) == EMPTY_PAGE
        assert values(one_caller, key, "run", append("new"), LAST) == ["new"]


def test_deletion_under_a_read_starts_the_call_again_without_a_retry(one_caller, key):
    run_and_release(one_caller, key, fill(2100))
    run = start_and_hold(one_caller, key, "run", draw("try"), caught(use("each", steps=hold())), append("new"), LAST)
    assert one_caller.ask("delete", key.request("run"))
    assert finish(one_caller, key, run) == ["try2", "new"]
    assert stored_items(one_caller, key) == ["new"]


@pytest.mark.needs_fake
def test_lists_expire_with_their_key(bed, one_caller, key):
    one_caller.lines(key, "run", append("1"))
    for duration, items in ("29d", ["1"]), ("1d", []):
        bed.advance(duration)
        assert stored_items(one_caller, key) == values(one_caller, key, "peek", LAST) == items


@pytest.mark.needs_fake
def test_append_counts_once_although_its_result_is_lost(one_caller, key):
    one_caller.ask("repeat", key.request("run", append("1")))
    assert values(one_caller, key, "run", LAST) == stored_items(one_caller, key) == ["1"]


@slow
def test_append_counts_once_although_the_worker_is_killed(bed, language, next_language, one_caller):
    key = bed.key_of(unique_class("storedlive"))
    with bed.worker(language, key.cls) as first:
        one_caller.lines(key, "run", append("é😀"))
        run = start_and_hold(one_caller, key, "run", append("2"), *hold(), LAST)
        first.kill()
    assert stored_items(one_caller, key) == ["é😀"]
    with bed.worker(next_language, key.cls):
        assert finish(one_caller, key, run) == stored_items(one_caller, key) == ["é😀", "2"]
