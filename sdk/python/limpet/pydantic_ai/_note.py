"""The key's note, which tells later calls about the tools of a call that has ended without its commit.

A cancelled or failed call stores no turn, so its approval would be open again, although the tool has paid. The cluster
stores a note at once, and deletes it with the commit of the call that has written it last. `_folding` reads it.
"""

import asyncio
import contextlib
import json
import weakref
from typing import Any, Literal

from pydantic import BaseModel, ValidationError

from limpet._errors import ClusterError, StateError
from limpet._task import MAX_NOTE_BYTES, Scope, Task
from limpet.pydantic_ai._turn import RESULT_TOO_LARGE


class NotedTool(BaseModel):
    """A tool call, with the result that its turn gets if the call ends now."""

    name: str
    id: str
    place: str = ""  # identifies the answer with this tool call; empty for a tool call that the stored turn has
    args: Any = None
    ui_visibility: Any = None
    is_approved: bool | None = None
    has_begun: bool = False
    is_once: bool = False  # true if it may have begun an at-most-once step
    outcome: Literal["success", "failed", "denied"]
    content: Any


class NotedTurn(BaseModel):
    """The changes of one call to one turn."""

    call_id: str
    run_id: str
    history: str  # the name of the list
    position: int
    last_answer_id: str | None  # of the history's last turn before the call, which shows whether the entry is outdated
    asked_by: str | None = None  # `Turn.call` of a continued turn; None for a new turn
    question_id: str
    answer_id: str
    prompt: str | None = None  # of a new turn
    metadata: Any = None  # of the page's message that has begun a new turn
    tools: list[NotedTool] = []


class _Note(BaseModel):
    """Has several turns if one call after the other has ended without its commit."""

    turns: list[NotedTurn]


def read_note(task: Task) -> list[NotedTurn]:
    with contextlib.suppress(ValidationError):  # the key has no note, or that of another library
        return _Note.model_validate_json(task.note).turns
    return []


def find_foreign(turns: list[NotedTurn], call_id: str | None) -> list[NotedTurn]:
    """Omits the turns of a call that is about to continue them. It can't, once another call has written after it."""
    foreign = list(turns)
    while foreign and foreign[-1].call_id == call_id:
        foreign.pop()
    return foreign


class NoteWriter:
    """The note during one attempt of a method."""

    def __init__(self, task: Task) -> None:
        self._task: Task = weakref.proxy(task)  # an attempt can refer to its scope, which is a weak key of `_writers`
        self.turns = read_note(task)
        self.foreign = find_foreign(self.turns, task.call_id)
        self.opening = asyncio.Lock()
        # The length and the last answer's ID of each history, after the folding and before other changes.
        self.ends: dict[str, tuple[int, str | None]] = {}
        self.cuts: dict[str, int] = {}  # the lengths to which the method has cut histories before the folding
        self._written = ""
        self._writing = asyncio.Lock()
        self._background: set[asyncio.Task[None]] = set()

    def adopt(self, turn: NotedTurn) -> NotedTurn:
        """Returns this call's entry for the same turn, which an earlier attempt may have added, or else adds `turn`."""
        for own in self.turns[len(self.foreign) :]:
            if own.answer_id == turn.answer_id:
                return own
        self.turns.append(turn)
        return turn

    async def write(self) -> None:
        """Returns when the cluster has all changes so far. It raises `CancelledError` if the attempt is over."""
        async with self._writing:
            if (text := self._encode()) != self._written:
                await self._task.put_note(text)
                self._written = text
        if self._task.is_cancelled:
            raise asyncio.CancelledError

    def write_soon(self) -> None:
        """Writes an outcome in the background, so that the tool's result reaches the run before any cancellation."""

        async def write() -> None:
            with contextlib.suppress(ClusterError, StateError, ReferenceError):  # the outcome then stays unknown
                await self.write()

        self._background.add(task := asyncio.create_task(write()))
        task.add_done_callback(self._background.discard)

    async def flush(self) -> None:
        if self._background:
            await asyncio.wait(self._background)

    def _encode(self) -> str:
        """Replaces the largest values until the note fits."""
        note = _Note(turns=self.turns)
        while len((text := note.model_dump_json(exclude_defaults=True)).encode()) > MAX_NOTE_BYTES:
            tools = [tool for turn in self.turns for tool in turn.tools]
            places: list[tuple[Any, str]] = [(turn, name) for turn in self.turns for name in ("prompt", "metadata")]
            places += [(tool, name) for tool in tools for name in ("args", "content")]
            owner, name = max(places, key=lambda place: len(json.dumps(getattr(*place))))
            if len(json.dumps(getattr(owner, name))) < 400:
                break  # the cluster refuses the note, so no further tool begins
            if name != "content":
                setattr(owner, name, "[This message was removed.]" if name == "prompt" else None)
            elif owner.outcome == "success":
                owner.outcome, owner.content = "failed", RESULT_TOO_LARGE
            else:
                owner.content = str(owner.content)[:20] + " [shortened]"
        return text


_writers: weakref.WeakKeyDictionary[Scope, NoteWriter] = weakref.WeakKeyDictionary()


def writer_of(method: Scope) -> NoteWriter:
    assert method.task
    return _writers.get(method) or _writers.setdefault(method, NoteWriter(method.task))
