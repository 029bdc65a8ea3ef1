"""Mistakes in the declaration of a folder, a port or a resource that would leave it without effect."""

import asyncio
from typing import Any

import limpet
import pytest
from limpet.testing import FakeCluster
from tests.test_folders import declare

MEMBERS = {"folder": limpet.Folder(sticky="SOFT"), "port": limpet.Port(), "gpu": limpet.Resource(14)}
KINDS = [type(member) for member in MEMBERS.values()]


def call_once(**members: Any) -> None:
    async def call() -> None:
        thing = declare(app=(app := limpet.App()), **members)
        async with FakeCluster(app):
            await thing.key("k").look()

    asyncio.run(call())


@pytest.mark.parametrize("kind", KINDS)
def test_declaration_without_parentheses(kind: type[Any]) -> None:
    problem = rf"Thing\.x is the class {kind.__name__} itself.*write x = limpet\.{kind.__name__}\("
    with pytest.raises(TypeError, match=problem):
        declare(x=kind)
    with pytest.raises(TypeError, match=problem):
        declare(type("Base", (limpet.Stored,), {"x": kind}))


@pytest.mark.parametrize("hook", ["__init__", "load"])
@pytest.mark.parametrize("member", [*MEMBERS.values(), *KINDS], ids=repr)
def test_declaration_in_an_instance(member: Any, hook: str) -> None:
    def assign(self: Any) -> None:
        self.x = member

    async def load(self: Any) -> None:
        assert hook == "load", "load has run after a wrong __init__"
        assign(self)

    with pytest.raises(limpet.CallError, match=r"self\.x is a (\w+) .*write x = limpet\.\1\(.*\) in the body of Thing"):
        call_once(load=load, **({"__init__": assign} if hook == "__init__" else {}))


def test_instance_can_keep_a_declared_member_under_another_name() -> None:
    async def load(self: Any) -> None:
        self.a, self.b, self.c = self.folder, self.port, self.gpu

    call_once(load=load, **MEMBERS)
