"""The stored lists of one instance, as JSON: their versions, their cached items, and the changes of a running call.

Each snapshot of the state has a `ListVersion` for each list, and each `ListVersion` has its own cache. So the items of
a commit that hasn't counted disappear with its snapshot.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import NamedTuple

from limpet._errors import STATE_LIMIT, StateError

MAX_LISTS = 16
MAX_PAGE_ITEMS = 1000
APPEND_ITEMS, REPLACE_ITEMS = 4, 5
_MAX_CALL_BYTES = 1 << 20
_CACHED_ITEMS, _CACHED_BYTES = 1000, 256 << 10

# Accepts a generation, a start and a limit. Returns at least one committed item.
LoadItems = Callable[[str, int, int], Awaitable[list[bytes]]]


class _Tail(NamedTuple):
    """The latest items of a list, and their size in bytes."""

    items: Sequence[bytes] = ()
    size: int = 0

    def extended(self, new: list[bytes]) -> "_Tail":
        """Returns a tail with further items, and without the oldest items that exceed the limits of the cache."""
        new = new[-_CACHED_ITEMS:]
        items, size, first = [*self.items, *new], self.size + sum(map(len, new)), 0
        while size > _CACHED_BYTES or len(items) - first > _CACHED_ITEMS:
            size -= len(items[first])
            first += 1
        del items[:first]
        return _Tail(items, size)


@dataclass
class ListVersion:
    """A list in one version of the state. Only its cache changes."""

    generation: str = ""
    length: int = 0
    tail: _Tail = field(default_factory=_Tail)

    def cache(self, start: int, items: list[bytes]) -> None:
        """Keeps items that were read from `start` on, if they reach the cached items or the end of the list."""
        cached = self.tail.items
        if 0 < (missing := self.length - len(cached) - start) <= len(items):
            self.tail = _Tail().extended([*items[:missing], *cached])


Lists = Mapping[str, ListVersion]
NO_LISTS: Lists = MappingProxyType({})


class ListChange(NamedTuple):
    name: str
    operation: int
    items: list[bytes]


@dataclass
class ListDraft:
    """A committed list with the items that a call has added. It only grows, so changes don't disturb a running read."""

    base: ListVersion
    added: list[bytes] = field(default_factory=list)

    @property
    def length(self) -> int:
        return self.base.length + len(self.added)

    async def read_page(self, start: int, end: int, load: LoadItems) -> Sequence[bytes]:
        """Returns the first items of a range, which must be inside the list and not empty."""
        base, cached = self.base, self.base.tail.items
        if start >= base.length:
            return self.added[start - base.length : end - base.length]
        if start >= (first_cached := base.length - len(cached)):
            return cached[start - first_cached : end - first_cached]
        return await load(base.generation, start, min(end - start, first_cached - start, MAX_PAGE_ITEMS))


class CallLists:
    """The lists as one call of a method sees and changes them."""

    def __init__(self, title: str, committed: Lists) -> None:
        self._title = title
        self._committed = committed
        self._drafts = {name: ListDraft(version) for name, version in committed.items()}
        self._added_bytes = 0

    def draft(self, name: str) -> ListDraft:
        return self._drafts.get(name) or self._drafts.setdefault(name, ListDraft(ListVersion()))

    def check_room(self, name: str, size: int) -> None:
        """Raises `StateError` if the call can't add `size` further bytes."""
        if (total := self._added_bytes + size) > _MAX_CALL_BYTES:
            raise StateError(
                f"with the new items for the list {name!r}, a call of {self._title} would add {total} bytes, "
                f"but the limit is {_MAX_CALL_BYTES}: use smaller items, or add them in several calls",
                STATE_LIMIT,
            )

    def extend(self, name: str, items: list[bytes]) -> None:
        draft, size = self.draft(name), sum(map(len, items))
        self.check_room(name, size)
        if items and not draft.length:
            self._check_new_list(name)
        draft.added += items
        self._added_bytes += size

    def _check_new_list(self, name: str) -> None:
        if len(names := [other for other, draft in list(self._drafts.items()) if draft.length]) >= MAX_LISTS:
            raise StateError(
                f"{self._title} has no room for the list {name!r}, because the limit is {MAX_LISTS} lists: "
                f"clear one of {', '.join(names)}",
                STATE_LIMIT,
            )

    def clear(self, name: str) -> None:
        self._added_bytes -= sum(map(len, self.draft(name).added))
        self._drafts[name] = ListDraft(ListVersion())

    def find_changes(self) -> list[ListChange]:
        return [
            ListChange(name, REPLACE_ITEMS if is_cleared else APPEND_ITEMS, draft.added)
            for name, draft in self._drafts.items()
            if (is_cleared := name in self._committed and not draft.base.length) or draft.added
        ]


def apply_list_changes(lists: Lists, changes: Sequence[ListChange], version: str) -> Lists:
    """Returns the lists after a commit with this version."""
    result = dict(lists)
    for name, operation, items in changes:
        old = result.pop(name, None)
        if old is None or operation == REPLACE_ITEMS:
            old = ListVersion(version)
        if items:
            result[name] = ListVersion(old.generation, old.length + len(items), old.tail.extended(items))
    return result
