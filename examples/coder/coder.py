"""A coding agent. Each project is a key, with its own conversation, checkout and dev server."""

import os
import shutil
from pathlib import Path
from typing import Annotated, Any, NamedTuple

import limpet
from limpet.pydantic_ai import Chat, Durability
from pydantic import Field
from pydantic_ai import Agent, RunContext, ToolFailed
from scripted_model import scripted_model
from shell import FIRST_COMMIT, run_shell, stop_shell

HERE = Path(__file__).resolve().parent
VITE = str(HERE / "node_modules/.bin/vite")
INSTRUCTIONS = """You edit a website in a git checkout. The user sees it live, so don't start a server.
Vite serves index.html. Read a file before you replace it, commit each finished change, and answer briefly."""


class Site(NamedTuple):
    checkout: Path
    web: limpet.Port

    def find_file(self, path: str) -> Path:
        if not (file := (self.checkout / path).resolve()).is_relative_to(self.checkout.resolve()):
            raise ValueError(f"path is {path!r}: must be inside the checkout")
        return file


model = os.environ.get("CODER_MODEL") or scripted_model
agent = Agent[Site](model, name="coder", deps_type=Site, instructions=INSTRUCTIONS, capabilities=[Durability()])


@agent.tool
async def read_file(ctx: RunContext[Site], path: str) -> str:
    """Returns the text of a file."""
    try:
        if (file := ctx.deps.find_file(path)).stat().st_size > 200_000:
            raise ValueError(f"{path} has more than 200 kB: read a part of it with run_command")
        return file.read_text(encoding="utf-8")
    except (OSError, ValueError) as error:
        raise ToolFailed(str(error)) from error


@agent.tool(sequential=True)  # If the worker dies during this tool, it runs again, with the same result.
async def write_file(ctx: RunContext[Site], path: str, text: str) -> str:
    """Creates or replaces a whole file."""
    try:
        (file := ctx.deps.find_file(path)).parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text, encoding="utf-8")
    except (OSError, ValueError) as error:
        raise ToolFailed(str(error)) from error
    return f"Wrote {path}."


@agent.tool(sequential=True, metadata={"limpet": {"at_most_once": True}})  # A command may not be safe to repeat.
async def run_command(ctx: RunContext[Site], command: str) -> str:
    """Runs a shell command in the checkout for up to two minutes, and returns the end of its output."""
    try:
        return await run_shell(command, ctx.deps.checkout, seconds=120, name=limpet.current_call_id())
    except (OSError, ValueError) as error:
        raise ToolFailed(str(error)) from error


@agent.tool
async def read_server_output(ctx: RunContext[Site]) -> str:
    """Returns the last lines of the dev server. If it has ended, it starts again when the user reloads the preview."""
    return (await ctx.deps.web.output())[-4000:]


app = limpet.App()


@app.stateful(idle=os.environ.get("CODER_IDLE", "15m"), max_keys=10)
class Project(Chat[dict[str, Any]]):
    agent = agent
    folder = limpet.Folder(sticky="HARD")  # The files exist only here, so calls wait for this disk.
    web = limpet.Port()

    async def load(self) -> None:
        if self.folder.is_new:
            shutil.copytree(HERE / "starter", self.folder.path, dirs_exist_ok=True)  # or clone a repository
            await run_shell(FIRST_COMMIT, self.folder.path, seconds=30)
        (self.folder.path / ".git/index.lock").unlink(missing_ok=True)  # A killed git leaves its lock.
        vite = [VITE, "--host", "127.0.0.1", "--strictPort", "--port", str(self.web.number)]
        await self.web.start(vite, cwd=self.folder.path, wait=False)  # A broken server mustn't lock the agent out.

    @property
    def run_options(self) -> dict[str, Any]:
        return {"deps": Site(self.folder.path, self.web)}

    @limpet.method(shared=True)
    async def stop(self, run_id: Annotated[str, Field(max_length=256)]) -> None:
        await super().stop(run_id)
        stop_shell(run_id)  # Otherwise, the answer would wait for its command.


if __name__ == "__main__":
    app.worker("coder").start()
