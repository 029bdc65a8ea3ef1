"""Stores the error of a step with `at_most_once`, and rebuilds it in later attempts.

All libraries store the members message, code, final and type. The member python adds the names of the class and its
bases, and the arguments and public attributes that are plain JSON. Stored text never causes an import or a call of a
class's constructor: the class must be in a loaded module, and its nearest built-in base creates the object.
"""

import contextlib
import json
import sys
from datetime import timedelta
from typing import Any

from limpet._base._values import dump_compactly
from limpet._errors import AppError, NonRetryableError, StateError
from limpet._instances import _failure
from limpet._state._step_type import step_type_of

# With these limits, the JSON fits into a step even if each character of the message needs an escape.
_MAX_MESSAGE_CHARACTERS = 100_000
_MAX_DETAIL_CHARACTERS = 50_000
_MAX_REASON_CHARACTERS = 4096


def encode_error(error: Exception) -> tuple[str, str]:
    """Returns the JSON of an error, and its text for people."""
    failure = _failure.describe(error)
    classes = [[cls.__module__, cls.__qualname__] for cls in type(error).__mro__ if issubclass(cls, Exception)]
    details: dict[str, Any] = {"classes": classes}
    if failure.retry_after is not None:
        details["after"] = failure.retry_after.total_seconds()
    # Unlike `args`, the arguments for a copy include the file name of an OSError.
    arguments = list(_builtin_base(type(error)).__reduce__(error)[1])
    attributes = {name: value for name, value in vars(error).items() if not name.startswith("_") and _is_plain(value)}
    for name, value in ("arguments", arguments), ("attributes", attributes):
        if _is_plain(value) and len(dump_compactly(value)) <= _MAX_DETAIL_CHARACTERS:
            details[name] = value
    stored = {
        "message": _clean(_message_of(error) or "", _MAX_MESSAGE_CHARACTERS),
        **({"code": error.code} if isinstance(error, AppError) else {}),
        "final": failure.is_final,
        "type": type(error).__name__,
        "python": details,
    }
    return dump_compactly(stored), _clean(failure.reason, _MAX_REASON_CHARACTERS).replace("\0", "\\0")


def rebuild_error(text: str, reason: str) -> Exception:
    """Returns the error for the results of `encode_error`. The JSON can also be empty, or come from another library."""
    stored: dict[str, Any] = {}
    with contextlib.suppress(ValueError, TypeError):
        stored = {**json.loads(text)}
    message, is_final = str(stored.get("message", reason)), stored.get("final") is True
    name = str(stored.get("type") or "Exception")
    with contextlib.suppress(LookupError, TypeError, ValueError):
        details = stored["python"]
        for cls in filter(None, (_find_class(*path) for path in details["classes"])):
            with contextlib.suppress(Exception):  # for example, the class of an extension needs its own constructor
                return _rebuild_as(cls, name, message, is_final, stored)
    with contextlib.suppress(KeyError, ValueError):
        return AppError(stored["code"], message)
    return NonRetryableError(message) if is_final else RuntimeError(message)


def _rebuild_as(cls: type[Exception], name: str, message: str, is_final: bool, stored: dict[str, Any]) -> Exception:
    """Uses a subclass of `cls` if an instance of the class itself would have another name, message or finality."""
    details = stored["python"]

    def create(kind: type[Exception]) -> Exception:
        base, arguments = _builtin_base(kind), details.get("arguments", [message])
        error = base.__new__(kind, *arguments)
        base.__init__(error, *arguments)
        vars(error).update(details.get("attributes", {}))
        if isinstance(error, AppError):
            error.code, error.message = stored["code"], message
        if "after" in details:
            vars(error)["after"] = timedelta(seconds=details["after"])
        return error

    error = create(cls)
    lacks_finality = is_final and not _failure.describe(error).is_final
    if cls.__name__ == name and _message_of(error) == message and not lacks_finality:
        return error
    bases = (NonRetryableError,) if cls is Exception else (cls, NonRetryableError)
    return create(type(name, bases if lacks_finality else (cls,), {"__str__": lambda _: message}))


def _find_class(module: str, qualified_name: str) -> type[Exception] | None:
    found: Any = sys.modules.get(module)
    for name in qualified_name.split("."):
        found = getattr(found, "__dict__", {}).get(name)  # getattr would let a module import its members lazily
    return found if isinstance(found, type) and issubclass(found, Exception) else None


def _builtin_base(cls: type[Exception]) -> type[Exception]:
    return next(base for base in cls.__mro__ if base.__module__ == "builtins" and issubclass(base, Exception))


def _is_plain(value: Any) -> bool:
    """Reports whether JSON can store a value exactly. It doesn't consume iterators, or encode other objects."""
    if type(value) in (list, dict):
        with contextlib.suppress(RecursionError):
            keys, items = (value, value.values()) if isinstance(value, dict) else ((), value)
            return all(type(key) is str and _is_plain(key) for key in keys) and all(map(_is_plain, items))
    elif type(value) in (str, int, float, bool, type(None)):
        with contextlib.suppress(StateError):
            return bool(step_type_of(Any).encode(value))
    return False


def _message_of(error: Exception) -> str | None:
    with contextlib.suppress(Exception):
        return str(error)
    return None


def _clean(text: str, max_characters: int) -> str:
    return text[:max_characters].encode(errors="backslashreplace").decode()
