"""Tests that the explanation of a timeout names the right culprit."""

from dataclasses import replace

import pytest
from evidence import Line
from timeouts import explain_timeouts, is_timeout_of_sdk

TASK = {"id": "t", "name": "first", "attempt": 1, "finished_ms": 140_000, "error": "TIMED_OUT: Task exceeded timeout"}
BEGIN = Line("begin", 100, 7, "w1", "id-1", "t", "run", "first", 1, "move")
END, DROPPED, ACKNOWLEDGED = (replace(BEGIN, event=event, at=101) for event in ("end", "dropped", "acknowledged"))


@pytest.mark.parametrize(
    ("lines", "killed_at", "cause"),
    [
        ([], {}, "the cluster lost the task"),
        ([replace(BEGIN, attempt=0)], {}, "the cluster lost the task"),
        ([BEGIN], {}, "still running on w1"),
        ([BEGIN], {"w1": 102}, "left it with w1, which had been dead for 38 s"),
        ([BEGIN], {"w1": 141, "w2": 102}, "still running on w1"),
        ([BEGIN, END], {}, "no answer to its completion"),
        ([BEGIN, END, DROPPED], {}, "the SDK of w1 dropped its completion"),
        ([BEGIN, END, DROPPED, ACKNOWLEDGED], {}, "the cluster lost the completion"),
        ([BEGIN, END, replace(ACKNOWLEDGED, at=141)], {}, "no answer to its completion"),
    ],
)
def test_cause_of_a_timeout(lines, killed_at, cause) -> None:
    (sentence,) = explain_timeouts([TASK, {"id": "u", "name": "second", "error": "cancelled"}], lines, killed_at)
    assert cause in sentence


PARENT = TASK | {"children": [{"id": "run-2"}]}
CHILD_DROPPED = replace(DROPPED, run="run-2", task_run="c")


def test_parent_that_waits_for_a_dropped_completion_names_its_child() -> None:
    assert explain_timeouts([PARENT], [BEGIN, CHILD_DROPPED], {}) == [
        "task first timed out because it waited for its child run-2, whose completion the SDK dropped"
    ]


@pytest.mark.parametrize(
    ("change", "lines", "want"),
    [
        ({}, [END, DROPPED], True),
        ({}, [END], False),
        ({}, [END, DROPPED, ACKNOWLEDGED], False),
        ({"error": ""}, [END, DROPPED], False),
        ({}, [CHILD_DROPPED], True),
        ({}, [], False),
        ({}, [replace(CHILD_DROPPED, run="unrelated")], False),
        ({}, [replace(CHILD_DROPPED, at=141)], False),
        ({}, [CHILD_DROPPED, replace(CHILD_DROPPED, event="acknowledged")], False),
        ({}, [CHILD_DROPPED, END], False),
        ({}, [CHILD_DROPPED, replace(END, attempt=0)], True),
        ({"attempt": 2}, [CHILD_DROPPED], False),
        ({"children": [{"id": "run-2", "finished_ms": 139_000}]}, [CHILD_DROPPED], False),
        ({"children": [{"id": "run-2", "finished_ms": 141_000}]}, [CHILD_DROPPED], True),
    ],
)
def test_sdk_is_blamed_only_for_a_completion_that_the_task_needed(change, lines, want) -> None:
    assert is_timeout_of_sdk(PARENT | change, [BEGIN, *lines]) is want
