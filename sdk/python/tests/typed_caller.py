"""The types that a caller sees. `make lint NAME=python` checks them, and fails if an ignored error is gone."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import assert_type

import limpet
from limpet.testing import FakeCluster
from pydantic import BaseModel

app = limpet.App()


class Message(BaseModel):
    text: str


@app.stateful(max_keys=100, idle="30m", saves="on_leave")
class Chat(limpet.Stateful):
    @limpet.method(retries=2, save=True)
    async def say(self, message: Message) -> list[str]:
        assert_type(self.key, str)
        assert_type(self.fence, int)
        assert_type(await limpet.to_thread(len, message.text), int)
        return [message.text]

    async def count(self) -> int:
        return 0

    async def save(self) -> None:
        assert_type(self.last_call, str | None)


@app.stateful()
class Room(limpet.Stored[Message]):
    async def say(self, message: Message) -> str:
        self.publish(message)
        assert_type(limpet.current_user(), str | None)
        return assert_type(self.cursor, str)


@app.stateful()
class Archive(limpet.Stored[Message]):
    messages = limpet.StoredList(Message)
    mixed: limpet.StoredList[int | str] = limpet.StoredList(int | str)

    async def add(self, message: Message) -> None:
        self.messages.append(message)
        assert_type(await self.messages.last(1), list[Message])
        assert_type([item async for item in self.mixed], list[int | str])
        assert_type(await limpet.read_list(Archive, "k", "messages", start=1), limpet.ListPage)
        self.messages.append("hello")  # type: ignore[arg-type]
        self.messages[0]  # type: ignore[index]
        self.messages = []  # type: ignore[assignment]


@app.stateful()
class Workspace(limpet.Stored[Message]):
    folder = limpet.Folder(sticky="SOFT", wait="1m")
    web = limpet.Port(grace="2m")

    async def serve(self) -> str:
        await self.web.start(["serve", self.folder.path], cwd=self.folder.path, env={"DATA": self.folder.path})
        await self.web.start(["serve", assert_type(self.web.number, int)])  # type: ignore[list-item]
        return assert_type(await limpet.create_url(Workspace, self.key, "web", user="ada"), str)

    async def look(self) -> None:
        assert_type(self.folder.path, Path)
        assert_type(self.folder.is_new, bool)
        self.folder.path = Path()  # type: ignore[misc]
        limpet.Folder(sticky="soft")  # type: ignore[arg-type]
        limpet.Folder()  # type: ignore[call-arg]


async def right_calls(cluster: FakeCluster) -> None:
    assert_type(await Chat.key("k").say(Message(text="hello")), list[str])
    assert_type(await Chat.key(17, release=True).count(), int)
    call = await limpet.start(Chat.key("k").say, Message(text="hello"))
    async for chunk in call:
        assert_type(chunk, limpet.Chunk)
    assert_type(await call.result(), list[str])
    assert_type(await call.instance(), limpet.InstanceInfo | None)
    assert_type(await cluster.repeat(call), list[str])
    assert_type(cluster.instance(Chat, "k"), Chat)
    assert_type(await limpet.create_ticket(Chat, "k", user="ada", methods=["say"]), str)
    async with limpet.watch(Room, "k") as updates:
        async for update in updates:
            assert_type(update, limpet.Update)


async def wrong_calls() -> None:
    await Chat.key("k").say("hello")  # type: ignore[arg-type]
    await Chat.key("k").say()  # type: ignore[call-arg]
    await Chat.key("k").shout()  # type: ignore[attr-defined]
    Chat.key(1.5)  # type: ignore[arg-type]
    await limpet.start(Chat.key("k").say, "hello")  # type: ignore[arg-type]
    limpet.watch(Chat, "k")  # type: ignore[arg-type]


class Model(limpet.Stateful):
    gpu = limpet.Resource(lambda key: len(key) / 2)

    async def load(self) -> None:
        assert_type(self.gpu.amount, float)
        limpet.Resource("14")  # type: ignore[arg-type]


async def steps() -> None:
    async def ask(text: str) -> Message:
        return Message(text=text)

    def count(text: str, start: int) -> int:
        return start + len(text)

    assert_type(await limpet.step("a", ask, "hello"), Message)
    assert_type(await limpet.step("a", count, "hello", 1, at_most_once=True), int)
    assert_type(await limpet.step("a", Chat.key("k").count), int)
    assert_type(await limpet.step("a", lambda: ask("hello"), returns=Message), Message)
    assert_type(await limpet.step("a", lambda: ask("hello"), returns=Message | None), Message)
    assert_type(await limpet.step("a", lambda: [], returns=list[int]), list[int])
    assert_type(limpet.step_id(), str)
    call = assert_type(limpet.current_call(), limpet.CurrentCall)
    assert_type((call.id, call.user), tuple[str, str | None])
    assert_type(await call.step("a", ask, "hello"), Message)
    assert_type(await call.step("a", lambda: [], returns=list[int]), list[int])
    assert_type(await call.run(Chat.key("k").count), int)
    assert_type(await call.run(count, "hello", start=1), int)

    async def words(text: str) -> AsyncIterator[Message]:
        yield Message(text=text)

    async def open_stream() -> AsyncIterator[Message]:
        return words("hello")

    assert_type(await anext(limpet.yielding_step("a", words, "hello")), Message)
    assert_type(await anext(call.yielding_step("a", open_stream)), Message)
    assert_type(call.yielding_step("a", lambda: [], yields=int), limpet.YieldingStep[int])
    limpet.yielding_step("a", words, 5)  # type: ignore[arg-type]
    await call.step("a", ask, 5)  # type: ignore[arg-type]
    await limpet.step("a", ask, 5)  # type: ignore[arg-type]
    await limpet.step("a", count, "hello")  # type: ignore[arg-type]
