"""Counts how often each promise was kept or broken in one step, and turns the counts into rows."""

import re
import threading
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from fnmatch import fnmatch
from pathlib import Path

SHOWN_NOTES = 3
ID = re.compile("[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def read_table(name: str) -> list[list[str]]:
    """Returns the lines of a file in this directory, split at tabs and without comments."""
    lines = Path(__file__).with_name(name).read_text().splitlines()
    return [line.split("\t") for line in lines if line and not line.startswith("#")]


@dataclass(frozen=True)
class Row:
    sdk: str
    mode: str
    promise: str
    verdict: str  # kept, broken or n/a
    note: str

    @property
    def is_expected_skip(self) -> bool:
        return self.verdict == "n/a" and any(
            fnmatch(f"{self.sdk}/{self.mode}", column) and fnmatch(self.promise, promise) and reason in self.note
            for column, promise, reason in read_table("expected-skips.tsv")
        )

    @property
    def has_failed(self) -> bool:
        return self.verdict != "kept" and not self.is_expected_skip


@dataclass
class Entry:
    kept: int = 0
    faults: list[str] = field(default_factory=list)
    missed: list[str] = field(default_factory=list)
    untestable: str = ""
    notes: Counter[str] = field(default_factory=Counter)
    workers: set[str] = field(default_factory=set)


def short(text: str) -> str:
    return text if len(text) <= 400 else text[:397] + "..."


class Results:
    def __init__(self, sdk: str, mode: str, promises: Iterable[str]) -> None:
        """Each of the promises gets a row, also if no test records anything about it."""
        self.sdk, self.mode = sdk, mode
        self.has_kills = mode != "calm"
        # These texts are added to the note of each row.
        self.remarks: list[str] = []
        self._entries = {promise: Entry() for promise in promises}
        self._lock = threading.Lock()

    def __contains__(self, promise: str) -> bool:
        return promise in self._entries

    def can_test(self, promise: str) -> bool:
        return promise in self._entries and not self._entries[promise].untestable

    def check(self, promise: str, ok: bool, fault: str, worker: str | None = None) -> None:
        """Records whether a promise was kept.

        Pass the worker of the run if the promise can't be broken on a single worker. Then it needs runs on two.
        """
        with self._lock:
            entry = self._entries[promise]
            if worker is not None:
                entry.workers.add(worker)
            if ok:
                entry.kept += 1
            else:
                entry.faults.append(fault or "no details")

    def miss(self, promise: str, text: str) -> None:
        """Records a run that can't test the promise, because something else failed. Only killed nodes excuse this."""
        entry = self._entries[promise]
        (entry.missed if self.has_kills else entry.faults).append(text)

    def note(self, promise: str, text: str) -> None:
        """Adds a note to the row of a promise. Equal notes are printed once, with their number."""
        self._entries[promise].notes[re.sub(r"\d+s ago", "some s ago", ID.sub("ID", text))] += 1

    def skip(self, promise: str, why: str) -> None:
        """Records why a promise can't be tested. The step fails unless expected-skips.tsv lists this reason."""
        self._entries[promise].untestable = why

    def is_conclusive(self) -> bool:
        """Reports whether enough runs were observed for a verdict on each promise that can be tested."""
        return all(entry.untestable or _verdict(entry)[0] != "n/a" for entry in self._entries.values())

    def rows(self) -> list[Row]:
        rows = []
        for promise, entry in self._entries.items():
            verdict, *parts = _verdict(entry)
            if entry.missed:
                parts.append(f"{len(entry.missed)} runs not judged, the first: {short(entry.missed[0])}")
            for text, times in list(entry.notes.items())[:SHOWN_NOTES]:
                parts.append(short(text) + (f" ({times} times)" if times > 1 else ""))
            note = "; ".join(filter(None, [*parts, *([] if entry.untestable else self.remarks)]))
            rows.append(Row(self.sdk, self.mode, promise, verdict, " ".join(note.split())))
        return rows


def _verdict(entry: Entry) -> list[str]:
    """Returns the verdict, followed by its reasons."""
    count = f"{entry.kept} of {entry.kept + len(entry.faults)} kept"
    if entry.faults:
        return ["broken", count, f"the first fault: {short(entry.faults[0])}"]
    if entry.untestable:
        return ["n/a", entry.untestable]
    if entry.kept == 0:
        return ["n/a", "nothing was observed"]
    if len(entry.workers) == 1:
        return ["n/a", count, "all runs were on one worker: nothing is shown"]
    return ["kept", count]
