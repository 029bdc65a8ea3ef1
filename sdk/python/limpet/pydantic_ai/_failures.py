"""Stores the errors of models and tools, which hooks and fallbacks of Pydantic AI can handle."""

import json

from pydantic_ai import exceptions
from pydantic_ai.exceptions import FallbackExceptionGroup, ModelHTTPError

from limpet._instances._step_error import encode_error, rebuild_error
from limpet.pydantic_ai._json import Json


class AgentStepError(Exception):
    """Carries the outcome of a failed function out of its step.

    Limpet stores only errors that it can copy exactly, which most errors of libraries aren't, and this one is.
    """

    def __init__(self, reason: str, outcome: Json) -> None:
        super().__init__(reason)
        self.outcome = json.dumps(outcome, ensure_ascii=False)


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
