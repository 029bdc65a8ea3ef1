from datetime import UTC, datetime, timedelta

import limpet

app = limpet.App()


@app.stateful(record=False)  # the history keeps no arguments and results
class Diary(limpet.Stored[dict[str, str]]):
    entries = limpet.StoredList(str)

    async def write(self, text: str) -> int:
        self.entries.append(text)
        return len(self.entries)


def key_of(user: str, name: str = "") -> str:
    """Returns a key of a user. Without a name, it returns the prefix of all the user's keys."""
    if ":" in user:  # the prefix of "acme" would match the keys of "acme:7"
        raise ValueError(f"the user's ID {user!r} must not contain a colon")
    return f"{user}:{name}"


async def delete_user(user: str) -> datetime:
    """Deletes all diaries of a user, and returns the time by which the cluster's copies are gone too."""
    while keys := await limpet.list_keys(Diary, prefix=key_of(user)):
        for key in keys:
            await limpet.delete_key(Diary, key)
    return datetime.now(UTC) + timedelta(days=8)  # with the default settings


if __name__ == "__main__":
    app.worker("diaries").start()
