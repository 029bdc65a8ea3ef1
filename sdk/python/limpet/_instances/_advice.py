"""The texts that tell people how to let a step or a call of another key run again."""

import shlex
from collections.abc import Iterable

from limpet._base._step_name import Identity, quote_name, split_name
from limpet._errors import NOTE_MARK, REPEATS_EFFECT
from limpet._task import Scope

_MAX_NAMED = 3
_NO_LATER_STEP = "no later step, such as a fallback or an undo, depends on its"


def forget_command(target: Identity | str, method: Scope) -> str:
    """Returns the quoted command that removes a step, or the call with a run ID, and says how to complete it."""
    hint = _timer_hint(method)
    return _command(target, method) + (f" ({hint})" if hint else "")


def _command(target: Identity | str, method: Scope) -> str:
    assert method.task
    call = f"--key {_quote_key(method)} --timer NAME" if method.task.is_timer else f"--run {method.task.run_id}"
    if isinstance(target, str):
        return f"`limpet step forget --call {target} {call}`"
    outer, own = split_name(target[0])
    count = f" --count {target[1]}" if target[1] > 1 else ""
    return f"`limpet step forget {' --in '.join(map(shlex.quote, [own, *outer]))} {call}{count}`"


def _timer_hint(method: Scope) -> str:
    """A worker doesn't know the name of the timer that has made its call."""
    assert method.task
    return f"`limpet key get {_quote_key(method)}` shows the timer's name" if method.task.is_timer else ""


def _quote_key(method: Scope) -> str:
    return shlex.quote(f"{method.cls.name}/{method.key}")


class StoredAnswers:
    """The stored errors and the outcomes of earlier calls that an attempt has got. They can make each attempt fail."""

    def __init__(self, method: Scope) -> None:
        self._method = method
        self.errors: dict[Identity, bool] = {}  # true for a step with `at_most_once`
        self.calls: dict[str, str] = {}  # titles by run ID

    def explain(self) -> str:
        """Returns the note for a failed attempt in one line, or "" if it has got no such answer."""
        assert self._method.task
        answers = []
        if self.errors:
            steps = _list(quote_name(*one) for one in self.errors)
            answers.append(f"the stored error of the step {steps}, whose function didn't run again")
        if self.calls:
            calls = _list(f"{title} (run {run_id})" for run_id, title in self.calls.items())
            answers.append(f"the earlier outcome of the call {calls}, which wasn't made again")
        if not answers:
            return ""
        # The safe ways come first, because the others can repeat a payment.
        sentences = [f"this attempt has got {', and '.join(answers)}"]
        sentences.append("If the failure has another cause, a retry is enough")
        if self._method.task.is_timer:
            sentences.append("To start from the top, set the timer again and return")
            if self.calls:
                sentences.append("To poll, call a shared method")
        if any(self.errors.values()):
            sentences.append(f"An at-most-once step {REPEATS_EFFECT}")
        if self.errors:
            option = "" if all(self.errors.values()) else "independent=True or "
            command = _command(next(iter(self.errors)), self._method)
            sentences.append(f"Use {option}{command} only if the step has had no effect and {_NO_LATER_STEP} error")
        if self.calls:
            sentences.append(f"The call {REPEATS_EFFECT}")
            sentences.append(
                f"Use {_command(next(iter(self.calls)), self._method)}, or a step with independent=True around a call "
                f"that fails, only if it has had no effect and {_NO_LATER_STEP} outcome"
            )
        if hint := _timer_hint(self._method):
            sentences.append(hint)
        return f"{NOTE_MARK}{'. '.join(sentences)}."


def _list(names: Iterable[str]) -> str:
    listed = list(names)
    return ", ".join(listed[:_MAX_NAMED]) + (f" and {len(listed) - _MAX_NAMED} more" if listed[_MAX_NAMED:] else "")
