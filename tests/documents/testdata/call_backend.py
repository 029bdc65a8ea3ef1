"""Sends two messages to the web backend of the manual, which the test has saved as program.py."""

import asyncio
import importlib
import sys

from aiohttp.test_utils import TestClient, TestServer


async def main() -> None:
    sys.path.insert(0, ".")
    async with TestClient(TestServer(importlib.import_module("program").backend)) as client:
        for text in ["hello", "again"]:
            answer = await client.post("/chats/1", data=text)
            print(await answer.text())


asyncio.run(main())
