"""`TurnList`, the part of a `History` that reads and stores turns."""

import math
import uuid
from collections.abc import AsyncIterator, Awaitable

from pydantic_ai.messages import ModelMessage

from limpet._base import _options
from limpet._errors import StateError
from limpet._instances._current_call import current_call
from limpet._stored_list import StoredList
from limpet._task import StepScope, current_scope
from limpet.pydantic_ai._folding import fold
from limpet.pydantic_ai._messages import system_parts, with_system_parts
from limpet.pydantic_ai._note import NotedTurn, NoteWriter, find_foreign, read_note, writer_of
from limpet.pydantic_ai._turn import Turn, close_open_calls, decline

_TURNS_PER_READ = 10  # a turn can have 3 MiB
_NEXT_TURN_BYTES = 256 << 10  # an interrupted turn leaves this room for the turn of the call that stores it


class TurnList(StoredList[Turn]):
    """A list of turns, together with the interrupted turns in the key's note."""

    def __init__(self, *, recent: int = 20) -> None:
        super().__init__(Turn)
        self._recent = _options.whole_number("recent", recent, 1, 1_000_000)

    def clear(self) -> Awaitable[None]:
        """Removes all turns."""
        super().clear()
        return self.truncate(0)

    def truncate(self, length: int, /) -> Awaitable[None]:
        """Keeps the first `length` turns, and removes the others, including interrupted turns."""
        done, scope = super().truncate(length), current_scope()
        assert scope
        if (note := writer_of(scope)).turns and not note.ends:
            note.cuts[self._name] = min(length, note.cuts.get(self._name, length))
            scope.before_commit = self._open
        return done

    async def _load_messages(self) -> list[ModelMessage]:
        start, folded = await self._read_folded()
        first = max(0, start + len(folded) - self._recent)
        messages: list[ModelMessage] = []
        for turn in (await self.read(first, max(0, start - first)) + folded)[-self._recent :]:
            messages += close_open_calls(messages, decline) + turn.messages_for_model()
        if first > 0 and start > 0 and not system_parts(messages[:1]):
            (oldest,) = await self.read(0, 1)
            messages = with_system_parts(messages, system_parts(oldest.messages[:1]))
        return messages

    async def _open(self) -> NoteWriter:
        """Folds the note of earlier calls into the key's histories, so that this call's commit replaces the note."""
        instance, scope = self._bound_instance(), current_scope()
        assert scope
        note = writer_of(scope)
        async with note.opening:
            if not note.ends and note.turns:
                for name in {turn.history for turn in note.foreign}:
                    if isinstance(history := getattr(instance, name, None), TurnList):
                        cut = note.cuts.get(name, math.inf)
                        start, turns = await history._fold([turn for turn in note.foreign if turn.position < cut])
                        for position, turn in enumerate(turns, start):
                            await history._store(position, len(history), turn, _NEXT_TURN_BYTES)
                await note.write()
            if self._name not in note.ends:
                note.ends[self._name] = len(self), next((turn.answer_id for turn in await self.last(1)), None)
        return note

    async def _fold(self, noted: list[NotedTurn]) -> tuple[int, list[Turn]]:
        own = [turn for turn in noted if turn.history == self._name]
        return fold(own, len(self), next(iter(await self.last(1)), None)) if own else (len(self), [])

    async def _read_folded(self) -> tuple[int, list[Turn]]:
        """Returns the turns that the note adds or changes, and their position. A method stores them instead."""
        scope = self._check_scope(current_scope())
        if scope.state and not scope.is_hook and not isinstance(scope, StepScope):
            await self._open()
            return len(self), []
        context = self._bound_instance()._limpet_state.method_context
        running = context.copy().run(current_scope) if context else None
        running_id = running.task.call_id if running and running.is_open and running.task else None
        return await self._fold(find_foreign(read_note(scope.task), running_id) if scope.task else [])

    async def _read_backwards(
        self, before: int | None = None, *, first_read: int = _TURNS_PER_READ
    ) -> AsyncIterator[tuple[int, Turn, bool]]:
        """Yields each turn before a position, with its position and whether it is the last turn."""
        stored, folded = await self._read_folded()
        length = stored + len(folded)
        end, count = length if before is None else min(before, length), first_read
        while end > 0:
            start = stored if end > stored else max(0, end - count)
            turns = folded[: end - stored] if end > stored else await self.read(start, end - start)
            for position, turn in reversed(list(enumerate(turns, start))):
                yield position, turn, position == length - 1
            end, count = start, _TURNS_PER_READ

    def _new_turn(self, position: int) -> Turn:
        call = current_call().id
        question_id, answer_id = (str(uuid.uuid5(uuid.NAMESPACE_OID, f"{call} {position} {n}")) for n in range(2))
        return Turn(call=self._bound_instance().run_id, question_id=question_id, answer_id=answer_id)

    async def _store(self, start: int, end: int, turn: Turn, spare_bytes: int = 0) -> StateError | None:
        """Like `_replace`, but shortens a turn that can't be stored, and then returns the reason.

        An error would fail the call, which would forget the turn's payments.
        """
        problem = None
        for is_complete, forms in ((True, turn.complete_forms()), (False, turn.shortened_forms())):
            for form in forms:
                try:
                    await self._replace(start, end, [form], spare_bytes)
                except StateError as error:
                    problem = error
                else:
                    return None if is_complete else problem
        assert problem
        raise problem

    async def _replace(self, start: int, end: int, turns: list[Turn], spare_bytes: int = 0) -> None:
        """Replaces the turns from `start` to before `end`.

        The old turns stay if the new turns are too large, or leave the call less room than `spare_bytes`.
        """
        old = await self.read(start, max(0, len(self) - start))
        self.truncate(start)
        try:
            self.extend(turns + old[end - start :])
            self._lists_to("add to").check_room(self._name, spare_bytes)
        except Exception:
            self.truncate(start)
            self.extend(old)
            raise
