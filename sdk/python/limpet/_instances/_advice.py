"""The texts that tell people how to let a step or a call of another key run again."""

import shlex
from collections.abc import Iterable

from limpet._base._step_name import Identity, quote_name, split_name
from limpet._errors import NOTE_MARK
from limpet._task import Scope

_MAX_NAMED = 3


def forget_step_command(identity: Identity, method: Scope) -> str:
    outer, own = split_name(identity[0])
    count = f" --count {identity[1]}" if identity[1] > 1 else ""
    return f"limpet step forget {' --in '.join(map(shlex.quote, [own, *outer]))} {_select_call(method)}{count}"


def forget_call_command(run_id: str, method: Scope) -> str:
    return f"limpet step forget --call {run_id} {_select_call(method)}"


def _select_call(method: Scope) -> str:
    """A worker doesn't know the name of the timer that has made its call."""
    assert method.task
    key = shlex.quote(f"{method.cls.name}/{method.key}")
    return f"--key {key} --timer TIMER" if method.task.is_timer else f"--run {method.task.run_id}"


class StoredAnswers:
    """The stored errors and the outcomes of earlier calls that an attempt has got. They can make each attempt fail."""

    def __init__(self, method: Scope) -> None:
        self._method = method
        self.errors: dict[Identity, bool] = {}  # true for a step with `at_most_once`
        self.calls: dict[str, str] = {}  # titles by run ID

    def explain(self) -> str:
        """Returns the note for a failed attempt in one line, or "" if it has got no such answer."""
        assert self._method.task
        sentences = []
        if self.errors:
            option = "" if all(self.errors.values()) else "give it independent=True if no later step depends on it, or "
            sentences.append(
                f"this attempt has got the stored error of the step {_list(quote_name(*one) for one in self.errors)}, "
                f"whose function didn't run again. To let a retry run it, {option}"
                f"remove the error with `{forget_step_command(next(iter(self.errors)), self._method)}`."
            )
        if self.calls:
            calls = _list(f"{title} (run {run_id})" for run_id, title in self.calls.items())
            sentences.append(
                f"{'It' if sentences else 'this attempt'} has got the earlier outcome of the call {calls}, which "
                "wasn't made again. To let a retry ask anew after a failure, make the call in a step with "
                f"independent=True, or remove it with `{forget_call_command(next(iter(self.calls)), self._method)}`."
            )
            if self._method.task.is_timer:
                sentences.append("To poll in a timer, call a shared method, or set the timer again and return.")
        return NOTE_MARK + " ".join(sentences) if sentences else ""


def _list(names: Iterable[str]) -> str:
    listed = list(names)
    return ", ".join(listed[:_MAX_NAMED]) + (f" and {len(listed) - _MAX_NAMED} more" if listed[_MAX_NAMED:] else "")
