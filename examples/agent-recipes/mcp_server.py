import secrets
import sys
from collections.abc import Awaitable
from typing import Annotated

import limpet
from mcp.server import MCPServer
from mcp.server.mcpserver.exceptions import ToolError
from pydantic import BaseModel, Field

app = limpet.App()
server = MCPServer("shop")
Handle = Annotated[str, Field(pattern=r"^[0-9a-f]{32}$", description="a handle from create_basket")]
Item = Annotated[str, Field(min_length=1, max_length=200)]


class Contents(BaseModel):
    is_created: bool = False  # every key can be called, and an unknown or expired key has these defaults
    items: list[str] = []


@app.stateful(keep="1d")
class Basket(limpet.Stored[Contents]):
    async def create(self) -> None:
        self.state.is_created = True

    async def add(self, item: Item) -> list[str]:
        if len(await self.read()) >= 100:
            raise limpet.AppError("full", "A basket holds at most 100 items.")
        self.state.items.append(item)
        return self.state.items

    async def read(self) -> list[str]:
        if not self.state.is_created:
            raise limpet.AppError("unknown_handle", "This handle is unknown or has expired. Call create_basket.")
        return self.state.items


async def with_tool_errors(call: Awaitable[list[str]]) -> list[str]:
    try:
        return await call
    except limpet.CallError as error:
        if error.code in ("unknown_handle", "full"):
            raise ToolError(error.reason) from None
        raise  # MCPServer logs other errors, and hides their text from the client


@server.tool()
async def create_basket() -> str:
    """Creates an empty basket, and returns its handle. The handle expires a day after its last use."""
    handle = secrets.token_hex(16)
    await Basket.key(handle).create()
    return handle


@server.tool()
async def add_item(handle: Handle, item: Item) -> list[str]:
    """Adds an item to a basket, and returns all its items."""
    return await with_tool_errors(Basket.key(handle).add(item))


@server.tool()
async def list_items(handle: Handle) -> list[str]:
    """Returns the items of a basket."""
    return await with_tool_errors(Basket.key(handle).read())


if __name__ == "__main__":
    if len(sys.argv) == 1:
        app.worker("baskets").start()
    else:
        server.run("streamable-http", port=int(sys.argv[1]), stateless_http=True)
