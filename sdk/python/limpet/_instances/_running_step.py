"""One use of a step, from its request until the method gets its result or error."""

import asyncio
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from limpet._base._step_name import Identity
from limpet._instances._kept_errors import PendingError
from limpet._instances._step_order import Place
from limpet._instances._step_value import ResultType
from limpet._task import Scope


class StepOptions(NamedTuple):
    at_most_once: bool
    retry: bool
    independent: bool


@dataclass(eq=False)
class RunningStep:
    parent: Scope
    name: str
    result_type: ResultType
    options: StepOptions
    caller: asyncio.Task[Any] | None = field(default_factory=asyncio.current_task)
    ended: asyncio.Future[None] = field(default_factory=asyncio.Future)
    place: Place | None = None  # set as soon as the step has a result or an error
    cancellation: PendingError | None = None
    repeated_cancellation: asyncio.Future[None] | None = None  # set if an earlier attempt has cancelled the step

    @property
    def identity(self) -> Identity:
        """Is valid until the step has its outcome."""
        return self.name, self.parent.step_counts.get(self.name, 0) + 1

    @property
    def is_cancelled(self) -> bool:
        return bool(self.caller and self.caller.cancelling())
