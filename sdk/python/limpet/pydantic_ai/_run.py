"""One run of an agent in a call: its handle, the names of its steps, and its failed steps.

If a hook or a fallback handles the error of a step, the error stays, so that all later attempts take the same path. An
error that ends the run is forgotten instead, so that a retry of the call runs the step's function again.
"""

import asyncio
import contextlib
import hashlib
import uuid
import weakref
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from pydantic_ai import CancellationToken, RunContext
from pydantic_ai.capabilities import AbstractCapability
from pydantic_ai.exceptions import UserError

from limpet._base._step_name import Identity, split_name
from limpet._errors import NonRetryableError
from limpet._instances._current_call import current_call
from limpet._instances._steps import forget_errors
from limpet._task import Scope, StepScope, current_scope, method_of

_MAX_NAME_BYTES = 256


@dataclass(eq=False)
class RunControl(AbstractCapability[Any]):
    """Stops the run that has it in `capabilities=`, and lists the run's tools that have begun an at-most-once step."""

    begun: list[str] = field(default_factory=list)
    stopped: asyncio.Event = field(default_factory=asyncio.Event)
    is_accepted: bool = False  # true once the library has accepted the run's arguments
    run_id: str | None = None
    failure: Exception | None = None  # ends the run before its next request

    async def for_run(self, ctx: RunContext[Any]) -> "RunControl":
        self.is_accepted = True
        return self

    def stop(self) -> None:
        """Ends the current request to the model, or else the next one. The run then raises `RunCancelled`."""
        self.stopped.set()

    def fail(self, error: Exception) -> None:
        """Ends the run with an error once its running tools have finished, so that the messages get their results."""
        self.failure = self.failure or error


@dataclass
class _ScopeRuns:
    """The runs of one execution of a method or of a step's function."""

    ids: Counter[str] = field(default_factory=Counter)  # by the name of the agent
    labels: Counter[str] = field(default_factory=Counter)
    active: list["Run"] = field(default_factory=list)
    begun: list[tuple[str | None, list[str]]] = field(default_factory=list)  # the ID and `RunControl.begun` of each run
    # Pairs of an agent's name and a prompt's digest.
    prompts: set[tuple[str, str]] = field(default_factory=set)
    replaced_prompts: set[tuple[str, str]] = field(default_factory=set)  # stored for a run that now has another prompt


_scopes: weakref.WeakKeyDictionary[Scope, _ScopeRuns] = weakref.WeakKeyDictionary()


def find_scope() -> Scope | None:
    """Returns the method or step in which the current code runs, or None if the code can't take steps."""
    scope = current_scope()
    return scope if scope and scope.is_open and scope.task and not scope.is_hook and not scope.is_shared else None


def _runs_of(scope: Scope) -> _ScopeRuns:
    return _scopes.setdefault(scope, _ScopeRuns())


def next_run_id(scope: Scope, agent: str) -> str:
    """Returns an ID that the same run gets in each attempt."""
    assert scope.task
    ids = _runs_of(scope).ids
    ids[agent] += 1
    prefix = scope.prefix if isinstance(scope, StepScope) else ""
    return str(uuid.uuid5(uuid.UUID(scope.task.call_id), f"run {prefix}{ids[agent]}:{agent}"))


def find_begun_tools(run_id: str | None) -> list[str] | None:
    """Returns `RunControl.begun` of a run of the current method, or None if the method has had no such run."""
    scope = current_scope()
    assert scope
    lists = [begun for known, begun in _runs_of(scope).begun if known == run_id]
    return [tool for begun in lists for tool in begun] if lists else None


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode(errors="backslashreplace")).hexdigest()[:16]


class Run:
    def __init__(self, scope: Scope, agent: str, prompt: object) -> None:
        owner = method_of(scope).owner
        if owner and owner.get_loop() is not asyncio.get_running_loop():
            raise UserError(
                f"the agent {agent!r} runs in a thread of a method, where it can't take steps: "
                "use `await agent.run(...)` in an async function instead of run_sync or run_stream_sync"
            )
        self.call, self.control, self._scope = current_call(), RunControl(), scope
        self._agent, self._siblings = agent, _runs_of(scope)
        self._siblings.labels[agent] += 1
        number = self._siblings.labels[agent]
        self._label = agent if number == 1 else f"{agent} #{number}"
        texts = prompt if isinstance(prompt, list | tuple) else [prompt]
        self._prompt = _digest(repr([text for text in texts if isinstance(text, str)]))
        self._siblings.prompts.add((agent, self._prompt))
        self._is_parallel = False  # true once another run of the agent has overlapped with this run
        self._counts: Counter[str] = Counter()
        self._answers = 0
        self.tokens: list[CancellationToken] = []  # from `StopOn`
        self.is_replaying = False  # true if the latest request has come from an earlier attempt
        self.protected: set[asyncio.Task[Any]] = set()  # the running steps of at-most-once tools
        # The names of the steps that have no result, until the run has gone on without them.
        self.unhandled_requests: set[str] = set()
        self.unhandled_operations: set[str] = set()
        self.errors_at_failed_tool: set[Identity] | None = None  # set from a tool's failure until the next request

    def __enter__(self) -> None:
        for other in self._siblings.active:
            if other._agent == self._agent:
                other._is_parallel = self._is_parallel = True
        self._siblings.active.append(self)

    def __exit__(self, *_: object) -> None:
        self._siblings.active.remove(self)

    def warn(self, message: str) -> None:
        assert self._scope.task
        self._scope.task.warn(message)

    @property
    def is_active(self) -> bool:
        return self._scope.is_open and self in self._siblings.active

    @property
    def is_stopped(self) -> bool:
        return self.control.stopped.is_set() or any(token.cancelled for token in self.tokens)

    @property
    def is_attempt_over(self) -> bool:
        return not self._scope.is_open or bool(self._scope.task and self._scope.task.is_cancelled)

    def name_step(self, subject: str) -> str:
        """Returns a new name. Limpet refuses a name that is running or has failed."""
        self._counts[subject] += 1
        count = self._counts[subject]
        name = f"{self._label}: {subject}" + (f" ({count})" if count > 1 else "")
        if name.isprintable() and len(name.encode()) <= _MAX_NAME_BYTES:
            return name
        # A model chooses the ID of a tool call.
        return f"{ascii(name)[1:-1][:200]} {_digest(name)}"

    def name_request(self) -> str:
        """Returns the name of a request to the model. The tries for one answer share its number."""
        return self.name_step(f"model {self._answers + 1}")

    def note_answer(self) -> None:
        """Keeps the errors of the failed requests. If all models fail instead, a retry asks each of them again."""
        self._answers += 1
        self.unhandled_requests.clear()

    async def forget_unhandled_errors(self) -> None:
        """Includes the steps of tools without a step that a failed tool has cancelled. A retry would wait in them."""
        names = self.unhandled_requests | self.unhandled_operations
        if self.errors_at_failed_tool is not None:
            names |= {split_name(name)[1] for name, _ in self.list_errors() - self.errors_at_failed_tool}
        if names and not self.is_attempt_over:
            await forget_errors(self._scope, names)

    def list_errors(self) -> set[Identity]:
        return set(self._scope.error_orders)

    async def wait_for_protected(self) -> None:
        """Returns after the running at-most-once tools have passed on their results. A tool never waits for itself."""
        if self.protected and current_scope() is self._scope:
            await asyncio.wait(self.protected)
            await asyncio.sleep(0)

    def set_control(self, control: RunControl, run_id: str | None) -> None:
        self.control, control.run_id = control, run_id
        self._siblings.begun.append((run_id, control.begun))

    @contextlib.contextmanager
    def watch_steps(self, tool: str, scope: Scope | None = None) -> Iterator[None]:
        """Lists the tool as begun if `scope` takes an at-most-once step during the block.

        The default is the run's scope. There, the step can also belong to a parallel tool, which is in the same turn.
        """
        scope = scope or self._scope
        before = scope.at_most_once_steps
        try:
            yield
        finally:
            if scope.at_most_once_steps > before:
                self.control.begun.append(tool)

    def describe(self) -> list[Any]:
        """Returns the data with which `check_same` recognizes this run in a later attempt."""
        return [self._prompt, self._is_parallel]

    def check_same(self, described: list[Any]) -> None:
        """Refuses the stored answer of another run. Runs are numbered as they start, and parallel runs can swap.

        A changed prompt alone is no proof of that, because a prompt can contain the time.
        """
        prompt, was_parallel = described
        if prompt != self._prompt and (was_parallel or self._is_parallel):
            self._siblings.replaced_prompts.add((self._agent, prompt))
        if not self._siblings.replaced_prompts.isdisjoint(self._siblings.prompts):
            raise NonRetryableError(
                f"the run {self._label!r} and its parallel runs have started in another order than in an earlier "
                "attempt, so they would get each other's answers: start each parallel run in a step with its own name"
            )
