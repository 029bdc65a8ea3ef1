"""The steps that a call of a stored class adds: it follows the stored version, and then commits or rolls back.

`_key_state` explains the versions. Except for `view_committed`, the caller must hold the lock of the key.
"""

from collections.abc import Callable
from typing import Any

from limpet._base._times import Stopwatch
from limpet._declare import Class, Method
from limpet._instances._entries import Entry
from limpet._instances._failure import gives_up_changes
from limpet._instances._hooks import Hooks, Invoke, discard_stray_change, raise_if_cancelled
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

    async def prepare(self, entry: Entry, task: Task) -> KeyState | None:
        """Gives an instance exactly the stored state, or closes it. Returns the state for a new instance, if needed."""
        state = await self._follow_version(entry, task)
        if entry.state is None:
            return state
        self.discard_change_between_calls(entry, task)
        if entry.state.has_replaced_objects:
            await self._roll_back(entry, entry.state, task, has_call=False)
        # The failed call can't do this itself: if it was cancelled, its key may have moved, and `save` is unsafe.
        if entry.state and entry.state.ownership.has_stale_reference(entry.instance):
            try:
                await self._hooks.save(entry, task)
            except Exception as error:
                if not gives_up_changes(error):
                    raise
            await self._hooks.drop_for_reload(entry, task, "it refers to an object that a rollback has replaced")
        return await self._follow_version(entry, task) if entry.instance is None else None

    async def _follow_version(self, entry: Entry, task: Task) -> KeyState | None:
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
            return KeyState(state_type, self._hooks.title(task.key), version, fields, lists)

    async def call_and_commit(
        self,
        entry: Entry,
        state: KeyState,
        task: Task,
        method: Method,
        invoke: Invoke,
        is_reload_due: IsReloadDue | None,
    ) -> dict[str, Any]:
        entry.calls += 1
        if is_reload_due and is_reload_due(entry.instance, entry.calls):
            assert self._class.state_type
            _, fields, _ = await task.load_state()
            state.ownership.restore(self._class.state_type.decode(fields), {})
        state.begin_call(bool(self._class.list_types))
        try:
            output = await self._hooks.run_method(entry, task, method, invoke)
            raise_if_cancelled(task)
            with task.times.save:
                commit = state.end_call(self._class.keep)
                if commit.changes:
                    await state.check_running_calls(commit, entry.instance)
                    raise_if_cancelled(task)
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

    async def _roll_back(self, entry: Entry, state: KeyState, task: Task, *, has_call: bool = True) -> None:
        """Undoes the latest call with `has_call`, and lets the instance follow. A failure closes the instance."""
        if (instance := entry.instance) is None:  # a release has given up a method that didn't return
            state.ownership.abandon()
            return
        try:
            if has_call:
                state.roll_back()
            if type(instance).rollback is not Stored.rollback:
                instance._limpet_task = task
                await finish(self._hooks.run_hook("rollback", instance.rollback, task.key, task))
                discard_stray_change(entry.state, "rollback")
            state.has_replaced_objects = False
        except Exception:
            await self._hooks.drop_for_reload(entry, task, "rollback has failed")

    def discard_change_between_calls(self, entry: Entry, task: Task) -> None:
        """Must follow the last wait before a method, or the method's commit would include the change."""
        if entry.state:
            with task.times.save:
                discard_stray_change(entry.state)


async def view_committed(state: KeyState, task: Task) -> StateView | None:
    """Returns the state for a shared method. Only the assignment or a node can say which commit has counted."""
    return state.view(task.stored_version or "") or state.view(*await task.load_state())
