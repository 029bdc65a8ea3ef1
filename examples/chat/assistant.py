"""A chat whose conversations stay in the memory of a worker. "assistant.py NAME" starts a worker."""

import sys
from collections import deque
from uuid import UUID

import limpet
import model
from pydantic import BaseModel, Field

app = limpet.App()


class Message(BaseModel):
    text: str = Field(min_length=1, max_length=1000)


class Reminder(Message):
    seconds: int = Field(ge=1, le=86400)


class Answer(BaseModel):
    text: str
    turn: int
    cached_tokens: int  # the part of the conversation that the model didn't have to read again


class Conversation(BaseModel):
    messages: list[dict[str, str]] = []


class History(Conversation):
    cursor: str  # a watcher that starts here gets exactly the later messages


@app.stateful(max_keys=20, idle="30m", keep="30d")
class Chat(limpet.Stored[Conversation]):
    async def load(self) -> None:
        self.session = model.Session()  # the attention cache, which only this worker's memory has
        self.stopped: deque[UUID] = deque(maxlen=10)  # the runs of the latest answers that the user has stopped

    @limpet.method(retries=2, timeout="5m")
    async def say(self, message: Message) -> Answer:
        await self.stream({"question": message.text})  # Events wait for the end of the call, but streams don't.
        self._add("user", message.text)
        dialogue = [entry for entry in self.state.messages if entry["role"] != "reminder"]
        text = ""
        async for piece in self.session.answer(dialogue):
            await self.stream(piece)
            text += piece
            if UUID(self.run_id) in self.stopped:
                break
        self._add("assistant", text)
        return Answer(text=text, turn=len(dialogue) // 2 + 1, cached_tokens=self.session.reused)

    @limpet.method(shared=True)
    async def stop(self, run_id: UUID) -> None:
        """Ends the answer of a call of say after its next piece. Cancelling that call would discard the whole turn."""
        self.stopped.append(run_id)

    @limpet.method(shared=True)
    async def history(self) -> History:
        """Returns the stored messages. It is shared, so that a new tab needn't wait for the end of an answer."""
        return History(messages=self.state.messages, cursor=self.cursor)

    async def set_reminder(self, reminder: Reminder) -> None:
        self.timer("reminder", after=f"{reminder.seconds}s").remind(reminder.text)

    @limpet.method(timer_only=True)
    async def remind(self, text: str) -> None:
        self._add("reminder", text)

    def _add(self, role: str, content: str) -> None:
        """Stores a message and sends it to all tabs, if and when the call completes."""
        entry = {"role": role, "content": content, "run_id": self.run_id}
        self.state.messages.append(entry)
        self.publish(entry)


if __name__ == "__main__":
    model.load()
    app.worker(sys.argv[1] if sys.argv[1:] else "chat").start()
