"""A chat whose conversations stay in the memory of a worker. "chat.py NAME" starts a worker."""

import sys

import limpet
import model
import store
from pydantic import BaseModel, Field

app = limpet.App()


class Message(BaseModel):
    text: str = Field(min_length=1, max_length=1000)


class Answer(BaseModel):
    text: str
    turn: int
    cached_tokens: int  # the part of the conversation that the model didn't have to read again


@app.stateful(max_keys=20, idle="30m", fenced=True)
class Chat(limpet.Stateful):
    async def load(self) -> None:
        self.messages, self.last_call = await limpet.to_thread(store.load, self.key, self.fence)
        self.session = model.Session()

    async def save(self) -> None:
        await limpet.to_thread(store.save, self.key, self.fence, self.messages, self.last_call)

    @limpet.method(save=True, retries=2, timeout="5m")
    async def say(self, message: Message) -> Answer:
        self.messages.append({"role": "user", "content": message.text, "run_id": self.run_id})
        text = ""
        async for piece in self.session.answer(self.messages):
            await self.stream(piece)
            text += piece
        self.messages.append({"role": "assistant", "content": text})
        return Answer(text=text, turn=len(self.messages) // 2, cached_tokens=self.session.reused)

    async def history(self) -> list[dict[str, str]]:
        return self.messages


if __name__ == "__main__":
    model.load()
    app.worker(sys.argv[1] if sys.argv[1:] else "chat").start()
