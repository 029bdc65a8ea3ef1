"""Runs examples/postgres/journal.py, and stops at the worst moments: journal_worker.py NAME.

It freezes before a save if it can remove the file freeze-before-save, and dies after one for die-after-save.
"""

import asyncio
import contextlib
import os
import signal
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "examples/postgres"))

from journal import Journal, app, open_database

real_save = Journal.save


def signal_at(marker: str, number: int) -> None:
    with contextlib.suppress(FileNotFoundError):
        Path(marker).unlink()
        os.killpg(0, number)


async def save(self: Journal) -> None:
    signal_at("freeze-before-save", signal.SIGSTOP)
    try:
        await asyncio.shield(saving := asyncio.create_task(real_save(self)))  # like a write that is on its way
    except asyncio.CancelledError:
        await saving
        raise
    signal_at("die-after-save", signal.SIGKILL)


Journal.save = save
app.worker(sys.argv[1], lifespan=open_database).start()
