"""`StoredList`, which turns items into JSON and back, and checks that the current code may use the list."""

import asyncio
import functools
import inspect
import json
from collections.abc import AsyncIterator, Awaitable, Coroutine, Iterable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Generic, NoReturn, Self, TypeVar, cast, overload

from pydantic import BaseModel

from limpet._base import _options
from limpet._errors import STATE_LIMIT, StateError
from limpet._state._lists import MAX_CALL_BYTES, MAX_LISTS, CallLists, ListDraft, ListVersion
from limpet._state._read_back import DICT_ADVICE
from limpet._state._step_type import StepType, advise_json_form
from limpet._stored import Done, Stored, state_in_method
from limpet._task import Scope, Task, current_scope

T = TypeVar("T")

MAX_POSITION = 2**63 - 1
_OPERATIONS = (
    "use append, extend, clear, truncate, len, await pop(), await last(n), await read(start, limit) or async for"
)


@dataclass(frozen=True)
class JsonItem:
    """An item of a stored list that doesn't fit the list's type. `value` is its JSON, and `error` the reason."""

    value: Any = field(hash=False)
    position: int
    error: str


class StoredList(Generic[T]):
    """A list of any length beside the state of a `Stored` class: `messages = limpet.StoredList(Message)`.

    The cluster stores it under the attribute's name, and it is never loaded whole. Changes take effect together with
    the result of their call, or not at all. Reads and `async for` return copies, and cover the list as it was when they
    began. A method sees its own changes, and a shared method the committed list. Hooks and steps can only read.

    One call can add 3 MiB of JSON to all lists together. A key can have 16 lists.
    """

    _name = ""
    _instance: Stored[Any] | None = None  # set in the copies that `__get__` returns
    _allows_json = False  # true in the copy behind `or_json`

    @overload
    def __init__(self, item_type: type[T], /) -> None: ...

    @overload
    def __init__(self: "StoredList[Any]", item_type: object, /) -> None: ...

    def __init__(self, item_type: object, /) -> None:
        if isinstance(item_type, str):
            raise TypeError(f"StoredList needs the type of its items, not the string {item_type!r}: omit the quotes")
        try:
            self._type = StepType(item_type, is_item=True)
        except TypeError as error:
            raise TypeError(f"StoredList needs the type of its items, as in StoredList(str): {error}") from None

    def append(self, item: T, /) -> Awaitable[None]:
        """Adds a copy of an item. It raises `StateError` at a limit, or if the item can't be stored exactly."""
        return self.extend((item,))

    def extend(self, items: Iterable[T], /) -> Awaitable[None]:
        """Like `append` for each item, but after an error it has added none of them."""
        instance, action = self._bound_instance(), f"add to the list {self._name!r}"
        lists = state_in_method(instance, action).lists_of_call()
        if isinstance(items, str | bytes | bytearray | Mapping | BaseModel):
            raise TypeError(f"can't extend {self._title()} with a {type(items).__name__}: use append, or pass a list")
        texts, size = [], 0
        for position, item in enumerate(items, lists.draft(self._name).length):
            texts.append(text := self._encode(position, item))
            lists.check_room(self._name, size := size + len(text))
        # If this code runs in a thread, the method may have ended meanwhile.
        state_in_method(instance, action).lists_of_call().extend(self._name, texts)
        return Done()

    def _encode(self, position: int, item: T) -> bytes:
        try:
            text = self._type.encode(item)[0].encode()
        except StateError as error:
            problem = str(error).replace(DICT_ADVICE, "declare the list as StoredList(dict)")
            problem += advise_json_form(item, "append")
            raise StateError(f"item {position} of {self._title()} can't be stored exactly: {problem}") from None
        if len(text) > MAX_CALL_BYTES:
            raise StateError(
                f"item {position} of {self._title()} has {len(text)} bytes, but the limit is {MAX_CALL_BYTES}: "
                "split the item over several calls, or store large data elsewhere and append a reference",
                STATE_LIMIT,
            )
        return text

    def clear(self) -> Awaitable[None]:
        """Removes all items."""
        self._lists_to("clear").truncate(self._name, 0)
        return Done()

    def truncate(self, length: int, /) -> Awaitable[None]:
        """Keeps the first `length` items, and removes the others. It does nothing if the list isn't longer."""
        self._lists_to("truncate").truncate(self._name, _options.whole_number("length", length, 0, MAX_POSITION))
        return Done()

    async def pop(self) -> T:
        """Removes the last item, and returns it. It raises `IndexError` if the list is empty.

        If the item doesn't fit its type, it raises `StateError`, and removes nothing.
        """
        async with self._lists_to("pop from").popping:
            load = functools.partial(self._load, self._check_scope(current_scope()))
            while (position := (draft := self._lists_to("pop from").draft(self._name)).length - 1) >= 0:
                kept = draft.kept
                (text,) = await draft.read_page(position, position + 1, load)
                lists = self._lists_to("pop from")
                # If other code has changed the list during the load, another item may be the last one.
                if lists.draft(self._name) is draft and (draft.kept, draft.length) == (kept, position + 1):
                    try:
                        item = decode_item(self._type, self._title(), position, text, False)
                    except StateError as error:
                        raise StateError(f"{error}; to remove this item, use truncate({position})") from None
                    lists.truncate(self._name, position)
                    return cast(T, item)
        raise IndexError(f"can't pop from {self._title()}, because it is empty")

    def _lists_to(self, verb: str) -> CallLists:
        return state_in_method(self._bound_instance(), f"{verb} the list {self._name!r}").lists_of_call()

    def or_json(self) -> "ListView[T | JsonItem]":
        """Returns a view for reading, in which an item that doesn't fit its type comes as a `JsonItem`."""
        tolerant: StoredList[Any] = self.__get__(self._bound_instance())
        tolerant._allows_json = True
        return ListView(tolerant)

    def __len__(self) -> int:
        return self._find_draft()[1].length

    def last(self, n: int) -> Coroutine[Any, Any, list[T]]:
        """Returns up to `n` latest items, the oldest first. The instance caches up to 1,000 items with 256 KiB."""
        _options.whole_number("n", n, 0, MAX_POSITION)
        return self.read(max(0, len(self) - n), n)

    def read(self, start: int, limit: int) -> Coroutine[Any, Any, list[T]]:
        """Returns up to `limit` items from the position `start` on. The first item has the position 0."""
        _options.whole_number("start", start, 0, MAX_POSITION)
        _options.whole_number("limit", limit, 0, MAX_POSITION)
        scope, draft = self._begin_read()
        return self._read(scope, draft, start, min(start + limit, draft.length))

    async def _read(self, scope: Scope, draft: ListDraft, start: int, end: int) -> list[T]:
        self._check_scope(scope)
        texts: list[bytes] = []
        while start + len(texts) < end:
            texts += await draft.read_page(start + len(texts), end, functools.partial(self._load, scope))
        draft.cache(start, texts)
        title = self._title()
        return [decode_item(self._type, title, *item, self._allows_json) for item in enumerate(texts, start)]

    def __aiter__(self) -> AsyncIterator[T]:
        scope, draft = self._begin_read()
        return self._iterate(scope, draft, draft.length)

    async def _iterate(self, scope: Scope, draft: ListDraft, end: int) -> AsyncIterator[T]:
        position, title = 0, self._title()
        while position < end:
            for text in await draft.read_page(position, end, functools.partial(self._load, scope)):
                self._check_scope(scope)
                yield cast(T, decode_item(self._type, title, position, text, self._allows_json))
                position += 1

    def _begin_read(self) -> tuple[Scope, ListDraft]:
        scope, draft = self._find_draft()
        draft.has_readers = True
        return scope, draft

    def _find_draft(self) -> tuple[Scope, ListDraft]:
        scope = self._check_scope(current_scope())
        if scope.state:
            return scope, scope.state.lists_of_call().draft(self._name)
        version = scope.view.lists.get(self._name) if scope.view else self._version_for_hook(scope.task)
        return scope, ListDraft(version or ListVersion())

    def _version_for_hook(self, task: Task | None) -> ListVersion | None:
        instance = self._bound_instance()
        stored_version = task.stored_version if task and task.key == instance.key else None
        candidates = [lists.get(self._name) for lists in instance._limpet_state.possible_lists(stored_version)]
        if not candidates:
            error = StateError(f"can't read {self._title()}, because its key was deleted or replaced")
            error._gives_up_changes = True
            raise error
        if candidates[0] is not candidates[-1]:
            self._refuse_read("the instance may no longer have its key")
        return candidates[0]

    async def _load(self, scope: Scope, generation: str, start: int, limit: int) -> list[bytes]:
        task = self._check_scope(scope).task
        # A call can close an outdated instance, even of another key. A request for its items would end that attempt.
        if task is None or (task.method and scope.is_hook and self._bound_instance()._limpet_state.is_closed):
            self._refuse_read("the instance may no longer have its key")
        items = None if task.is_cancelled else await task.load_items(self._name, generation, start, limit)
        self._check_scope(scope)
        if items is not None:
            return items
        if scope.is_hook:
            advice = "give the method a longer timeout, or use limpet.read_list"
            self._refuse_read("the call that runs this hook has timed out or was cancelled", advice)
        await asyncio.sleep(0)  # a method that swallows each cancellation must not block the loop
        raise asyncio.CancelledError

    def _check_scope(self, scope: Scope | None) -> Scope:
        instance = self._bound_instance()
        if scope is None or not scope.is_open_in(instance):
            self._refuse_read("this code is outside of the key's running methods and hooks")
        return scope

    def _refuse_read(self, reason: str, advice: str = "use limpet.read_list") -> NoReturn:
        raise RuntimeError(f"can't read {self._title()}, because {reason}: {advice}")

    def _bound_instance(self) -> Stored[Any]:
        if self._instance is None:
            raise TypeError(
                "this StoredList belongs to no key: declare it in the body of a limpet.Stored class, "
                f"and use self.{self._name or 'NAME'} in a method, or else limpet.read_list"
            )
        return self._instance

    def _title(self) -> str:
        instance = self._bound_instance()
        return title_of_list(type(instance), instance.key, self._name)

    def __set_name__(self, owner: type[Any], name: str) -> None:
        self._name = self._name or name  # `find_lists` refuses a second name

    def __get__(self, instance: object, owner: type[Any] | None = None) -> Self:
        if not isinstance(instance, Stored):
            return self
        bound = object.__new__(type(self))
        vars(bound).update(vars(self), _instance=instance)
        return bound

    def __set__(self, instance: object, value: NoReturn) -> None:
        raise AttributeError(f"can't assign to the StoredList {self._name!r}: use clear and extend")

    def __delete__(self, instance: object) -> None:
        raise AttributeError(f"can't delete the StoredList {self._name!r}: use clear")

    def __bool__(self) -> bool:
        return self._instance is None or len(self) > 0  # tools that inspect a class test its attributes

    def __repr__(self) -> str:
        return f"<StoredList {self._name!r}>"

    if not TYPE_CHECKING:  # type checkers must report these operations as missing

        def _refuse_operation(self, *arguments: object) -> NoReturn:
            raise TypeError(f"the StoredList {self._name!r} isn't a list in memory: {_OPERATIONS}")

        __iter__ = __reversed__ = __contains__ = __getitem__ = __setitem__ = __delitem__ = _refuse_operation
        __add__ = __radd__ = _refuse_operation

        def __eq__(self, other: object) -> bool:
            return self._refuse_operation() if isinstance(other, list | tuple) else NotImplemented

        __hash__ = object.__hash__

        def __getattr__(self, name: str) -> NoReturn:
            raise AttributeError(f"the StoredList {self._name!r} has no attribute {name!r}: {_OPERATIONS}")


class ListView(Generic[T]):
    """The result of `StoredList.or_json`. It has the list's members for reading."""

    def __init__(self, stored_list: StoredList[T]) -> None:
        self._list = stored_list

    def __len__(self) -> int:
        return len(self._list)

    def last(self, n: int) -> Coroutine[Any, Any, list[T]]:
        return self._list.last(n)

    def read(self, start: int, limit: int) -> Coroutine[Any, Any, list[T]]:
        return self._list.read(start, limit)

    def __aiter__(self) -> AsyncIterator[T]:
        return self._list.__aiter__()


def title_of_list(owner: type[Any], key: str, name: str) -> str:
    return f"the list {name!r} of {owner.__name__} {key!r}"


def decode_item(item_type: StepType, title: str, position: int, text: bytes, allows_json: bool) -> Any:
    try:
        return item_type.decode(text.decode())
    except StateError as error:
        problem = f"item {position} of {title} doesn't fit its type: {error}"
    if allows_json:
        return JsonItem(json.loads(text), position, problem)
    raise StateError(
        f"{problem}; to get such items as JSON, read the list's or_json(), or pass or_json=True to read_list"
    )


def find_lists(owner: type[Any]) -> dict[str, StepType]:
    """Checks the lists of a class, including inherited lists, and returns the types of their items by name."""
    types: dict[str, StepType] = {}
    for name in dir(owner):
        member: Any = inspect.getattr_static(owner, name, None)
        if not issubclass(type(member), StoredList):  # isinstance would run the code of lazy proxies
            continue
        title = f"{owner.__name__}.{name}"
        if not issubclass(owner, Stored):
            raise TypeError(f"{title} is a StoredList, but the class stores nothing: inherit from limpet.Stored")
        if member._name != name:
            raise TypeError(f"{title} needs its own list: write {name} = limpet.StoredList(...) in the class's body")
        types[_options.text(f"the name of a list of {owner.__name__}", name)] = member._type
    if len(types) > MAX_LISTS:
        raise TypeError(f"{owner.__name__} has {len(types)} stored lists, but the limit is {MAX_LISTS}")
    return types
