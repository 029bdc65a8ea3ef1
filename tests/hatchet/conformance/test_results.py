"""Tests that the rows show broken and untested promises."""

import pytest
from results import Results, Row
from sticky import has_all_attempts


def verdict(results: Results) -> tuple[str, bool]:
    (row,) = results.rows()
    return row.verdict, row.has_failed


def test_a_promise_needs_runs_on_two_workers_and_no_fault() -> None:
    results = Results("go", "calm", ["snippet"])
    assert verdict(results) == ("n/a", True)
    results.check("snippet", True, "", "w1")
    assert verdict(results) == ("n/a", True)
    results.check("snippet", True, "", "w2")
    assert verdict(results) == ("kept", False)
    results.check("snippet", False, "moved", "w2")
    assert verdict(results) == ("broken", True)


@pytest.mark.parametrize(("mode", "want"), [("calm", ("broken", True)), ("kills", ("kept", False))])
def test_only_killed_nodes_excuse_a_failed_call(mode: str, want: tuple[str, bool]) -> None:
    results = Results("go", mode, ["snippet"])
    results.check("snippet", True, "")
    results.miss("snippet", "unavailable")
    assert verdict(results) == want


@pytest.mark.parametrize(
    ("row", "has_failed"),
    [
        (Row("go", "calm", "durable-early-event", "n/a", "the SDK has no such step"), False),
        (Row("python", "calm", "durable-early-event", "n/a", "the SDK has no such step"), True),
        (Row("go", "calm", "durable-memo", "n/a", "the SDK has no such step"), True),
        (Row("go", "calm", "durable-early-event", "n/a", "nothing was observed"), True),
        (Row("ruby", "calm", "snippet", "broken", "the Ruby SDK is not installed"), True),
        (Row("ruby-wire", "calm", "snippet", "n/a", "the Ruby SDK is not installed"), True),
    ],
)
def test_a_skip_is_expected_only_for_its_sdk_promise_and_reason(row: Row, has_failed: bool) -> None:
    assert row.has_failed == has_failed


@pytest.mark.parametrize("attempts", [[0, 1, 2], [0, 1, 2, 3], [0, 0, 1, 2]])
def test_attempts_may_be_repeated_and_added(attempts: list[int]) -> None:
    assert has_all_attempts(attempts)


@pytest.mark.parametrize("attempts", [[1, 2], [0, 2], [0, 1, 3], [0, 1], []])
def test_missing_attempts_are_found(attempts: list[int]) -> None:
    assert not has_all_attempts(attempts)
