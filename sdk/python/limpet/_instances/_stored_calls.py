"""The steps that a call of a stored class adds: it follows the stored version, and then commits or rolls back.

`_key_state` explains the versions. Except for `view_committed`, the caller must hold the lock of the key.
"""

import functools
from collections.abc import Callable
from typing import Any

from limpet._base import _log
from limpet._base._times import Stopwatch
from limpet._declare import Class, Method
from limpet._instances._entries import Entry
from limpet._instances._hooks import Hooks, Invoke, raise_if_cancelled
from limpet._state._guesses._ownership import Constants
from limpet._state._key_state import KeyState, StateView
from limpet._state._lists import NO_LISTS
from limpet._stored import Stored
from limpet._task import Task
from limpet._threads import finish

# Accepts an instance and the number of its call, which begins at 1. Reports whether to decode the state again.
IsReloadDue = Callable[[Any, int], bool]

_HOOKS = "load", "save", "rollback", "close"


class StoredCalls:
    def __init__(self, cls: Class, hooks: Hooks) -> None:
        self._class = cls
        self._hooks = hooks

    @functools.cached_property
    def _constants(self) -> Constants:
        """Searches at the first load, when the program has defined all its names."""
        state_type = self._class.state_type
        return Constants(self._class.type, state_type.code if state_type else ())

    async def follow_version(self, entry: Entry, task: Task) -> KeyState | None:
        """Brings an instance to the stored version, or closes it. Returns the state for a new instance, if needed."""
        if (state_type := self._class.state_type) is None:
            return None
        state, version = entry.state, task.stored_version or ""
        if state and state.adopt(version):
            return None
        fields: dict[str, bytes] = {}
        lists = NO_LISTS
        reading = Stopwatch()  # counts only if an instance is created
        if not state and (sent := task.read_sent_state()):
            version, fields, lists = sent
        elif state or version:
            # The assignment can be older than the latest commit, so only a node can say that it hasn't counted.
            if state and state.wait_for_report:
                await state.wait_for_report()
            with reading:
                version, fields, lists = await task.load_state()
        if state and state.adopt(version):
            return None
        if state and state.can_return_to(version):
            await self._roll_back(entry, state, task)
            if entry.instance is not None:
                return None
        await self._hooks.drop_for_reload(entry, task, "its stored state was replaced or deleted")
        task.times.load.microseconds += reading.microseconds
        with task.times.load:
            return KeyState(state_type, self._hooks.title(task.key), version, fields, self._constants, lists)

    async def call_and_commit(
        self,
        entry: Entry,
        state: KeyState,
        task: Task,
        method: Method,
        invoke: Invoke,
        is_reload_due: IsReloadDue | None,
    ) -> dict[str, Any]:
        with task.times.save:
            self._discard_stray_change(entry, "a hook or a background task")
        entry.calls += 1
        if is_reload_due and is_reload_due(entry.instance, entry.calls):
            assert self._class.state_type
            _, fields, _ = await task.load_state()
            state.ownership.restore(self._class.state_type.decode(fields), {})
        state.begin_call(entry.instance, bool(self._class.list_types))
        try:
            output = await self._hooks.run_method(entry, task, method, invoke)
            raise_if_cancelled(task)
            with task.times.save:
                commit = state.end_call(self._class.keep, entry.instance)
                if task.is_last_call and not self._has_hooks(entry.instance):
                    commit = commit._replace(has_dropped_instance=True)
                state.wait_for_report = task.attach_commit(commit)
        except GeneratorExit:
            raise
        except BaseException:
            await self._roll_back(entry, state, task)
            raise
        if commit.has_dropped_instance:  # if the commit doesn't count, the next instance gets a higher fence
            await self._hooks.drop_for_reload(entry, task, "its key leaves")
        return output

    @staticmethod
    def _has_hooks(instance: Any) -> bool:
        functions = ((getattr(getattr(instance, name), "__func__", None), name) for name in _HOOKS)
        return any(function is not getattr(Stored, name) for function, name in functions)

    async def _roll_back(self, entry: Entry, state: KeyState, task: Task) -> None:
        """Returns to the committed state, and lets the instance follow. If that fails, it closes the instance."""
        if (instance := entry.instance) is None:  # a release has given up a method that didn't return
            return
        try:
            state.roll_back()
            if type(instance).rollback is not Stored.rollback:
                instance._limpet_task = task
                await finish(self._hooks.run_hook("rollback", instance.rollback, task.key, task))
                self._discard_stray_change(entry, "rollback")
        except Exception:
            await self._hooks.drop_for_reload(entry, task, "rollback has failed")

    def _discard_stray_change(self, entry: Entry, culprit: str) -> None:
        if entry.state and (problem := entry.state.discard_stray_change(culprit)):
            _log.error(problem)


async def view_committed(state: KeyState, task: Task) -> StateView | None:
    """Returns the state for a shared method. Only the assignment or a node can say which commit has counted."""
    return state.view(task.stored_version or "") or state.view(*await task.load_state())
