"""The stored lists of one instance, as JSON: their versions, their cached items, and the changes of a running call.

Each snapshot of the state has a `ListVersion` for each list, and each `ListVersion` has its own cache. So the items of
a commit that hasn't counted disappear with its snapshot.
"""

import asyncio
import functools
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import NamedTuple

from limpet._errors import STATE_LIMIT, StateError

MAX_LISTS = 16
MAX_PAGE_ITEMS = 1000
APPEND_ITEMS, REPLACE_ITEMS, CUT_ITEMS = 4, 5, 6
MAX_CALL_BYTES = 3 << 20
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

    def without_last(self, count: int) -> "_Tail":
        items = self.items[: max(0, len(self.items) - count)]
        return _Tail(items, sum(map(len, items)))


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
    kept_items: int = 0  # only for CUT_ITEMS


class ListDraft:
    """The first `kept` items of a committed list, and the items that a call has added.

    Once a read has begun, the draft only grows, so that changes don't disturb the read. A cut then makes a new draft.
    """

    def __init__(self, base: ListVersion) -> None:
        self.base = base
        self.kept = base.length
        self.added: list[bytes] = []
        self.has_readers = False

    @property
    def length(self) -> int:
        return self.kept + len(self.added)

    async def read_page(self, start: int, end: int, load: LoadItems) -> Sequence[bytes]:
        """Returns the first items of a range, which must be inside the list and not empty."""
        base, cached = self.base, self.base.tail.items
        if start >= self.kept:
            return self.added[start - self.kept : end - self.kept]
        end = min(end, self.kept)
        if start >= (first_cached := base.length - len(cached)):
            return cached[start - first_cached : end - first_cached]
        return await load(base.generation, start, min(end - start, first_cached - start, MAX_PAGE_ITEMS))

    def cache(self, start: int, items: list[bytes]) -> None:
        """Offers items that were read from `start` on to the cache of the committed list."""
        self.base.cache(start, items[: max(0, self.kept - start)])


class CallLists:
    """The lists as one call of a method sees and changes them."""

    def __init__(self, title: str, committed: Lists) -> None:
        self._title = title
        self._committed = committed
        self._drafts = {name: ListDraft(version) for name, version in committed.items()}
        self._added_bytes = 0

    @functools.cached_property
    def popping(self) -> asyncio.Lock:
        """Lets parallel pops get their items in the order in which they have begun."""
        return asyncio.Lock()

    def draft(self, name: str) -> ListDraft:
        return self._drafts.get(name) or self._drafts.setdefault(name, ListDraft(ListVersion()))

    def check_room(self, name: str, size: int) -> None:
        """Raises `StateError` if the call can't add `size` further bytes."""
        if (total := self._added_bytes + size) > MAX_CALL_BYTES:
            raise StateError(
                f"with the new items for the list {name!r}, a call of {self._title} would add {total} bytes, "
                f"but the limit is {MAX_CALL_BYTES}: use smaller items, or add them in several calls",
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

    def truncate(self, name: str, length: int) -> None:
        old = draft = self.draft(name)
        if length >= old.length:
            return
        kept_added = max(0, length - old.kept)
        self._added_bytes -= sum(map(len, old.added[kept_added:]))
        if old.has_readers:
            draft = self._drafts[name] = ListDraft(old.base)
            draft.added = old.added[:kept_added]
        draft.kept = min(old.kept, length)
        del draft.added[kept_added:]

    def find_changes(self) -> list[ListChange]:
        changes = []
        for name, draft in self._drafts.items():
            if draft.kept < draft.base.length:
                changes.append(ListChange(name, CUT_ITEMS if draft.kept else REPLACE_ITEMS, draft.added, draft.kept))
            elif draft.added:
                changes.append(ListChange(name, APPEND_ITEMS, draft.added))
        return changes


def apply_list_changes(lists: Lists, changes: Sequence[ListChange], version: str) -> Lists:
    """Returns the lists after a commit with this version."""
    result = dict(lists)
    for name, operation, items, kept in changes:
        old = result.pop(name, None) or ListVersion(version)
        if operation != APPEND_ITEMS:
            old = ListVersion(version, kept, old.tail.without_last(old.length - kept))
        if old.length or items:
            result[name] = ListVersion(old.generation, old.length + len(items), old.tail.extended(items))
    return result
