"""Journals of any length, in PostgreSQL. "journal.py NAME" starts a worker for the database in DATABASE_URL."""

import os
import sys
from collections.abc import AsyncGenerator

import limpet
from psycopg_pool import AsyncConnectionPool

app = limpet.App()
pool = AsyncConnectionPool(os.environ.get("DATABASE_URL", ""), open=False, check=AsyncConnectionPool.check_connection)

TABLES = """
    SELECT pg_advisory_xact_lock(hashtext('journals'));  -- workers can start at the same time
    CREATE TABLE IF NOT EXISTS journals (key TEXT PRIMARY KEY, fence BIGINT NOT NULL, last_call TEXT);
    CREATE TABLE IF NOT EXISTS entries (key TEXT, number INT, text BYTEA NOT NULL, PRIMARY KEY (key, number))
"""
CLAIM = """
    INSERT INTO journals (key, fence) VALUES (%s, %s)
    ON CONFLICT (key) DO UPDATE SET fence = excluded.fence WHERE journals.fence <= excluded.fence
    RETURNING last_call
"""


# `add` has save=True, and `search` changes nothing, so a crash loses no confirmed call.
@app.stateful(max_keys=50, idle="30m", fenced=True, saves="on_leave")
class Journal(limpet.Stateful):
    async def load(self) -> None:
        async with pool.connection() as db:  # each such block is one transaction
            # The claim comes first. It waits for a write in progress, and shuts out all later ones with a lower fence.
            if (row := await (await db.execute(CLAIM, (self.key, self.fence))).fetchone()) is None:
                raise RuntimeError("another worker has this journal")
            self.last_call = row[0]
            rows = await db.execute("SELECT text FROM entries WHERE key = %s ORDER BY number", (self.key,))
            self.entries: list[str] = [bytes(text).decode() async for (text,) in rows]
        self.saved = len(self.entries)

    async def save(self) -> None:
        count = len(self.entries)
        async with pool.connection() as db:
            update = "UPDATE journals SET last_call = %s WHERE key = %s AND fence = %s"
            if not (await db.execute(update, (self.last_call, self.key, self.fence))).rowcount:
                raise limpet.NonRetryableError("another worker has this journal")
            for number in range(self.saved, count):
                insert = "INSERT INTO entries VALUES (%s, %s, %s) ON CONFLICT DO NOTHING"
                await db.execute(insert, (self.key, number, self.entries[number].encode()))  # TEXT can't contain NUL
        self.saved = count

    @limpet.method(save=True, retries=3, backoff="10s")
    async def add(self, text: str) -> int:
        self.entries.append(text)
        return len(self.entries)

    async def search(self, word: str) -> list[int]:
        return [number for number, text in enumerate(self.entries) if word in text]


async def open_database() -> AsyncGenerator[None, None]:
    async with pool:
        async with pool.connection() as db:
            await db.execute(TABLES)
        yield


if __name__ == "__main__":
    app.worker(sys.argv[1] if sys.argv[1:] else "journal", lifespan=open_database).start()
