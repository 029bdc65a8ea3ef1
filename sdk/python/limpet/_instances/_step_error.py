"""Stores the error of a step, and makes the copy that each attempt gets, also the first.

All libraries store the members message, code, final and type, and items if a yielding step has failed after some.
The member python adds the names of the class and its bases, and the arguments and public attributes that are plain
JSON, without credentials. Other attributes are never stored, because objects such as requests contain API keys. Stored
text never causes an import or a call of a class's constructor: the class must be in a loaded module, and its nearest
built-in base creates the object.

The JSON lists the omitted attributes. The copy is then an instance of a subclass, which explains their absence.
"""

import asyncio
import contextlib
import json
import sys
import types
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import timedelta
from typing import Any, ClassVar, NamedTuple, cast

from limpet._base._credentials import is_secret, redact, redact_text
from limpet._base._step_name import Identity
from limpet._base._values import dump_compactly
from limpet._errors import AppError, NonRetryableError, StateError, StepError
from limpet._instances import _failure
from limpet._state._step_type import step_type_of

# With these limits, the JSON fits into the errors of a call even if each character needs four bytes.
_MAX_FAILED_RUNS = 100  # after a lost worker, a further failed call is continued one execution later
_MAX_MESSAGE_CHARACTERS = 16_384
_MAX_DETAIL_CHARACTERS = 200_000  # of the arguments, the attributes and the members of a group together
_MAX_REASON_CHARACTERS = 4096
_MAX_MISSING_CHARACTERS = 1000
_MAX_GROUP_DEPTH = 8


class Children(NamedTuple):
    """What the next execution of a step must know about the calls of the earlier executions."""

    calls: int  # of all executions together
    # The next execution skips the calls up to these positions: those of shared methods, and in 0.4.0 all calls.
    passed_positions: dict[str, int]
    failed_runs: Sequence[str] = ()  # the next execution continues these calls

    def as_json(self) -> list[Any]:
        failed = [self.failed_runs[:_MAX_FAILED_RUNS]] if self.failed_runs else []
        return [self.calls, self.passed_positions, *failed]


class _Copy:
    """The first base of a copy's subclass. It hides the error's own hook, which could register the subclass."""

    __slots__ = ()
    _limpet_details: ClassVar[dict[str, Any]]  # so that an outer step stores the copy like the original

    def __init_subclass__(cls) -> None:
        pass


class EncodedError(NamedTuple):
    json: str
    reason: str  # the text for people


def encode_error(
    error: BaseException, children: Children | None = None, inner_children: Mapping[Identity, Children] | None = None
) -> EncodedError:
    stored = _describe(error, _MAX_DETAIL_CHARACTERS, 0)
    if children:
        stored["python"]["children"] = children.as_json()
    if inner_children:
        stored["python"]["inner_children"] = [[*step, *calls.as_json()] for step, calls in inner_children.items()]
    reason = redact_text(_clean(_failure.describe(error).reason, _MAX_REASON_CHARACTERS)).replace("\0", "\\0")
    return EncodedError(dump_compactly(stored), reason)


def _describe(error: BaseException, room: int, depth: int) -> dict[str, Any]:
    """Returns the JSON object for an error, whose details have up to `room` characters."""
    failure, whole_message = _failure.describe(error), _message_of(error) or ""
    message = _clean(whole_message, _MAX_MESSAGE_CHARACTERS)
    if not isinstance(error, AppError):  # its message is meant for callers
        message = redact_text(message)
    classes = [[cls.__module__, cls.__qualname__] for cls in type(error).__mro__ if issubclass(cls, BaseException)]
    earlier = error._limpet_details if isinstance(error, _Copy) else {}
    details: dict[str, Any] = {"classes": earlier.get("classes", classes[:-1] or classes), "attributes": {}}
    missing = [earlier["missing"]] if earlier.get("missing") else []
    if failure.retry_after is not None:
        details["after"] = failure.retry_after.total_seconds()

    def fit(value: Any) -> bool:
        nonlocal room
        if fits := (size := len(dump_compactly(value))) <= room:
            room -= size
        return fits

    def copy(value: Any) -> Any:
        return message if type(value) is str and value == whole_message else redact(value)

    for name, value in _members_of(error).items():
        # A private attribute can be anything, so it must reveal no more than the message.
        is_public = not name.startswith("_") or value is None or (type(value) is str and value in whole_message)
        if is_public and _is_plain(value) and not is_secret(name, value) and fit(value := copy(value)):
            details["attributes"][name] = value
        elif not (name == "after" and name in details):
            missing.append(name)
    # Unlike `args`, the arguments for a copy include the file name of an OSError.
    arguments = list(_builtin_base(type(error)).__reduce__(error)[1])
    if isinstance(error, BaseExceptionGroup):
        members = (_describe(one, room // 2, depth + 1) for one in error.exceptions if depth < _MAX_GROUP_DEPTH)
        details["members"] = list(filter(fit, members))
        arguments = [_clean(error.message, _MAX_MESSAGE_CHARACTERS)]
    if _is_plain(arguments) and fit(arguments := list(map(copy, arguments))):
        details["arguments"] = arguments
    details["missing"] = _clean(", ".join(missing), _MAX_MISSING_CHARACTERS)
    return {
        "message": message,
        **({"code": error.code} if isinstance(error, AppError | StateError) else {}),
        "final": failure.is_final,
        "type": type(error).__name__,
        "python": details,
    }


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


def encode_callers(steps: Iterable[Identity]) -> str:
    """Returns the JSON of an entry that only names steps for `read_children`. No step gets it as its error."""
    return dump_compactly({"python": {"only_callers": True, "inner_children": [[*step, 0, {}] for step in steps]}})


def has_only_callers(text: str) -> bool:
    return text.startswith('{"python":{"only_callers":true')


def read_code(text: str) -> str | None:
    with contextlib.suppress(LookupError, TypeError, ValueError):
        return str(json.loads(text)["code"])
    return None


def rebuild_error(text: str, reason: str) -> Exception:
    """Returns the error for the results of `encode_error`. The JSON can also be empty, or come from another library."""
    stored: dict[str, Any] = {}
    with contextlib.suppress(ValueError, TypeError):
        stored = {**json.loads(text)}
    return cast(Exception, _rebuild({"message": reason} | stored))


def _rebuild(stored: dict[str, Any]) -> BaseException:
    with contextlib.suppress(LookupError, TypeError, ValueError):
        for position, path in enumerate(stored["python"]["classes"]):
            if cls := _find_class(*path):
                with contextlib.suppress(Exception):  # for example, the class of an extension needs its own constructor
                    return _rebuild_as(cls, stored, is_own_class=position == 0)
    with contextlib.suppress(KeyError, ValueError):
        return AppError(stored["code"], str(stored["message"]))
    return _rebuild_as(Exception, stored | {"python": {}}, is_own_class=False)


def _rebuild_as(cls: type[BaseException], stored: dict[str, Any], *, is_own_class: bool) -> BaseException:
    """Uses a subclass of `cls` if the copy lacks something, or would have another name, message or finality."""
    details, message = stored["python"], str(stored["message"])
    error = _create(cls, stored)
    lacks_finality = stored.get("final") is True and not _failure.describe(error).is_final
    is_alike = is_own_class and _message_of(error) == message and not lacks_finality
    # A stored error can lack the list of missing parts. A class's own __getattr__ can raise any error without them.
    missing = details.get("missing", "some attributes" if hasattr(cls, "__getattr__") else "")
    if is_alike and not missing:
        return error
    members: dict[str, Any] = {"__str__": lambda _: message, "__module__": cls.__module__, "_limpet_details": details}
    if missing:
        members["__getattr__"] = _explain_missing(cls, missing)
    bases: list[type] = [_Copy] if cls is Exception and (lacks_finality or not is_own_class) else [_Copy, cls]
    if not is_own_class and issubclass(cls, Exception) and not issubclass(cls, StepError):
        bases.append(StepError)
    if lacks_finality:
        bases.append(NonRetryableError)
    try:
        return _create(type(str(stored.get("type") or "StepError"), tuple(bases), members), stored)
    except Exception:  # the class refuses subclasses
        if is_own_class and not lacks_finality:
            return error
        raise


def _create(cls: type[BaseException], stored: dict[str, Any]) -> BaseException:
    details, message, base = stored["python"], str(stored["message"]), _builtin_base(cls)
    arguments = details.get("arguments", [message])
    if issubclass(cls, BaseExceptionGroup):
        arguments = [arguments[0], list(map(_rebuild, details["members"]))]
    error = base.__new__(cls, *arguments)
    with contextlib.suppress(TypeError):  # the arguments of a UnicodeDecodeError aren't plain JSON
        base.__init__(error, *arguments)
    slots = _slots_of(cls)
    for name, value in details.get("attributes", {}).items():
        if name in slots:
            slots[name].__set__(error, value)
        else:
            vars(error)[name] = value
    if isinstance(error, AppError):
        error.code, error.message = stored["code"], message
    if "after" in details:
        vars(error)["after"] = timedelta(seconds=details["after"])
    return error


def _explain_missing(cls: type[BaseException], missing: str) -> Callable[[BaseException, str], Any]:
    """Returns a __getattr__. Python also calls it after a property has raised an AttributeError."""
    inherited = getattr(cls, "__getattr__", None)

    def get_attribute(copy: BaseException, name: str) -> Any:
        if inherited and not name.startswith("_"):
            with contextlib.suppress(Exception):
                return inherited(copy, name)
        raise AttributeError(
            f"this {type(copy).__name__} has no attribute {name!r}, because it is the copy of a step's error, and "
            f"lacks {missing}: catch the error inside the step's function, and return a value or raise an error with "
            "plain attributes"
        )

    return get_attribute


def _slots_of(cls: type[BaseException]) -> dict[str, types.MemberDescriptorType]:
    """Returns the slots of the classes that aren't built in. The others get their fields from the arguments."""
    fields = (item for base in cls.__mro__ if "__slots__" in vars(base) for item in vars(base).items())
    return {name: field for name, field in fields if isinstance(field, types.MemberDescriptorType)}


def _members_of(error: BaseException) -> dict[str, Any]:
    """Returns the attributes and the slots. It calls no properties."""
    members = dict(vars(error))
    for name, slot in _slots_of(type(error)).items():
        with contextlib.suppress(AttributeError):  # the slot is empty
            members[name] = slot.__get__(error)
    return {name: value for name, value in members.items() if not (name.startswith("__") and name.endswith("__"))}


def _find_class(module: str, qualified_name: str) -> type[BaseException] | None:
    found: Any = sys.modules.get(module)
    for name in qualified_name.split("."):
        found = getattr(found, "__dict__", {}).get(name)  # getattr would let a module import its members lazily
    return found if isinstance(found, type) and issubclass(found, Exception | asyncio.CancelledError) else None


def _builtin_base(cls: type[BaseException]) -> type[BaseException]:
    return next(base for base in cls.__mro__ if base.__module__ == "builtins" and issubclass(base, BaseException))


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


def _message_of(error: BaseException) -> str | None:
    with contextlib.suppress(Exception):
        return str(error)
    return None


def _clean(text: str, max_characters: int) -> str:
    return text[:max_characters].encode(errors="backslashreplace").decode()
