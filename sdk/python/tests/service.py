"""The worker of test_cluster.py. Its store is the directory in the variable STORE."""

import asyncio
import json
import os
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import Any

import limpet
from hatchet_sdk import Context, DurableContext, Hatchet, Standalone

app = limpet.App()


def path(name: str) -> Path:
    return Path(os.environ["STORE"], name)


async def wait_for_file(name: str) -> None:
    while not path(name).exists():
        await asyncio.sleep(0.02)


@app.stateful(max_keys=2, idle="1h", age="1d", saves="on_leave")
class Notes(limpet.Stateful):
    async def load(self) -> None:
        self._step("load")
        file = path(f"{self.key}.json")
        self.lines: list[str]
        self.lines, self.last_call = json.loads(file.read_text()) if file.exists() else ([], None)

    async def save(self) -> None:
        self._step("save")
        path(f"{self.key}.json").write_text(json.dumps([self.lines, self.last_call]))

    async def close(self) -> None:
        self._step("close")

    async def add(self, line: str) -> list[str]:
        self.lines.append(line)
        return self.lines

    def _step(self, name: str) -> None:
        with path(f"{self.key}.events").open("a") as events:
            events.write(name + "\n")


@app.stateful(name="front-desk", version=3)
class Desk(limpet.Stateful):
    async def load(self) -> None:
        await Notes.key(self.key).add("load")

    @limpet.method(retries=1)
    async def passOn(self, line: str) -> list[str]:
        lines = await Notes.key(self.key).add(line)
        if self.context.attempt_number == 1:
            raise OSError("first attempt")
        return lines

    @limpet.method(retries=1)
    async def run_children(self) -> list[list[str]]:
        async def run_child() -> list[str]:
            return list((await workflows(app.hatchet)[0].aio_run({"key": self.key}))["lines"])

        seen = [await run_child(), await limpet.step("child", run_child), await run_child()]
        if self.context.attempt_number == 1:
            raise OSError("first attempt")
        return seen

    async def add_now_and_later(self, line: str) -> None:
        async def later() -> None:
            await wait_for_file(f"{self.key}.later")
            await Notes.key(self.key).add(line)
            path(f"{self.key}.added").touch()

        await Notes.key(self.key).add(line)
        self.background = asyncio.create_task(later())

    async def hold(self) -> str:
        path(f"{self.key}.held").touch()
        await wait_for_file(f"{self.key}.go")
        return self.context.workflow_run_id

    @limpet.method(shared=True)
    async def end_hold(self) -> str:
        path(f"{self.key}.go").touch()
        return self.context.workflow_run_id

    async def metadata(self) -> dict[str, Any]:
        return dict(self.context.additional_metadata)


@app.stateful(name="team_board", saves="on_leave")
class Board(limpet.Stateful):
    """Its name begins with the namespace of a test."""

    async def save(self) -> None:
        path(f"{self.key}.saved").touch()

    async def inner_metadata(self) -> dict[str, Any]:
        return await Desk.key(self.key).metadata()


def workflows(hatchet: Hatchet) -> list[Standalone[dict[str, Any], dict[str, Any]]]:
    @hatchet.task(name="ordinary", input_validator=dict[str, Any])
    async def ordinary(run_input: dict[str, Any], context: Context) -> dict[str, Any]:
        return {"lines": await Notes.key(run_input["key"]).add(context.lifespan)}

    @hatchet.durable_task(name="durable", input_validator=dict[str, Any])
    async def durable(run_input: dict[str, Any], context: DurableContext) -> dict[str, Any]:
        try:
            return {"lines": await Notes.key(run_input["key"]).add(run_input["line"])}
        except limpet.CallError as error:
            return {"error": error.reason, "code": error.code}

    return [ordinary, durable]


async def lifespan() -> AsyncGenerator[str, None]:
    yield "from the lifespan"
    print("the lifespan has ended")


if __name__ == "__main__":
    app.worker("service", workflows=workflows(app.hatchet), lifespan=lifespan).start()
