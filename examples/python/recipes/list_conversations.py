import limpet
from pydantic import BaseModel

app = limpet.App()


class Heading(BaseModel):
    title: str = ""


@app.stateful()
class Thread(limpet.Stored[Heading]):
    async def say(self, text: str) -> str:
        self.state.title = self.state.title or text[:40]
        return self.state.title


def key_of(user: str, name: str = "") -> str:
    """Returns a key of a user. Without a name, it returns the prefix of all the user's keys."""
    if ":" in user:  # the prefix of "acme" would match the keys of "acme:7"
        raise ValueError(f"the user's ID {user!r} must not contain a colon")
    return f"{user}:{name}"


async def list_threads(user: str, after: str = "") -> list[tuple[str, str]]:
    """Returns up to 20 keys with their titles. For the next page, pass the last key as `after`."""
    keys = await limpet.list_keys(Thread, prefix=key_of(user), after=after, limit=20)
    states = [await limpet.read_state(Thread, key) for key in keys]
    return [(key, state.title if state else "") for key, state in zip(keys, states, strict=True)]


if __name__ == "__main__":
    app.worker("threads").start()
