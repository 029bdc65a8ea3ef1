"""Scenarios for items that don't fit the type of their list. They use the list "checked", whose type can change."""

import pytest
from test_lists import append, run_and_release, stored_items, truncate, use
from test_steps import caught, durable, needs_nodes, shared_key, values


def checked(operation, *arguments):
    return use(operation, *arguments, name="checked")


def as_json(position, text):
    return f"json {position} {text}"


@pytest.fixture
def key(bed, language):
    return shared_key(bed, language, "storedlive")


@pytest.fixture(params=["cached", "loaded"])
def old(request, one_caller, key):
    """The text of the second and the fourth item, which has stopped fitting after it was stored."""
    steps = [append(text, "checked") for text in ("a", key.key, "b", key.key)]
    one_caller.lines(key, "run", *steps) if request.param == "cached" else run_and_release(one_caller, key, *steps)
    key.file("unfit").touch()
    return key.key


def test_error_names_the_view_that_returns_such_items_as_json(language, one_caller, key, old):
    view = {"python": "or_json", "typescript": "orJson", "go": "OrJSON"}[language]
    for read in checked("last", 1), checked("read", 0, 2), checked("each"):
        error = one_caller.failure("call", key.request("run", read))
        assert error.code == "limpet.bad_state" and view in error.reason and "checked" in error.reason
    assert values(one_caller, key, "run", checked("read", 2, 1)) == ["b"]

    items = ["a", as_json(1, f'"{old}"'), "b", as_json(3, f'"{old}"')]
    reads = checked("json-each"), checked("json-last", 2), checked("json-read", 1, 2)
    for method, steps in ("peek", reads), ("run", reads), ("run", [durable("read", *reads)]):
        assert values(one_caller, key, method, *steps) == [*items, *items[2:], *items[1:3]]
    assert values(one_caller, key, "run", append("c", "checked"), checked("json-last", 2)) == [items[3], "c"]


def test_pop_keeps_such_an_item_and_truncate_removes_it(one_caller, key, old):
    refusal, length = values(one_caller, key, "run", caught(checked("pop")), checked("length"))
    assert refusal.startswith("error") and "checked" in refusal and length == "4"
    assert values(one_caller, key, "run", truncate(3, "checked"), checked("pop"), truncate(1, "checked")) == ["b"]
    assert values(one_caller, key, "run", checked("each")) == stored_items(one_caller, key, "checked") == ["a"]


def test_reader_without_a_worker_gets_such_items_as_json(next_language, one_caller, key, old):
    way_out = {"python": "or_json", "typescript": "orJson", "go": "json.RawMessage"}[next_language]
    assert way_out in one_caller.failure("list", key.request("run"), name="checked").reason
    found = stored_items(one_caller, key, "checked", start=1, limit=2, or_json=True)
    assert found == [as_json(1, f'"{old}"'), "b"]


@needs_nodes
def test_imported_items_of_other_types_are_read_as_json(bed, one_caller, key):
    bed.import_keys({"class": key.cls, "key": key.key, "state": {}, "lists": {"checked": [{"a": [1.5]}, "b", 7, []]}})
    items = [as_json(0, '{"a":[1.5]}'), "b", as_json(2, "7"), as_json(3, "[]")]
    assert values(one_caller, key, "run", checked("json-each")) == items
    assert stored_items(one_caller, key, "checked", or_json=True) == items
