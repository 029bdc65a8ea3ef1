"""The check of the trial must find each kind of problem."""

import pytest
from trial import Call, check


def conversation(*texts: str) -> dict[str, list[dict[str, str]]]:
    turns = [[{"content": text, "run_id": f"run-{text}"}, {"content": text.upper()}] for text in texts]
    return {"k": [message for turn in turns for message in turn]}


def calls(**changes_of_last: object) -> list[Call]:
    made = [
        Call("k", text, {f"run-{text}"}, {"status": "COMPLETED", "output": {"turn": turn, "text": text.upper()}})
        for turn, text in enumerate("ab", 1)
    ]
    vars(made[-1]).update(changes_of_last)
    return made


@pytest.mark.parametrize(
    ("sent", "stored", "kinds"),
    [
        (calls(streamed="B"), "ab", set()),
        (calls(streamed="B", attempts=1), "ab", set()),
        (calls(), "a", {"lost"}),
        (calls(), "abb", {"twice"}),
        (calls(), "ba", {"order"}),
        (calls(), "abc", {"unsent"}),
        (calls(result={"status": "FAILED"}), "ab", {"unanswered"}),
        (calls(run_ids={"run-b", "other"}), "ab", {"run"}),
        (calls(result={"status": "COMPLETED", "output": {"turn": 1, "text": "B"}}), "ab", {"answer"}),
        (calls(result={"status": "COMPLETED", "output": {"turn": 2, "text": "C"}}), "ab", {"answer"}),
        (calls(streamed="BB", attempts=1), "ab", {"stream"}),
        (calls(streamed=""), "ab", {"stream"}),
    ],
)
def test_check(sent: list[Call], stored: str, kinds: set[str]) -> None:
    assert {problem.split(":")[0] for problem in check(sent, conversation(*stored))} == kinds
