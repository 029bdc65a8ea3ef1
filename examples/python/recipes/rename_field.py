import limpet
from pydantic import AliasChoices, BaseModel, Field

app = limpet.App()


class Details(BaseModel):
    nickname: str = Field(default="", validation_alias=AliasChoices("nickname", "name"))


@app.stateful(version=2)  # keeps keys away from the workers with the old code
class Profile(limpet.Stored[Details]):
    async def greet(self) -> str:
        return f"Hello, {self.state.nickname}"

    async def rename(self, nickname: str) -> None:
        self.state.nickname = nickname


if __name__ == "__main__":
    app.worker("profiles").start()
