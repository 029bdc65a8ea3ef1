"""A chat whose conversations stay in the memory of a worker. "chat.py NAME" starts a worker."""

import sys
from collections import deque
from uuid import UUID

import limpet
import model
from pydantic import BaseModel, Field

app = limpet.App()


class Message(BaseModel):
    text: str = Field(min_length=1, max_length=1000)


class Answer(BaseModel):
    text: str
    turn: int
    cached_tokens: int  # the part of the conversation that the model didn't have to read again


class Conversation(BaseModel):
    messages: list[dict[str, str]] = []


@app.stateful(max_keys=20, idle="30m", keep="30d")
class Chat(limpet.Stored[Conversation]):
    async def load(self) -> None:
        self.session = model.Session()  # the attention cache, which only this worker's memory has
        self.stopped: deque[UUID] = deque(maxlen=10)  # the runs of the latest answers that the user has stopped

    @limpet.method(retries=2, timeout="5m")
    async def say(self, message: Message) -> Answer:
        self.state.messages.append({"role": "user", "content": message.text, "run_id": self.run_id})
        text = ""
        async for piece in self.session.answer(self.state.messages):
            await self.stream(piece)
            text += piece
            if UUID(self.run_id) in self.stopped:
                break
        self.state.messages.append({"role": "assistant", "content": text})
        return Answer(text=text, turn=len(self.state.messages) // 2, cached_tokens=self.session.reused)

    @limpet.method(shared=True)
    async def stop(self, run_id: UUID) -> None:
        """Ends the answer of a call of say after its next piece. Cancelling that call would discard the whole turn."""
        self.stopped.append(run_id)

    async def history(self) -> list[dict[str, str]]:
        return self.state.messages


if __name__ == "__main__":
    model.load()
    app.worker(sys.argv[1] if sys.argv[1:] else "chat").start()
