"""Opens the scope of each execution of a step's function, and passes its calls on to the next execution."""

import itertools
import uuid
from collections.abc import Callable

from limpet._base._step_name import Identity, outer_steps
from limpet._instances._kept_errors import KeptErrors
from limpet._instances._running_step import RunningStep
from limpet._instances._step_error import Children, read_children
from limpet._instances._step_items import StepItems
from limpet._task import Scope, StepRecord, StepScope


class StepScopes:
    def __init__(self, method: Scope, errors: KeptErrors, call_id: uuid.UUID) -> None:
        self._method, self._errors, self._call_id = method, errors, call_id
        self._children: dict[Identity, Children] = {}  # the calls of functions that have left no outcome
        self._inside: dict[Identity, dict[Identity, None]] = {}  # the steps that have had calls there, by outer step

    def create(self, step: RunningStep, identity: Identity, on_cancel: Callable[[], None]) -> StepScope:
        """The caller must enter the scope, and pass it to `end` afterwards."""
        method, parent = self._method, step.parent
        calls, passed_positions, _ = self._children.pop(identity, Children(0, {}))
        return StepScope(
            method.cls,
            method.key,
            method.task,
            is_hook=False,
            next_position=itertools.count(calls).__next__,
            state=method.state,
            used_positions=dict(passed_positions),
            method=method,
            parent=parent,
            identity=identity,
            call_id=self._call_id,
            passed_positions=passed_positions,
            failed_runs=[],
            is_beside_method=isinstance(step.result_type, StepItems)
            or (isinstance(parent, StepScope) and parent.is_beside_method),
            function_task=step.caller,
            on_cancel=on_cancel,
        )

    def end(self, scope: StepScope) -> None:
        if calls := scope.next_position():
            self._keep_calls(scope.identity, Children(calls, scope.passed_positions, scope.failed_runs))
        self._errors.end_execution(scope)

    def _keep_calls(self, identity: Identity, children: Children) -> None:
        self._children[identity] = children
        for outer in outer_steps(identity[0]):
            self._inside.setdefault(outer, {})[identity] = None

    def calls_of(self, identity: Identity) -> Children | None:
        return self._children.get(identity)

    def calls_inside(self, identity: Identity) -> dict[Identity, Children]:
        return {inner: self._children[inner] for inner in self._inside.get(identity, ()) if inner in self._children}

    def restore_calls(self, error: StepRecord) -> None:
        """Lets a step and its inner steps go on from the execution that has ended with a stored error."""
        for identity, children in read_children(error.value, error.identity).items():
            if identity not in self._children or self._children[identity].calls < children.calls:
                self._keep_calls(identity, children)

    def drop_calls(self, identity: Identity) -> None:
        for step in identity, *self._inside.pop(identity, ()):
            self._children.pop(step, None)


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
