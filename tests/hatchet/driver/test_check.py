"""Tests that check finds faults in the records of a run."""

from dataclasses import replace
from typing import Any

import pytest
from check import Excuses, Outcome, check, longest_silence
from evidence import Line
from specs import DAG_TASKS


def line(event: str, task: str, **changes: Any) -> Line:
    return replace(Line(event, 0.0, 1, "w1", "w1", f"r1-{task}", "r1", task, 0, "hard"), **changes)


GOOD = [line(event, task) for task in DAG_TASKS for event in ("begin", "end")]
ANSWERED = Outcome("hard", "r1", {task: {"worker": "w1"} for task in DAG_TASKS})
STRAY = line("begin", "left", run="r2", task_run="r2-left")


def faults(lines: list[Line], outcome: Outcome = ANSWERED, **excuses: Any) -> list[str]:
    return check([outcome], lines, Excuses(**excuses)).faults


def test_a_good_run_has_no_faults() -> None:
    found = check([ANSWERED], GOOD, Excuses())
    assert (found.figures["hard"], found.faults) == ((1, 1, 1), [])


@pytest.mark.parametrize(
    ("lines", "fault"),
    [
        ([*GOOD, line("end", "left", attempt=1)], "ended 2 times"),
        ([*GOOD, line("begin", "left")], "began 2 times"),
        ([*GOOD, line("begin", "join", worker="w2", attempt=1)], "on 2 workers"),
        (GOOD[:5], "no evidence says"),
        ([*GOOD, STRAY], "knows no such run"),
    ],
)
def test_planted_faults_are_found(lines: list[Line], fault: str) -> None:
    assert fault in " ".join(faults(lines))


def test_a_run_without_an_answer_is_a_fault() -> None:
    found = check([Outcome("soft", "r1", error="late")], GOOD, Excuses())
    assert found.client_errors == 1
    assert "late" in found.faults[0]


@pytest.mark.parametrize(
    ("reports", "node_killed", "count"),
    [
        (["dropped"], True, 0),
        (["dropped"], False, 1),
        (["acknowledged"], True, 1),
        (["dropped", "acknowledged"], True, 1),
        ([], True, 1),
    ],
)
def test_only_a_dropped_completion_is_excused(reports: list[str], node_killed: bool, count: int) -> None:
    failed = Outcome("hard", "r1", error="TIMED_OUT: Task exceeded timeout of 20s")
    assert len(faults([*GOOD, *(line(event, "join") for event in reports)], failed, node_killed=node_killed)) == count


def test_a_repeated_trigger_is_excused_but_its_hard_run_must_stay() -> None:
    assert faults([*GOOD, STRAY], node_killed=True) == []
    moved = replace(STRAY, task_run="r2-right", worker="w2")
    assert "several workers" in faults([*GOOD, STRAY, moved], node_killed=True)[0]


@pytest.mark.parametrize(("outage", "count"), [((0, 10), 0), ((5, 10), 2), ((0, 30), 2), (None, 2)])
def test_only_an_attempt_that_began_during_an_outage_may_run_again(outage: Any, count: int) -> None:
    assert len(faults([*GOOD, line("begin", "left", at=20), line("end", "left", at=21)], outage=outage)) == count


OTHER_TASK = line("acknowledged", "right")


@pytest.mark.parametrize(
    ("reports", "node_killed", "count"),
    [
        ([OTHER_TASK], True, 0),
        ([OTHER_TASK], False, 2),
        ([], True, 2),
        ([OTHER_TASK, line("start-acknowledged", "left", at=18)], True, 2),
        ([OTHER_TASK, line("acknowledged", "left", at=18)], True, 2),
        ([OTHER_TASK, line("acknowledged", "left", at=19.5)], True, 0),
    ],
)
def test_an_attempt_may_run_again_if_none_of_its_reports_arrived(reports, node_killed, count) -> None:
    again = [line("begin", "left", at=20), line("end", "left", at=21)]
    assert len(faults([*GOOD, *reports, *again], node_killed=node_killed)) == count


@pytest.mark.parametrize(
    ("strategy", "soft_may_move", "count"), [("soft", False, 1), ("soft", True, 0), ("hard", True, 1)]
)
def test_only_a_soft_run_may_move_and_only_where_expected(strategy: str, soft_may_move: bool, count: int) -> None:
    lines = [replace(one, worker="w2") if one.task == "join" else one for one in GOOD]
    moved = Outcome(strategy, "r1", {**ANSWERED.answer, "join": {"worker": "w2"}})
    assert len(faults(lines, moved, soft_may_move=soft_may_move)) == count


def test_the_longest_silence_counts_from_the_given_time() -> None:
    lines = [line("begin", "left", at=at) for at in (0.1, 0.9, 4.9, 5.0)]
    assert longest_silence(lines, 0.5) == pytest.approx(4)
    assert longest_silence(lines, 4.95) == pytest.approx(0.05)
