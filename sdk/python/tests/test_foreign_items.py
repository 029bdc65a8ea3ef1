"""Items that no longer fit their type, and types like the messages of OpenAI and Anthropic."""

from collections.abc import Iterable
from typing import Any, Literal, NotRequired

import limpet
import pytest
from limpet._base._values import Codec
from limpet._call import declaration_of
from pydantic import BaseModel
from scripted import keys_of
from typing_extensions import TypedDict


class Part(TypedDict):
    type: Literal["text"]
    text: str


class Result(TypedDict):
    type: Literal["result"]
    content: str | Iterable[Part]


class UserMessage(TypedDict):
    role: Literal["user"]
    content: str | Iterable[Part | Result]


class AssistantMessage(TypedDict):
    role: Literal["assistant"]
    content: str | Iterable[Part] | None
    tool_calls: NotRequired[Iterable[dict[str, Any]]]


Message = UserMessage | AssistantMessage
ARGUMENT = Codec(Message, "input")  # its iterators work only while it exists


class Turn(BaseModel):
    message: Message


class Memory(BaseModel):
    messages: list[Message] = []
    turns: list[Turn] = []


@pytest.mark.parametrize(
    "message",
    [
        {"role": "user", "content": "hi"},
        {"role": "user", "content": ""},
        {"role": "user", "content": [{"type": "result", "content": [{"type": "text", "text": "a"}]}]},
        {"role": "user", "content": [{"type": "result", "content": "a"}]},
        {"role": "assistant", "content": None, "tool_calls": [{"id": "1"}]},
    ],
)
async def test_iterables_are_read_as_lists(message: Any) -> None:
    async def write(self: Any) -> None:
        self.items.append(await limpet.step("a", lambda: message, returns=Message))
        self.state.messages.append(message)
        self.state.turns.append(Turn(message=message))

    async def read(self: Any) -> list[Any]:
        return [*await self.items.last(1), *self.state.messages, self.state.turns[0].message]

    async with keys_of(Memory, items=limpet.StoredList(Message)) as keys:
        await keys.run(write)
        assert await keys.run(read) == [message] * 3
        await keys.reload()
        assert await keys.run(read) == [message] * 3
        await keys.run(lambda self: self.items.append(ARGUMENT.decode(message, {})))  # an argument
        assert await keys.run(lambda self: self.items.last(1)) == [message]
    assert Memory.__pydantic_complete__


@pytest.mark.parametrize("root", ["input", "output"])
def test_arguments_and_results_keep_their_iterators(root: str) -> None:
    assert next(Codec(Iterable[int] | None, root).decode([1, "unread"], {})) == 1
    codec, part = Codec(Turn, root), {"type": "text", "text": "a"}
    parts, text = (codec.decode({"message": {"role": "user", "content": one}}, {}) for one in ([part], "hi"))
    assert (next(parts.message["content"]), text.message["content"]) == (part, "hi")


async def test_used_iterator_is_refused() -> None:
    message = ARGUMENT.decode({"role": "user", "content": [{"type": "text", "text": "a"}]}, {})
    list(message["content"])
    async with keys_of(dict, items=limpet.StoredList(Message)) as keys:
        assert "already read" in await keys.refusal("self.items.append(message)", message=message)


@pytest.mark.parametrize("verb", ["append", "return", "yield"])
async def test_error_about_an_object_names_its_json_form(verb: str) -> None:
    turn = Turn(message={"role": "user", "content": "hi"})
    actions = {
        "append": lambda self: self.items.append(turn),
        "return": lambda _: limpet.step("a", lambda: turn),
        "yield": lambda _: anext(limpet.yielding_step("a", lambda: [turn])),
    }
    async with keys_of(dict, items=limpet.StoredList(Message)) as keys:
        with pytest.raises(limpet.CallError, match=rf'{verb} its JSON form, such as value.model_dump\(mode="json"\)'):
            await keys.run(actions[verb])


@pytest.mark.parametrize(
    ("extra", "problem"),
    [
        ({"annotations": []}, "value has the key 'annotations', which its type lacks and would lose: remove the key"),
        ({"a": "secret", "b": 1}, "value has the keys 'a', 'b', which its type lacks and would lose: remove the keys"),
        ({"content": [{"type": "text", "text": "a", "index": 0}]}, "has the key 'index'"),
    ],
)
async def test_error_names_the_keys_that_the_type_lacks(extra: dict[str, Any], problem: str) -> None:
    async with keys_of(dict, items=limpet.StoredList(Message)) as keys:
        with pytest.raises(limpet.CallError, match=rf"{problem}.*StoredList\(dict\)") as caught:
            await keys.run(lambda self: self.items.append({"role": "assistant", "content": "hi", **extra}))
    assert "JSON form" not in str(caught.value) and "secret" not in str(caught.value)


@pytest.mark.parametrize("item", [{"a": "1"}, {"a": [None]}])
async def test_error_about_plain_json_does_not_name_the_json_form(item: Any) -> None:
    async with keys_of(dict, items=limpet.StoredList(dict[str, int])) as keys:
        with pytest.raises(limpet.CallError, match="can't be stored exactly") as caught:
            await keys.run(lambda self: self.items.append(item))
    assert "JSON form" not in str(caught.value)


async def test_shortened_value_ends_with_an_ellipsis() -> None:
    turn = Turn(message={"role": "user", "content": "x" * 200})
    async with keys_of(dict) as keys:
        with pytest.raises(limpet.CallError, match=r"x\.\.\. Return plain data"):
            await keys.run(lambda _: limpet.step("a", lambda: turn))


async def test_item_that_does_not_fit_comes_as_json() -> None:
    async def read(self: Any) -> list[Any]:
        view = self.items.or_json()
        for failing, advice in (self.items.last(2), "or_json"), (self.items.pop(), r"or_json.*truncate\(1\)"):
            with pytest.raises(limpet.StateError, match=advice):
                await failing
        return [await view.last(5), await view.read(0, 5), [item async for item in view]]

    async with keys_of(dict, items=limpet.StoredList(int)) as keys:
        await keys.do("self.items.extend([1, 2])")
        await keys.reload()
        keys.cluster._store.get((declaration_of(keys.cls).cls, "ann")).lists["items"].items[1] = b'{"a":[1]}'
        for first, second in (
            *await keys.run(read),
            (await limpet.read_list(keys.cls, "ann", "items", or_json=True)).items,
        ):
            assert (first, second.value, second.position) == (1, {"a": [1]}, 1) and "doesn't fit" in second.error
