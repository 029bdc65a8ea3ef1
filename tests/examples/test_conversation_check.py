"""The check of the conversation's trial must find each kind of problem."""

from collections.abc import Callable

import pytest
from conversation_check import Check, Records, Request, Tab


def good_records() -> Records:
    """Returns a turn whose first answer was lost before it was stored."""
    lines = [["user", "t"], ["bank", "The refund of $2 was paid with the reference x."], ["assistant", "r2 r3 "]]
    return Records(
        turns={"k": ["t"]},
        requests=[
            Request(1, "t", 0, "a", "r1 ", ["refund"], True),
            Request(2, "t", 0, "b", "r2 ", ["refund", "set_reminder"], True),
            Request(3, "t", 1, "b", "r3 ", [], True),
        ],
        returned={2, 3},
        payments=[{"dollars": 2, "reference": "x"}],
        tabs=[Tab("k", [*lines, ["reminder", "r2"]], [["t", "r1"], ["t", "r2 r3"]], {"Refund $2?": True}, [])],
    )


def test_a_lost_answer_is_counted_and_is_no_problem() -> None:
    check = Check(good_records())
    assert check.problems == []
    assert check.counts["requests that were answered completely, but not stored, and sent again"] == 1


@pytest.mark.parametrize(
    ("spoil", "kind"),
    [
        (lambda r: r.requests.append(Request(4, "t", 1, "c", "r4 ", [])), "repeated"),
        (lambda r: r.payments.append({"dollars": 2, "reference": "x"}), "twice"),
        (lambda r: r.payments.clear(), "payment"),
        (lambda r: r.payments[0].update(reference="other"), "payment"),
        (lambda r: r.tabs[0].decisions.update({"Refund $2?": False}), "approval"),
        (lambda r: r.tabs[0].reopened.append("Refund $2?"), "approval"),
        (lambda r: r.tabs[0].lines.append(["assistant", "r2 r3 "]), "text"),
        (lambda r: r.tabs[0].lines.pop(2), "text"),
        (lambda r: r.tabs[0].lines.pop(), "reminder"),
        (lambda r: r.tabs[0].drafts.append(["t", "r1 r2"]), "draft"),
        (lambda r: r.tabs[0].drafts.append(["t", "r3"]), "draft"),
    ],
)
def test_problems(spoil: Callable[[Records], object], kind: str) -> None:
    records = good_records()
    spoil(records)
    assert {problem.split(":")[0] for problem in Check(records).problems} == {kind}
