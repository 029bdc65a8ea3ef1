"""Counts how often each promise was kept or broken, and prints the rows."""

import re
from dataclasses import dataclass, field

PROMISES = (
    "snippet",
    "soft-same-worker",
    "soft-moves-when-worker-is-lost",
    "hard-same-worker",
    "hard-waits-until-worker-returns",
    "hard-schedule-timeout-gives-reason",
    "parallel-tasks-on-same-worker",
    "worker-id-equal-in-all-tasks",
    "retries-stay-on-worker",
    "child-on-parents-worker-run",
    "child-on-parents-worker-runmany",
    "child-refused-without-strategy",
    "child-refused-not-registered",
    "webhook-worker-refused",
    "fan-out-100",
    "parent-on-worker-with-one-slot",
    "limit-kept",
    "limit-cancels-older-runs",
    "rate-limit-kept",
    "event-starts-run-for-each-filter",
    "cron-tick-starts-one-run",
    "scheduled-run-starts-once",
    "equal-keys-start-one-run",
    "batch-keeps-runs-on-their-workers",
    "webhook-message-starts-one-run",
)

# With only one worker, these promises can't be broken, so the result is n/a.
NEED_TWO_WORKERS = {
    "snippet",
    "soft-same-worker",
    "hard-same-worker",
    "parallel-tasks-on-same-worker",
    "retries-stay-on-worker",
    "child-on-parents-worker-run",
    "child-on-parents-worker-runmany",
}

SHOWN_NOTES = 3
ID = re.compile("[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


@dataclass
class Entry:
    kept: int = 0
    faults: list[str] = field(default_factory=list)
    missed: list[str] = field(default_factory=list)
    notes: dict[str, int] = field(default_factory=dict)
    workers: set[str] = field(default_factory=set)


def short(text: str) -> str:
    return text if len(text) <= 260 else text[:257] + "..."


class Results:
    def __init__(self, strict: bool) -> None:
        """If strict is true, a failed call breaks its promise, because no node is killed."""
        self._strict = strict
        self._entries = {promise: Entry() for promise in PROMISES}
        self.retried = 0

    def check(self, promise: str, ok: bool, fault: str, worker: str | None = None) -> None:
        """Records whether a promise was kept, and on which worker the run was."""
        entry = self._entries[promise]
        if worker is not None:
            entry.workers.add(worker)
        if ok:
            entry.kept += 1
        else:
            entry.faults.append(fault)

    def miss(self, promise: str, text: str) -> None:
        """Records a run that can't test the promise, because something else failed."""
        entry = self._entries[promise]
        (entry.faults if self._strict else entry.missed).append(text)

    def note(self, promise: str, text: str) -> None:
        """Adds a note to the row of a promise. Equal notes are printed once, with their number."""
        notes = self._entries[promise].notes
        plain = re.sub(r"\d+s ago", "some s ago", ID.sub("ID", text))
        notes[plain] = notes.get(plain, 0) + 1

    def rows(self, sdk: str, mode: str, more: str) -> list[str]:
        rows = []
        for promise in PROMISES:
            verdict, parts = self._verdict(promise)
            note = " ".join("; ".join(part for part in (*parts, more) if part).split())
            rows.append("\t".join(("ROW", sdk, mode, promise, verdict, note)))
        return rows

    def _verdict(self, promise: str) -> tuple[str, list[str]]:
        entry = self._entries[promise]
        parts = [f"{entry.kept} of {entry.kept + len(entry.faults)} kept"]
        verdict = "kept"
        if entry.faults:
            verdict = "broken"
            parts.append(f"the first fault: {short(entry.faults[0])}")
        elif entry.kept == 0:
            verdict = "n/a"
            parts = ["nothing was observed"]
        elif promise in NEED_TWO_WORKERS and len(entry.workers) < 2:
            verdict = "n/a"
            parts.append("all runs were on one worker: nothing is shown")
        if entry.workers:
            parts.append(f"on {len(entry.workers)} workers")
        if entry.missed:
            parts.append(f"{len(entry.missed)} runs not judged, the first: {short(entry.missed[0])}")
        for text, times in list(entry.notes.items())[:SHOWN_NOTES]:
            parts.append(short(text) + (f" ({times} times)" if times > 1 else ""))
        return verdict, parts
