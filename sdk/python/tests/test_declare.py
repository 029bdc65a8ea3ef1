"""Wrong options, names and signatures are errors when a class is declared."""

import re
from collections.abc import AsyncIterator
from datetime import timedelta
from typing import Any

import limpet
import pytest
from limpet.testing import FakeCluster


async def plain(self: Any) -> None: ...
async def two_arguments(self: Any, a: int, b: int) -> None: ...
async def many_arguments(self: Any, *a: int) -> None: ...
async def unknown_type(self: Any, a: "Missing") -> None: ...  # noqa: F821
async def no_json(self: Any) -> limpet.App: ...
def blocking(self: Any) -> None: ...
def needs_argument(self: Any, a: int) -> None: ...


async def generator(self: Any) -> AsyncIterator[str]:
    yield ""


@limpet.method(save=True)
async def saved(self: Any) -> None: ...


def declare(members: dict[str, Any], app: limpet.App | None = None, /, **options: Any) -> Any:
    return (app or limpet.App()).stateful(**options)(type("Chat", (limpet.Stateful,), members))


@pytest.mark.parametrize(
    ("option", "value"),
    [
        *[("max_keys", value) for value in (0, 1_000_001, 1.5, True, "3")],
        *[("idle", value) for value in ("30", 30, "", "0s", "8d", "1.5s", timedelta(milliseconds=1500))],
        ("age", "366d"),
        *[("name", value) for value in ("", "Chat", "a.b", "a/b", "a b", "x" * 101)],
    ],
)
def test_wrong_option_of_a_class(option: str, value: Any) -> None:
    with pytest.raises(ValueError, match=re.escape(f"{option} of Chat is {value!r}: must")):
        declare({"say": plain}, **{option: value})


@pytest.mark.parametrize(("option", "value"), [("retries", -1), ("retries", "2"), ("timeout", "2"), ("save", "yes")])
def test_wrong_option_of_a_method(option: str, value: Any) -> None:
    with pytest.raises(ValueError, match=re.escape(f"{option} is {value!r}: must")):
        limpet.method(**{option: value})


@pytest.mark.parametrize(
    ("name", "member"),
    [
        *[("talk", f) for f in (two_arguments, many_arguments, no_json, blocking, generator, saved)],
        *[(name, plain) for name in ("key", "fence", "run_id", "context", "stream", "last_call")],
        ("load", blocking),
        ("close", two_arguments),
        ("__init__", needs_argument),
    ],
)
def test_wrong_member(name: str, member: Any) -> None:
    with pytest.raises(TypeError, match=rf"Chat\.{name}\b"):
        declare({"say": plain, name: member})


def test_methods_that_differ_in_case() -> None:
    with pytest.raises(TypeError, match=r"say.*Say"):
        declare({"say": plain, "Say": plain})


def test_class_without_methods() -> None:
    with pytest.raises(TypeError, match="Chat"):
        declare({"load": plain, "_private": plain})


def test_hook_with_options() -> None:
    async def load(self: Any) -> None: ...

    with pytest.raises(TypeError, match="load"):
        limpet.method(retries=1)(load)


def test_two_classes_with_one_name() -> None:
    app = limpet.App()
    declare({"say": plain}, app)
    with pytest.raises(ValueError, match="'chat'"):
        declare({"say": plain}, app)
    declare({"say": plain}, app, name="other")


@pytest.mark.parametrize("key", ["", "é" * 129, "a\0", None, 1.5, True])
def test_wrong_key(key: Any) -> None:
    with pytest.raises(ValueError, match=re.escape(f"key is {key!r}")):
        declare({"say": plain}).key(key)


@pytest.mark.parametrize("name", ["load", "save", "close", "stream", "_private", "unknown"])
def test_only_public_methods_can_be_called(name: str) -> None:
    chat = declare({"say": plain, "load": plain, "_private": plain})
    with pytest.raises(AttributeError, match=name):
        getattr(chat.key("k"), name)


def test_subclass_needs_its_own_declaration() -> None:
    with pytest.raises(TypeError, match="Sub"):
        type("Sub", (declare({"say": plain}),), {}).key("k")


async def test_class_without_the_base_class_and_inherited_methods() -> None:
    app = limpet.App()

    class Greeting:
        async def greet(self) -> str:
            return self.greeting

    @app.stateful()
    class Plain(Greeting):
        def __init__(self) -> None:
            super().__init__()
            self.greeting = f"hello {self.key}"

    async with FakeCluster(app):
        assert await Plain.key(17).greet() == "hello 17"


def test_class_needs_no_parentheses() -> None:
    app = limpet.App()
    chat = app.stateful(type("Chat", (limpet.Stateful,), {"say": plain}))
    assert chat.key("k").say
    with pytest.raises(TypeError, match="name="):
        app.stateful("chat")


def test_missing_token_names_the_file_of_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("HATCHET_CLIENT_TOKEN", raising=False)
    with pytest.raises(limpet.ClusterError, match=re.escape(".limpet-dev/env")):
        limpet.App().worker("chat-1")


async def test_method_that_overrides_another_keeps_its_options() -> None:
    app, saves = limpet.App(), []

    class Base(limpet.Stateful):
        async def save(self) -> None:
            saves.append(self.key)

        @limpet.method(save=True)
        async def add(self) -> None: ...

    @app.stateful()
    class Child(Base):
        async def add(self) -> None: ...

    async with FakeCluster(app):
        await Child.key("k").add()
        assert saves == ["k"]


NOTEBOOK_CELL = """
@app.stateful()
class Cell(limpet.Stateful):
    async def get(self, later: "Later") -> int:
        return later.number + {}

@dataclasses.dataclass
class Later:
    number: int
"""


async def test_notebook_runs_a_cell_again_whose_annotation_is_defined_later() -> None:
    names: dict[str, Any] = {"__name__": "__main__", "app": limpet.App(), "limpet": limpet}
    exec("import dataclasses" + NOTEBOOK_CELL.format(1) + NOTEBOOK_CELL.format(2), names)
    async with FakeCluster(names["app"]):
        assert await names["Cell"].key("k").get(names["Later"](10)) == 12
