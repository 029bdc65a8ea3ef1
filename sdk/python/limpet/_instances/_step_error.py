"""Stores the error of a step, and rebuilds it in later attempts.

All libraries store the members message, code, final and type, and items if a yielding step has failed after some.
The member python adds the names of the class and its bases, and the arguments and public attributes that are plain
JSON. Other attributes are never stored, because objects such as requests contain API keys. Stored text never causes an
import or a call of a class's constructor: the class must be in a loaded module, and its nearest built-in base creates
the object.

The attempt that has the original rebuilds it once, and compares both. If the copy lacks something, the JSON lists it,
and later attempts get an instance of a subclass, which explains each missing attribute.
"""

import contextlib
import json
import sys
import types
from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import Any, NamedTuple

from limpet._base._step_name import Identity
from limpet._base._values import dump_compactly
from limpet._errors import AppError, NonRetryableError, StateError
from limpet._instances import _failure
from limpet._state._step_type import step_type_of

COPY_ADVICE = "catch the error inside the step's function, and return a value or raise an error with plain attributes"

# With these limits, the JSON fits into a step even if each character of the message needs an escape.
_MAX_MESSAGE_CHARACTERS = 100_000
_MAX_DETAIL_CHARACTERS = 50_000
_MAX_REASON_CHARACTERS = 4096
_MAX_MISSING_CHARACTERS = 1000

_ABSENT = object()


class Children(NamedTuple):
    """The calls that the executions of a step have made so far. Its next execution continues after them."""

    calls: int
    used_positions: dict[str, int]


class _Copy:
    """The first base of a copy's subclass. It hides the error's own hook, which could register the subclass."""

    __slots__ = ()

    def __init_subclass__(cls) -> None:
        pass


class EncodedError(NamedTuple):
    json: str
    reason: str  # the text for people
    missing: str  # names the parts that a copy lacks; empty if the copy is exact


def encode_error(
    error: Exception, children: Children | None = None, inner_children: Mapping[Identity, Children] | None = None
) -> EncodedError:
    failure = _failure.describe(error)
    classes = [[cls.__module__, cls.__qualname__] for cls in type(error).__mro__ if issubclass(cls, Exception)]
    details: dict[str, Any] = {"classes": classes, "missing": ""}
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
        **({"code": error.code} if isinstance(error, AppError | StateError) else {}),
        "final": failure.is_final,
        "type": type(error).__name__,
        "python": details,
    }
    reason = _clean(failure.reason, _MAX_REASON_CHARACTERS).replace("\0", "\\0")
    missing = _find_missing(error, rebuild_error(dump_compactly(stored), reason))
    details["missing"] = _clean(", ".join(missing), _MAX_MISSING_CHARACTERS)
    if children:
        details["children"] = list(children)
    if inner_children:
        details["inner_children"] = [[*identity, *calls] for identity, calls in inner_children.items()]
    return EncodedError(dump_compactly(stored), reason, details["missing"])


def add_items(text: str, items: str) -> str:
    """Adds a JSON array to the JSON of an error."""
    return f'{text[:-1]},"items":{items}}}'


def read_items(text: str) -> Any:
    with contextlib.suppress(LookupError, TypeError, ValueError):
        return json.loads(text)["items"]
    return []


def read_children(text: str, identity: Identity) -> dict[Identity, Children]:
    """Returns the calls of a step and of its inner steps."""
    found: dict[Identity, Children] = {}
    with contextlib.suppress(LookupError, TypeError, ValueError):  # the JSON can come from another library
        details = json.loads(text)["python"]
        if "children" in details:
            found[identity] = Children(*details["children"])
        for name, count, *calls in details["inner_children"]:
            found[name, count] = Children(*calls)
    return found


def read_code(text: str) -> str | None:
    with contextlib.suppress(LookupError, TypeError, ValueError):
        return str(json.loads(text)["code"])
    return None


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
    """Uses a subclass of `cls` if the copy lacks something, or would have another name, message or finality."""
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
    is_alike = cls.__name__ == name and _message_of(error) == message and not lacks_finality
    # A stored error can lack the list of missing parts. A class's own __getattr__ can raise any error without them.
    missing = details.get("missing", "some attributes" if hasattr(cls, "__getattr__") else "")
    if is_alike and not missing:
        return error
    members: dict[str, Any] = {"__str__": lambda _: message, "__module__": cls.__module__}
    if missing:
        members["__getattr__"] = _explain_missing(cls, missing)
    bases = (NonRetryableError,) if cls is Exception else (cls, NonRetryableError)
    try:
        return create(type(name, (_Copy, *bases) if lacks_finality else (_Copy, cls), members))
    except Exception:  # the class refuses subclasses
        if is_alike:
            return error
        raise


def _explain_missing(cls: type[Exception], missing: str) -> Callable[[Exception, str], Any]:
    """Returns a __getattr__. Python also calls it after a property has raised an AttributeError."""
    inherited = getattr(cls, "__getattr__", None)

    def get_attribute(copy: Exception, name: str) -> Any:
        if inherited and not name.startswith("_"):
            with contextlib.suppress(Exception):
                return inherited(copy, name)
        raise AttributeError(
            f"this {type(copy).__name__} has no attribute {name!r}, because it is the copy of a step's stored error, "
            f"and lacks {missing}: {COPY_ADVICE}"
        )

    return get_attribute


def _find_missing(error: Exception, copy: Exception) -> list[str]:
    """Compares the class, the message and the members. The traceback, the cause and the notes don't count."""
    original, copied = _members_of(error), _members_of(copy)
    missing = [name for name, value in original.items() if not _is_same(value, copied.get(name, _ABSENT))]
    if _message_of(copy) != _message_of(error):
        missing.append("its exact message")
    if not isinstance(copy, type(error)):
        missing.insert(0, "its class")
    elif type(copy) is not type(error) and not missing:
        missing.append("its exact class")
    return missing


def _members_of(error: Exception) -> dict[str, Any]:
    """Returns the attributes, the slots and the fields of built-in classes. It calls no properties."""
    members = dict(vars(error))
    for cls in type(error).__mro__:
        for name, field in vars(cls).items():
            if isinstance(field, types.MemberDescriptorType | types.GetSetDescriptorType):
                with contextlib.suppress(Exception):  # the slot is empty
                    members[name] = field.__get__(error)
    return {name: value for name, value in members.items() if not (name.startswith("__") and name.endswith("__"))}


def _is_same(value: Any, copy: Any) -> bool:
    if type(value) is not type(copy):
        return False
    if type(value) is tuple:
        return len(value) == len(copy) and all(map(_is_same, value, copy))
    return value is copy or ((type(value) is timedelta or _is_plain(value)) and bool(value == copy))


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
