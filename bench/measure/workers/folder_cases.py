"""The Python worker of `make measure NAME=folders`. ../folders.go describes its classes."""

import limpet
from pydantic import BaseModel

app = limpet.App()


class Count(BaseModel):
    count: int = 0


@app.stateful()
class Bare(limpet.Stored[Count]):
    async def add(self) -> bool:
        self.state.count += 1
        return self.state.count == 1


@app.stateful()
class Checkout(limpet.Stored[Count]):
    folder = limpet.Folder(sticky="SOFT")

    async def add(self) -> bool:
        self.state.count += 1
        return self.folder.is_new


if __name__ == "__main__":
    app.worker("folders").start()
