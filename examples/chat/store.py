"""Conversations in the SQLite file chats.db. The fence stops a worker that has lost a key from overwriting it."""

import json
import sqlite3
from contextlib import closing
from typing import Any


def load(key: str, fence: int) -> tuple[list[dict[str, str]], str | None]:
    """Claims a conversation for this fence, and returns its messages and its last call."""
    messages, last_call = fenced(
        """INSERT INTO chats VALUES (:key, :fence, '[]', NULL)
        ON CONFLICT (key) DO UPDATE SET fence = :fence WHERE fence <= :fence
        RETURNING messages, last_call""",
        {"key": key, "fence": fence},
    )
    return json.loads(messages), last_call


def save(key: str, fence: int, messages: list[dict[str, str]], last_call: str | None) -> None:
    """Writes the messages and the last call in one transaction."""
    fenced(
        """UPDATE chats SET messages = :messages, last_call = :last_call WHERE key = :key AND fence <= :fence
        RETURNING key""",
        {"key": key, "fence": fence, "messages": json.dumps(messages), "last_call": last_call},
    )


def fenced(statement: str, values: dict[str, Any]) -> Any:
    """Commits a statement, and returns its row. It raises an error if the fence has excluded the row."""
    with closing(sqlite3.connect("chats.db", timeout=30)) as db, db:
        db.execute(
            "CREATE TABLE IF NOT EXISTS chats (key TEXT PRIMARY KEY, fence BIGINT, messages TEXT, last_call TEXT)"
        )
        rows = db.execute(statement, values).fetchall()
    if not rows:
        raise RuntimeError(f"chats.db has a higher fence than {values['fence']} for this conversation")
    return rows[0]
