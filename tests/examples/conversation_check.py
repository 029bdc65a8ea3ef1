"""The records of conversation_trial.py, and their check.

Each request to the model has a number, which appears in all words of its answer, in the IDs of its tool calls, and as
the amount of its refund. So each text and payment can be traced to one request.
"""

import re
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import Any


@dataclass
class Request:
    """A request that the model has received."""

    number: int
    turn: str  # the user's message, which is unique
    position: int  # 0 for the first request of a turn, and 1 for the request with the results of tools
    worker: str
    text: str
    tools: list[str]
    is_answered: bool = False  # whether the model has sent its whole answer before the worker was killed


@dataclass
class Tab:
    """What a tab has shown. conversation_tab.js describes the fields."""

    key: str
    lines: list[list[str]]
    drafts: list[list[str]]
    decisions: dict[str, bool]
    reopened: list[str]


@dataclass
class Records:
    turns: dict[str, list[str]] = field(default_factory=dict)  # the messages of each key, in order
    requests: list[Request] = field(default_factory=list)
    returned: set[int] = field(default_factory=set)  # the requests whose answer `step` has returned in a worker
    payments: list[dict[str, Any]] = field(default_factory=list)
    tabs: list[Tab] = field(default_factory=list)


class Check:
    """Check finds the problems in the records. Each problem begins with its kind."""

    def __init__(self, records: Records) -> None:
        self.records = records
        self.problems: list[str] = []
        self.counts: Counter[str] = Counter()
        self.requests: dict[str, list[Request]] = defaultdict(list)  # by turn
        for request in records.requests:
            self.requests[request.turn].append(request)
        self.check_requests()
        self.check_payments()
        for key, turns in records.turns.items():
            tabs = [tab for tab in records.tabs if tab.key == key]
            for turn in turns:
                self.check_refund(turn, tabs[0])
            for tab in tabs:
                self.check_lines(tab, turns)
                self.check_drafts(tab)
                self.problems += [f"approval: {key} has asked {text!r} again" for text in tab.reopened]
                if tab.lines != tabs[0].lines:
                    self.problems.append(f"text: the tabs of {key} differ")

    def finished(self, turn: str) -> list[Request]:
        return [request for request in self.requests[turn] if request.number in self.records.returned]

    def check_requests(self) -> None:
        for request in self.records.requests:
            if request.number in self.records.returned:
                self.counts["requests whose step has returned"] += 1
                same = [other.number for other in self.requests[request.turn] if other.position == request.position]
                if max(same) > request.number:
                    self.problems.append(f"repeated: {request.turn} has sent request {request.number} as {max(same)}")
            elif request.is_answered:
                self.counts["requests that were answered completely, but not stored, and sent again"] += 1
            else:
                self.counts["requests that were cut off by a kill, and sent again"] += 1

    def check_payments(self) -> None:
        self.counts["payments"] = len(self.records.payments)
        turn_of = {request.number: request.turn for request in self.records.requests}
        for turn, count in Counter(turn_of[payment["dollars"]] for payment in self.records.payments).items():
            if count > 1:
                self.problems.append(f"twice: {turn} was paid {count} times")
        for payment in self.records.payments:
            if payment["dollars"] not in self.records.returned:
                self.problems.append(f"payment: {payment} belongs to a discarded answer")

    def check_refund(self, turn: str, tab: Tab) -> None:
        """Compares the reported outcome of a turn's refund with the bank's records and the person's decision."""
        for dollars in (request.number for request in self.finished(turn) if "refund" in request.tools):
            report = " ".join(text for role, text in tab.lines if role == "bank" and f" ${dollars} " in text)
            references = [payment["reference"] for payment in self.records.payments if payment["dollars"] == dollars]
            if "was paid" in report:
                outcome, is_true = "paid", bool(references)
            elif "may have been paid" in report:
                outcome, is_true = f"interrupted {'after' if references else 'before'} the bank got them", True
            else:
                outcome, is_true = "declined", "was declined" in report and not references
            self.counts[f"refunds {outcome}"] += 1
            if not is_true or not all(reference in report for reference in references):
                self.problems.append(f"payment: {turn} reports {report!r}, but the bank has {references}")
            approved = outcome != "declined"
            if any(other.decisions.get(f"Refund ${dollars}?", approved) != approved for other in self.records.tabs):
                self.problems.append(f"approval: {turn} reports {report!r} against the confirmed decision")

    def check_lines(self, tab: Tab, turns: list[str]) -> None:
        expected, reminders = [], []
        for turn in turns:
            requests = self.finished(turn)
            expected.append(["user", turn])
            expected += [["bank", f"The refund of ${r.number}"] for r in requests if "refund" in r.tools]
            expected.append(["assistant", "".join(request.text for request in requests)])
            reminders += [f"r{request.number}" for request in requests if "set_reminder" in request.tools]
        lines = [[role, re.sub(r"(\$\d+) .*", r"\1", text)] for role, text in tab.lines if role != "reminder"]
        if lines != expected:
            difference = next((pair for pair in zip(lines, expected, strict=False) if pair[0] != pair[1]), "the length")
            self.problems.append(f"text: a tab of {tab.key} differs from the model's answers in {difference}")
        shown = [text for role, text in tab.lines if role == "reminder"]
        if sorted(shown) != sorted(reminders):
            self.problems.append(f"reminder: a tab of {tab.key} shows {shown}, but the model has set {reminders}")
        self.counts["reminders, in all tabs"] += len(reminders)

    def check_drafts(self, tab: Tab) -> None:
        """A draft is the beginning of one answer, after the whole text of the turn's earlier steps."""
        self.counts["drafts, in all tabs"] += len(tab.drafts)
        for turn, draft in tab.drafts:
            texts = (
                "".join(earlier.text for earlier in self.finished(turn) if earlier.position < request.position)
                + request.text
                for request in self.requests[turn]
            )
            if not any(text.startswith(draft) for text in texts):
                self.problems.append(f"draft: {turn} has shown {draft!r}")
