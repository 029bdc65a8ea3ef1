"""The tracebacks of failed calls and hooks."""

import asyncio
import json
import re
from pathlib import Path
from typing import Any

import limpet
import pytest
from limpet._base._stack import stack_of
from limpet.testing import FakeCluster

app = limpet.App()


async def fail() -> None:
    raise ValueError("no")


@app.stateful()
class Broken(limpet.Stateful):
    async def load(self) -> None:
        if self.key == "load":
            await fail()

    async def waits(self) -> None:
        await asyncio.wait_for(fail(), 30)

    async def parses(self) -> None:
        await limpet.to_thread(json.loads, "{")

    async def wraps(self) -> None:
        try:
            await asyncio.wait_for(fail(), 30)
        except ValueError as error:
            raise KeyError("k") from error

    async def groups(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(asyncio.wait_for(fail(), 30))

    async def returns_object(self) -> Any:
        return object()


@pytest.mark.parametrize(
    ("key", "method", "functions"),
    [
        ("load", "waits", ["load", "fail"]),
        ("k", "waits", ["waits", "fail"]),
        ("k", "parses", ["parses", "loads", "decode", "raw_decode"]),
        ("k", "wraps", ["wraps", "fail", "wraps"]),
        ("k", "groups", ["groups", "fail"]),
        ("k", "returns_object", []),
    ],
)
async def test_traceback_has_only_the_users_code_and_what_it_calls(key, method, functions):
    async with FakeCluster(app):
        with pytest.raises(limpet.CallError) as raised:
            await getattr(Broken.key(key), method)()
    stack = stack_of(raised.value.__cause__)
    assert re.findall(r", line \d+, in (\w+)", stack) == functions
    assert stack if functions else stack == ""
    assert str(Path(limpet.__file__).parent) not in stack and "HookError" not in stack
