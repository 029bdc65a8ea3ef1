from typing import Annotated

import limpet
from pydantic import BaseModel, Field

app = limpet.App()


class Message(BaseModel):
    role: str
    text: str


async def ask_model(recent: list[Message]) -> str:
    return f"You said {recent[-1].text}"  # call your model here


@app.stateful()
class Assistant(limpet.Stored[dict[str, str]]):
    messages = limpet.StoredList(Message)

    async def say(self, text: Annotated[str, Field(max_length=10_000)]) -> str:
        self.messages.append(Message(role="user", text=text))
        answer = await limpet.step("model", ask_model, await self.messages.last(20))
        self.messages.append(Message(role="assistant", text=answer))
        return answer

    @limpet.method(shared=True)  # doesn't wait for a running `say`
    async def page(self, start: Annotated[int, Field(ge=0, lt=2**32)]) -> list[Message]:
        return await self.messages.read(start, 50)


if __name__ == "__main__":
    app.worker("assistants").start()
