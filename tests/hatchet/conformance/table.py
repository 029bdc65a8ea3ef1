"""Prints the rows of all steps as a table, with a line for each promise and a column for each SDK and mode."""

import textwrap
from collections import defaultdict
from pathlib import Path

from results import Row, read_table

TEXT_WIDTH = 80
TEXTS = dict(read_table("promises.tsv"))


def write_tsv(rows: list[Row], file: Path) -> None:
    lines = [("promise", "text", "sdk", "mode", "verdict", "note")]
    lines += [(row.promise, TEXTS[row.promise], row.sdk, row.mode, row.verdict, row.note) for row in rows]
    file.write_text("".join("\t".join(line) + "\n" for line in lines))


def print_table(rows: list[Row]) -> None:
    """Prints the table, and then the notes of the rows that are not kept."""
    # The steps of an SDK share its columns. Each has the row "driver", and there a failure wins.
    cells = {(row.promise, row.sdk, row.mode): row.verdict for row in sorted(rows, key=lambda row: row.has_failed)}
    heads = [(sdk, mode, max(len(sdk), len(mode), 6)) for sdk, mode in sorted({(row.sdk, row.mode) for row in rows})]
    for part in (0, 1):
        print(" " * TEXT_WIDTH, *(head[part].ljust(head[2]) for head in heads), sep="  ")
    for promise, text in TEXTS.items():
        if any(row.promise == promise for row in rows):
            shown = (cells.get((promise, sdk, mode), "-").ljust(width) for sdk, mode, width in heads)
            print(text.ljust(TEXT_WIDTH), *shown, sep="  ")

    # Print each note only once, with all rows that have it.
    by_note: dict[tuple[str, str], list[str]] = defaultdict(list)
    for row in rows:
        if row.verdict != "kept":
            title = "broken" if row.verdict == "broken" else "UNEXPECTED n/a" if row.has_failed else "expected n/a"
            by_note[title, row.note].append(f"{row.promise} ({row.sdk}, {row.mode})")
    for (title, note), where in sorted(by_note.items()):
        print()
        print(textwrap.fill(f"{title}: {', '.join(where)}", 110, subsequent_indent="    "))
        print(textwrap.fill(note, 110, initial_indent="    ", subsequent_indent="    "))
