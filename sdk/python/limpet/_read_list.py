"""Reads a page of a stored list without a worker."""

from collections.abc import Callable, Coroutine
from dataclasses import dataclass, replace
from typing import Any

from limpet._base import _options
from limpet._call import Transport, declaration_of
from limpet._state._lists import MAX_PAGE_ITEMS
from limpet._stored import Stored
from limpet._stored_list import MAX_POSITION, decode_item, title_of_list


@dataclass(frozen=True)
class ListPage:
    """Some items of a stored list. `length` counts the items of the whole list.

    Pages belong together only if they have the same `generation`. It changes when the list is cleared, cut,
    deleted, imported or restored, and is "" for an empty list.
    """

    items: list[Any]
    length: int
    generation: str


async def read_list(
    cls: type[Stored[Any]], key: str | int, name: str, /, start: int = 0, limit: int = 100, *, or_json: bool = False
) -> ListPage:
    """Returns up to `limit` items (1 to 1,000) from the position `start` on, after all completed calls of the key.

    `name` is the attribute of the class's `StoredList`. If the key doesn't exist, the page is empty.
    With `or_json`, an item that doesn't fit its type comes as a `JsonItem`.
    """
    _, reading, decode = prepare_read(cls, key, name, start, limit, or_json)
    return decode(await reading)


def prepare_read(
    owner: type[Any], key: str | int, name: str, start: int, limit: int, or_json: bool
) -> tuple[Transport, Coroutine[Any, Any, ListPage], Callable[[ListPage], ListPage]]:
    """Returns the steps of `read_list`. The user's validators must run in the caller's thread."""
    declaration, key_text = declaration_of(owner), _options.key(key)
    if not (types := declaration.cls.list_types):
        raise TypeError(f"{owner.__name__} has no list {name!r}: declare a limpet.StoredList in a limpet.Stored class")
    _options.choice(f"the name of the list of {owner.__name__}", name, tuple(types))
    _options.whole_number("start", start, 0, MAX_POSITION)
    _options.whole_number("limit", limit, 1, MAX_PAGE_ITEMS)
    _options.boolean("or_json", or_json)
    transport, title = declaration.transport(), title_of_list(owner, key_text, name)

    async def read() -> ListPage:
        texts: list[bytes] = []
        earlier = ""
        while True:  # a node can end a page early
            rest = start + len(texts), limit - len(texts)
            more, length, generation = await transport.read_list(declaration.cls, key_text, name, *rest)
            if texts and generation != earlier:
                texts = []
                continue
            texts, earlier = texts + more, generation
            if not more or len(texts) >= min(limit, length - start):
                return ListPage(texts, length, generation)

    def decode(page: ListPage) -> ListPage:
        items = [decode_item(types[name], title, *item, or_json) for item in enumerate(page.items, start)]
        return replace(page, items=items)

    return transport, read(), decode
