"""Stores the errors of models and tools, which hooks and fallbacks of Pydantic AI can handle."""

import base64
import json
import traceback

from pydantic_ai import exceptions
from pydantic_ai.exceptions import FallbackExceptionGroup, ModelHTTPError

from limpet._base import _log
from limpet._instances._step_error import encode_error, rebuild_error
from limpet.pydantic_ai._json import Json

_MAX_OUTCOME_CHARACTERS = 140_000  # the copy of an error omits a much longer attribute


class AgentStepError(Exception):
    """Carries the outcome of a failed function out of its step.

    The outcome has the copy of the original error, with details that Limpet's own copy would lack.
    """

    def __init__(self, reason: str, outcome: Json) -> None:
        super().__init__(reason)
        if len(text := json.dumps(outcome)) > _MAX_OUTCOME_CHARACTERS:
            text = json.dumps({**outcome, "error": {"reason": reason, "copy": ""}})
        # The copy inside has no credentials. Limpet would search plain JSON for them again, and could break its syntax.
        self.outcome = base64.b64encode(text.encode()).decode()

    def read_outcome(self) -> Json:
        is_plain = self.outcome.startswith("{")  # as 0.4.0 has stored it
        outcome: Json = json.loads(self.outcome if is_plain else base64.b64decode(self.outcome))
        return outcome


def log_original(name: str, error: Exception) -> None:
    """Logs an error that is stored as the value of a step. The run gets only its copy, which has no traceback."""
    _log.warning(f"the step {name!r} has failed:\n{''.join(traceback.format_exception(error)).rstrip()}")


def dump_error(error: Exception) -> Json:
    encoded = encode_error(error)
    stored: Json = {"reason": encoded.reason, "copy": encoded.json}
    if isinstance(error, ExceptionGroup):
        is_fallback = isinstance(error, FallbackExceptionGroup)
        stored["group"] = [error.message, is_fallback, list(map(dump_error, error.exceptions))]
    elif isinstance(error, ModelHTTPError) and (category := getattr(error, "category", None)):
        stored["category"] = category.__name__  # the error's own class has this name too, so it can't be looked up
    return stored


def load_error(stored: Json) -> Exception:
    """Returns a copy with the class, the message and the plain attributes of the original."""
    if "group" in stored:
        message, is_fallback, members = stored["group"]
        return (FallbackExceptionGroup if is_fallback else ExceptionGroup)(message, list(map(load_error, members)))
    copy = rebuild_error(stored["copy"], stored["reason"])
    if "category" not in stored:
        return copy
    error = ModelHTTPError.for_category(getattr(exceptions, stored["category"]), status_code=0, model_name="")
    vars(error).update(vars(copy))
    error.args = copy.args
    return error
