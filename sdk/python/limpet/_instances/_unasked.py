"""Finds work with `at_most_once` that an earlier attempt has begun, and that this attempt hasn't asked for.

A deploy can rename a step, and a timestamp in an argument makes a call look new. So no new work with `at_most_once`
begins while such earlier work is left. A step or call also counts as asked for if the store has answered one of its
outer steps, because their functions don't run then.

A timeout around the new work can end its wait, and lead to a fallback. So from then on, all new work waits, except
for the outer steps of the earlier work.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterable

from limpet._base._step_name import Identity, outer_steps, quote_name
from limpet._child_keys import is_of_hook, step_id_in
from limpet._errors import REPEATS_EFFECT, STEP_REFUSED, Refusal
from limpet._instances._advice import forget_command
from limpet._instances._step_error import read_children
from limpet._task import ChildKey, Scope, StepRecord, StepStatus

# The time in which parallel branches must ask for their earlier work.
_WAIT_SECONDS = 10


class Unasked:
    def __init__(self, method: Scope) -> None:
        assert method.task
        self._method = method
        self._steps: dict[Identity, None] = {}
        earlier = method.task.earlier_children.values()
        self._calls = {
            call: None for call in earlier if call.is_at_most_once and not (call.is_continued or is_of_hook(call.key))
        }
        self.cancelled = ""  # the title of the first work whose wait was cancelled
        self._callers: dict[str, Identity] = {}  # the steps that may have made these calls, by their IDs
        self.answered: set[Identity] = set()  # the steps that were answered without their function
        self._changed = asyncio.Event()

    def add_stored(self, records: Iterable[StepRecord], id_of: Callable[[Identity], str]) -> None:
        for record in records:
            if record.must_not_repeat:
                self._steps[record.identity] = None
            if self._calls:
                failed_inside = {} if record.status == StepStatus.DONE else read_children(record.value, record.identity)
                for identity in record.identity, *outer_steps(record.name), *failed_inside:
                    self._callers[id_of(identity)] = identity

    def note_step(self, identity: Identity) -> None:
        if self._steps:
            self._steps.pop(identity, None)
            self._changed.set()

    def note_call(self, call: ChildKey) -> None:
        self._calls.pop(call, None)
        self._changed.set()

    def note_answer(self, identity: Identity) -> None:
        self.answered.add(identity)
        self._changed.set()

    def note_failure(self) -> None:
        self._changed.set()

    def is_inside(self, step: Identity, step_id: str) -> bool:
        """Reports whether the function of a step is known to lead to unasked work."""
        ids = {step_id_in(call.key) for call in self._calls}
        inner = [*self._steps, *(self._callers[one] for one in ids if one in self._callers)]
        return step_id in ids or any(step in outer_steps(name) for name, _ in inner)

    def describe_first(self) -> tuple[str, str] | None:
        """Returns the title of an unasked step or call, and the command that forgets it."""
        while step := next(iter(self._steps), None):
            if self.answered.isdisjoint(outer_steps(step[0])):
                return f"the step {quote_name(*step)}", forget_command(step, self._method)
            del self._steps[step]
        while call := next(iter(self._calls), None):
            caller = self._callers.get(step_id_in(call.key))
            if not caller or self.answered.isdisjoint([caller, *outer_steps(caller[0])]):
                title = f"a call of {call.workflow} (run {call.run_id})"
                return title, forget_command(call.run_id, self._method)
            del self._calls[call]
        return None

    async def wait(self, title: str, parent: Scope) -> None:
        """Returns when the new work with this title may begin, or raises a `Refusal`.

        If its method or function has failed, the branch that would have asked can be the cause, so a retry may help.
        """
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_WAIT_SECONDS):
                    while self.describe_first() and not parent.has_failed:
                        self._changed.clear()
                        await self._changed.wait()
        except asyncio.CancelledError:
            self.cancelled = self.cancelled or title
            raise
        if self.describe_first() and parent.has_failed:
            raise RuntimeError(f"{title} has outlived its method or step, which has failed")
        if unasked := self.describe_first():
            raise Refusal(
                f"{title} runs at most once, and can't begin: an earlier attempt has begun {unasked[0]}, which also "
                "runs at most once, and this attempt hasn't asked for it. If both are the same work, deploy code that "
                f"uses the old name or the old argument. The earlier work {REPEATS_EFFECT}, so use {unasked[1]} "
                "only if it has had no effect",
                STEP_REFUSED,
            )
