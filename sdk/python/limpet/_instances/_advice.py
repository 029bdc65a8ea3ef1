"""The texts that tell people how to let a step or a call of another key run again."""

import shlex

from limpet._base._step_name import Identity, quote_name, split_name
from limpet._errors import NOTE_MARK, REPEATS_EFFECT
from limpet._task import Scope

_MAX_NAMED = 3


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
        if not (self.errors or self.calls):
            return ""
        steps = [quote_name(*one) for one in self.errors]
        calls = [f"{title} (run {run_id})" for run_id, title in self.calls.items()]
        answers = filter(None, [_describe("stored error", "step", steps), _describe("earlier outcome", "call", calls)])
        # The safe ways come first, because the others can repeat a payment.
        sentences = [f"this attempt has got {', and '.join(answers)}, which didn't run again"]
        sentences.append("If the failure has another cause, a retry is enough")
        if self._method.task.is_timer:
            polling = "; to poll, call a shared method" if calls else ""
            sentences.append(f"To start over, set the timer again and return{polling}")
        if any(self.errors.values()):
            sentences.append(f"An at-most-once step {REPEATS_EFFECT}")
        work, answer = ("work" if steps else "call", "outcome") if calls else ("step", "error")
        sentences.append(
            f"Use {_join(self._list_cures(), 'or')} only if the {work} has had no effect "
            f"and no later step, such as a fallback or an undo, depends on its {answer}"
        )
        if hint := _timer_hint(self._method):
            sentences.append(hint)
        return f"{NOTE_MARK}{'. '.join(sentences)}."

    def _list_cures(self) -> list[str]:
        targets: list[Identity | str] = [*list(self.errors)[:1], *list(self.calls)[:1]]
        commands = [_command(target, self._method) for target in targets]
        if self.calls:
            return ["independent=True (for a failed call, on a step around it)", *commands]
        return commands if all(self.errors.values()) else ["independent=True", *commands]


def _describe(answer: str, kind: str, names: list[str]) -> str:
    """Returns a text such as "the stored errors of the steps 'card' and 'mail'", or "" without names."""
    plural, more = "s" * (len(names) > 1), [f"{len(names) - _MAX_NAMED} more"] * (len(names) > _MAX_NAMED)
    return f"the {answer}{plural} of the {kind}{plural} {_join(names[:_MAX_NAMED] + more, 'and')}" if names else ""


def _join(texts: list[str], word: str) -> str:
    return f"{', '.join(texts[:-1])} {word} {texts[-1]}" if len(texts) > 1 else texts[0]
