from datetime import UTC, datetime, timedelta

import limpet

app = limpet.App()


@app.stateful(record=False)  # the history keeps no arguments and results
class Diary(limpet.Stored[dict[str, str]]):
    entries = limpet.StoredList(str)

    async def write(self, text: str) -> int:
        self.entries.append(text)
        return len(self.entries)

    async def forget(self) -> None:
        self.destroy()


async def delete_user(user: str) -> datetime:
    """Deletes all diaries of a user, and returns the time by which the cluster's copies are gone too."""
    while keys := await limpet.list_keys(Diary, prefix=f"{user}:"):
        for key in keys:
            await Diary.key(key).forget()
    return datetime.now(UTC) + timedelta(days=8)  # with the default settings


if __name__ == "__main__":
    app.worker("diaries").start()
