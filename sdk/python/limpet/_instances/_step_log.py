"""The warnings of one attempt about its steps. Their number is limited, because a loop can take many steps."""

import contextlib
from collections.abc import Callable, Iterator, Sequence

from limpet._base._stack import stack_of
from limpet._base._step_name import Identity, quote_name
from limpet._instances._advice import forget_command
from limpet._instances._failure import reason_of
from limpet._instances._running_step import RunningStep
from limpet._task import Scope, StepRecord, StepScope

_MAX_NAMED_STEPS = 20  # in the warnings of one attempt about unused, cancelled or failed steps
_MAX_LOGGED_CHARACTERS = 32 << 10  # of one original error


class StepLog:
    def __init__(self, method: Scope) -> None:
        assert method.task
        self._method, self._task, self._call_id = method, method.task, method.task.call_id
        self._warnings: dict[str, int] = {}  # how many the attempt has logged, by their kind

    def log_original(self, scope: StepScope, error: BaseException) -> None:
        """The original can contain credentials, so it stays out of the call's log, which the cluster stores."""

        def describe() -> str:
            details = stack_of(error) or reason_of(error)
            return f"the step {scope.title} has failed, in call {self._call_id}\n{details:.{_MAX_LOGGED_CHARACTERS}}"

        self._warn("failed", describe, is_for_call=False)

    def warn_if_interrupted(self, name: str) -> None:
        """Names an ordinary step whose function has ended without a result because its attempt is over."""
        if self._task.is_cancelled:
            self._warn(
                "interrupted",
                lambda: (
                    f"the function of the step {quote_name(name)} was cancelled, because its attempt has "
                    f"timed out or was cancelled, in call {self._call_id}. It may have taken effect, and a later "
                    "attempt runs it again: pass limpet.step_id() as an idempotency key, or give the method a longer "
                    "timeout"
                ),
            )

    @contextlib.contextmanager
    def wait_for_cancellation(self, record: StepRecord) -> Iterator[None]:
        """Explains the wait of a step that an earlier attempt has cancelled."""
        title = f"the step {quote_name(*record.identity)}, in call {self._call_id},"
        advice = f"To let its function run, remove the step with {forget_command(record.identity, self._method)}"
        self._warn(
            "waiting",
            lambda: f"{title} was cancelled in an earlier attempt, so it waits until it is cancelled again. {advice}",
        )
        try:
            yield
        finally:
            if self._task.is_cancelled:
                self._warn(
                    "waited",
                    lambda: (
                        f"the attempt has timed out or was cancelled while {title} "
                        f"was waiting for a cancellation. {advice}"
                    ),
                )

    def warn_of_outliving(self, step: RunningStep, seconds: float) -> None:
        owner = "method" if step.parent is self._method else "function"
        self._task.warn(
            f"a {owner} has returned, and its step {quote_name(step.name)} still runs after "
            f"{seconds} s, in call {self._call_id}, so the step's outcome isn't stored: "
            f"await the step before the {owner} returns"
        )

    def warn_of_unused(self, unused: Sequence[Identity]) -> None:
        names = [quote_name(*identity) for identity in unused[:_MAX_NAMED_STEPS]]
        more = f" and {len(unused) - len(names)} more" if len(unused) > len(names) else ""
        self._task.warn(
            f"the call {self._call_id} has left these steps of an earlier attempt unused: "
            f"{', '.join(names)}{more}; check whether their effects were repeated under other names",
            is_for_call=False,  # the node writes this line
        )

    def _warn(self, kind: str, describe: Callable[[], str], *, is_for_call: bool = True) -> None:
        self._warnings[kind] = count = self._warnings.get(kind, 0) + 1
        if count <= _MAX_NAMED_STEPS and not self._task.is_abandoned:
            self._task.warn(describe(), is_for_call=is_for_call)
