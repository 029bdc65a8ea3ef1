"""Opens the scope of each execution of a step's function, and passes its calls on to the next execution."""

import contextlib
import itertools
from collections.abc import Callable, Iterator

from limpet._base._step_name import Identity, inner_prefix, quote_name
from limpet._instances._kept_errors import KeptErrors
from limpet._instances._running_step import RunningStep
from limpet._instances._step_error import Children, read_children
from limpet._instances._step_items import StepItems
from limpet._task import Scope, StepRecord, StepScope, enter_step


class StepScopes:
    def __init__(self, method: Scope, errors: KeptErrors) -> None:
        self._method, self._errors = method, errors
        self._children: dict[Identity, Children] = {}  # the calls of functions that have left no outcome

    @contextlib.contextmanager
    def open(
        self, step: RunningStep, identity: Identity, step_id: str, on_cancel: Callable[[], None]
    ) -> Iterator[StepScope]:
        method, parent = self._method, step.parent
        first_child = 2**30 + int(step_id[:8], 16) % 2**29  # above the numbers of methods and hooks
        calls, passed_positions, _ = self._children.pop(identity, Children(0, {}))
        scope = StepScope(
            method.cls,
            method.key,
            method.task,
            is_hook=False,
            next_child_index=itertools.count(first_child + calls).__next__,
            state=method.state,
            used_positions=dict(passed_positions),
            method=method,
            parent=parent,
            title=quote_name(step.name),
            prefix=inner_prefix(identity),
            step_id=step_id,
            first_child_index=first_child,
            passed_positions=passed_positions,
            failed_runs=[],
            is_beside_method=isinstance(step.result_type, StepItems)
            or (isinstance(parent, StepScope) and parent.is_beside_method),
            function_task=step.caller,
            on_cancel=on_cancel,
        )
        try:
            with enter_step(scope):
                yield scope
        finally:
            if calls := scope.next_child_index() - first_child:
                self._children[identity] = Children(calls, passed_positions, scope.failed_runs)
            self._errors.end_execution(scope)

    def calls_of(self, identity: Identity) -> Children | None:
        return self._children.get(identity)

    def calls_inside(self, identity: Identity) -> dict[Identity, Children]:
        prefix = inner_prefix(identity)
        return {inner: calls for inner, calls in self._children.items() if inner[0].startswith(prefix)}

    def restore_calls(self, error: StepRecord) -> None:
        """Lets a step and its inner steps go on from the execution that has ended with a stored error."""
        for identity, children in read_children(error.value, error.identity).items():
            if identity not in self._children or self._children[identity].calls < children.calls:
                self._children[identity] = children

    def drop_calls(self, identity: Identity) -> None:
        self._children.pop(identity, None)


def watch_state(scope: StepScope) -> Callable[[], str | None]:
    """Returns a function that names a field that the step has changed, in its copy or through another reference.

    A change of the real state counts only while the method's own asyncio task is the only one that has used
    `self.state` or taken a step. Another task may have kept a reference, and can change the state at any time.
    """
    if (state := scope.state) is None:
        return lambda: None
    before = state.encode_current() if scope.method.sole_task and not scope.is_beside_method else None

    def find_change() -> str | None:
        if scope.view and (changed := scope.view.find_change()):
            return changed
        return state.find_change_since(before) if before is not None and scope.method.sole_task else None

    return find_change
