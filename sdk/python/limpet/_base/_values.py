"""Turns arguments and results into JSON and back.

The sender decodes its own JSON, and compares the outcome with the value. There are four kinds of differences:

    equivalent   A date arrives as its JSON, or a dict as a model. These always pass.
    requested    The annotation converts the value, for example with a serializer, or to a base class.
    unrequested  The value changes in another way, for example from NaN to None. The sender gets an error.
    wrong        The receiver would be misled, for example by another class of a union, even if that is requested.

Values that the cluster stores must be equivalent: state, events and the arguments of timers. Messages name fields and
types but no values, because a serializer may have to hide a value from the caller and from logs.

Bytes that aren't UTF-8 become {"$limpet.bytes": BASE64}. Hints beside the value add facts that JSON can't express:

    utf8     the paths of strings that are bytes
    base64   the paths of strings that are Go's bytes
    unset    for the path of each model, the fields that have their default because nobody has set them
    plain    true if strings must stay strings in a union such as Path | str
"""

import base64
import contextlib
import copy
import dataclasses
import functools
import itertools
import json
import math
import uuid
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from datetime import datetime
from enum import Enum
from typing import Any, NamedTuple

from pydantic import BaseModel, TypeAdapter, ValidationError
from pydantic_core import from_json, to_jsonable_python

from limpet._base._iterables import is_lazy
from limpet._base._numbers import NumberRules, is_exact_float, without_checks
from limpet._base._schema import Route, SchemaFacts
from limpet._base._set_order import in_fixed_order
from limpet._base._validator import build_validator

Hints = dict[str, Any]

BYTES_MEMBER = "$limpet.bytes"
_SCALARS = frozenset([str, int, bool, type(None)])
_FLAT = _SCALARS | {float}
_SEQUENCES = (list, tuple, deque)
_CONTAINERS = (Mapping, *_SEQUENCES, set, frozenset)
_EXACT = NumberRules()
_NOT_FINITE = "is not a finite number, and would arrive as null: send value if math.isfinite(value) else None"
_UNKNOWN: Any = object()  # stands for the arrival of a value that only the receiver can judge

# With options, json.dumps and json.loads would build these objects for each call.
dump_compactly = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode
_load_finite = json.JSONDecoder(parse_constant=lambda _: None).decode  # nodes refuse Infinity and NaN


class ChangedValueError(ValueError):
    pass


class Encoded(NamedTuple):
    json: Any
    hints: Hints


class _Change(NamedTuple):
    text: str
    is_requested: bool = False
    is_not_finite: bool = False


class Codec:
    """Encodes the values of one annotation. `root` begins the names of fields in errors."""

    def __init__(self, annotation: Any, root: str) -> None:
        self._adapter = TypeAdapter[Any](annotation)
        self.annotation = annotation
        self.rules = _EXACT
        self._root = root
        self._validators: dict[NumberRules, Any] = {}

    @functools.cached_property
    def facts(self) -> SchemaFacts:
        len(self._adapter.core_schema)  # builds a deferred schema
        return SchemaFacts(self._adapter.core_schema)

    def get_validator(self, rules: NumberRules | None = None) -> Any:
        if (rules := rules or self.rules) not in self._validators:
            self._validators[rules] = build_validator(self._adapter, self.facts, rules, is_state=self._root == "state")
        return self._validators[rules]

    def encode(self, value: Any, *, must_be_valid: bool, may_convert: bool = False) -> Encoded:
        """Raises `ChangedValueError`, or `ValidationError` if the value must be valid and isn't.

        With `may_convert`, the changes that the annotation requests pass.
        """
        if self._is_own_json(value):
            return Encoded(value, {})
        encoded, changes = self._choose_form(value, must_be_valid)
        for change in changes:
            if not (may_convert and change.is_requested):
                raise ChangedValueError(change.text)
        return encoded

    def _choose_form(self, value: Any, must_be_valid: bool) -> tuple[Encoded, list[_Change]]:
        """Returns the first of the forms that arrive with the fewest changes."""
        forms = self._forms(value)
        usual = next(forms)
        usable: list[tuple[Encoded, list[_Change]]] = []
        errors: dict[int, Exception] = {}
        for place, encoded in enumerate(itertools.chain([usual], forms)):
            if encoded.hints.get("plain") and 0 in errors and not isinstance(errors[0], ChangedValueError):
                break  # this form would let an invalid value pass a strict type
            try:
                usable.append(checked := self._check(value, encoded, self.decode(*encoded)))
            except Exception as error:  # the user's validators can raise anything
                errors[place] = error
            else:
                if not checked[1]:
                    return checked
        if usable:
            return min(usable, key=lambda checked: (not all(one.is_requested for one in checked[1]), len(checked[1])))
        if isinstance(errors[0], ChangedValueError):
            raise errors[0]
        unchecked = self._check(value, usual, _UNKNOWN)
        if must_be_valid and not any(change.is_not_finite for change in unchecked[1]):
            raise errors[0]
        return unchecked

    def decode(self, data: Any, hints: Hints, rules: NumberRules | None = None) -> Any:
        if not hints and self._is_own_json(data):
            return data
        text, validator = json.dumps(data), self.get_validator(rules)
        # pydantic's JSON can't express arbitrary bytes.
        if f'"{BYTES_MEMBER}"' in text and (with_bytes := json.loads(text, object_hook=_read_bytes)) != data:
            value = validator.validate_python(with_bytes, strict=False)
        elif hints.get("plain"):
            value = validator.validate_python(json.loads(text), strict=False)
        else:
            value = validator.validate_json(text)
        if paths := hints.get("base64"):
            decoded = {text.encode(): base64.b64decode(text) for text in (_find(data, path) for path in paths)}
            value = _map_bytes(value, lambda found: decoded.get(bytes(found), found))
        if unset := hints.get("unset"):
            _mark_unset(value, "", unset)
        return value

    def _is_own_json(self, value: Any) -> bool:
        """Reports whether a value is a scalar that neither the annotation nor JSON can change or refuse."""
        kind = type(value)
        if self.annotation is not kind and self.annotation is not Any:
            return False
        if kind is str:
            return bool(value.isascii())  # other text can have lone surrogates
        return kind in _SCALARS and (value is None or value.bit_length() <= 64)

    def _forms(self, value: Any) -> Iterator[Encoded]:
        """Yields the usual JSON, and then other forms, such as those for models that can't read their own aliases."""
        if self._root == "input":
            with contextlib.suppress(RecursionError, TypeError):  # a cycle, or a container that can't be rebuilt
                value = _map_parts(value, (set, frozenset), in_fixed_order)
        yield (by_alias := self._dump(value, by_alias=True))
        if (by_name := self._dump(value, by_alias=False)).json != by_alias.json:
            yield Encoded(_merge(by_name.json, by_alias.json), by_alias.hints)
            yield by_name
        yield Encoded(by_alias.json, {**by_alias.hints, "plain": True})

    def _dump(self, value: Any, *, by_alias: bool) -> Encoded:
        def dump(given: Any) -> Any:
            text = self._adapter.dump_json(given, by_alias=by_alias, round_trip=True, warnings=False)
            return _load_finite(text.decode())

        # Placeholders show where the bytes are in the JSON, whatever the aliases are.
        hidden: dict[str, bytes] = {}

        def hide(data: bytes) -> bytes:
            hidden[name := uuid.uuid4().hex] = bytes(data)
            return name.encode()

        # The annotation can leave out the part through which a value contains itself.
        with contextlib.suppress(ValueError, RecursionError):
            masked = _map_bytes(value, hide)
            if hidden:
                paths: list[list[str | int]] = []
                data = _restore_bytes(dump(masked), [], hidden, paths)
                if not hidden:  # otherwise, the type has its own form for bytes
                    return Encoded(data, {"utf8": paths} if paths else {})
        try:
            return Encoded(dump(value), {})
        except ValueError as error:
            try:
                problem = f"{_find_unsendable(value, self._root)} can't be sent as JSON: {error}"
                if ".StoredList'>" in problem:  # this layer can't import the class
                    problem += "; a StoredList isn't in memory, so use await last(n) or await read(start, limit)"
            except RecursionError:
                problem = f"{self._root} contains itself, or is nested too deeply"
        except RecursionError:
            problem = f"{self._root} is nested too deeply"
        raise ChangedValueError(problem)

    def _check(self, value: Any, encoded: Encoded, arrived: Any) -> tuple[Encoded, list[_Change]]:
        """Raises `ChangedValueError` if the value would arrive wrong."""
        comparison = _Comparison(self._root, self)
        try:
            comparison.compare_typed(value, arrived, (), lambda: self._adapter)
        except ChangedValueError:
            raise
        except Exception:  # for example, a custom type has arrived as an array, whose == returns no bool
            comparison.note((), "can't be compared with its JSON", is_requested=True)
        hints = {**encoded.hints, "unset": comparison.unset} if comparison.unset else encoded.hints
        return Encoded(encoded.json, hints), comparison.changes


@functools.cache
def _streamed() -> Codec:
    return Codec(Any, "value")


def encode_streamed(value: Any) -> tuple[str, bool]:
    """Returns the text of a chunk, and whether it is JSON. A value whose JSON is a string, such as a date, is text."""
    data = value if isinstance(value, str) else _streamed().encode(value, must_be_valid=True, may_convert=True).json
    if data is None:
        raise TypeError(f"can't stream {value!r:.100}: must be a text, or a JSON value other than None")
    is_json = not isinstance(data, str)
    return _check_unicode(dump_compactly(data) if is_json else data), is_json


def encode_event(value: Any) -> str:
    """Returns the JSON of an event. Unlike a chunk, it can be None, and a text is a JSON string."""
    data = value if isinstance(value, str) else _streamed().encode(value, must_be_valid=True).json
    return _check_unicode(dump_compactly(data))


def _check_unicode(text: str) -> str:
    try:
        text.encode()
    except UnicodeEncodeError as error:
        raise ValueError(f"text has the lone surrogate {text[error.start]!r}: must be Unicode text") from None
    return text


def load_quickly(text: str) -> Any:
    """Like `json.loads`, but about three times as fast for short texts."""
    if "\\u" in text:  # pydantic 2.7.0 to 2.7.2 turn these escapes into malformed strings, without an error
        return json.loads(text)
    try:
        return from_json(text)
    except (TypeError, ValueError):  # it refuses lone surrogates and deep nesting
        return json.loads(text)


def decode_streamed(text: str) -> Any:
    return json.loads(text, object_hook=_read_bytes)


def decode_untyped(run_input: str) -> Any:
    """Returns the argument in the input of a run as JSON values and bytes. It ignores hints that don't fit."""
    try:
        envelope = decode_streamed(run_input)
    except (ValueError, TypeError):  # any HTTP client can send a malformed member for bytes
        envelope = json.loads(run_input or "{}")
    if not isinstance(envelope, dict):
        return None
    for hint, decode in ("utf8", str.encode), ("base64", base64.b64decode):
        with contextlib.suppress(LookupError, TypeError, ValueError):
            for path in envelope["hints"][hint]:
                route = ["input", *path]
                _find(envelope, route[:-1])[route[-1]] = decode(_find(envelope, route))
    return envelope.get("input")


def quote_briefly(value: Any) -> str:
    """Returns up to 100 characters of a value's repr, and an ellipsis if the repr is longer."""
    text = repr(value)
    return text if len(text) <= 100 else f"{text[:100]}..."


def is_plain_json(value: Any) -> bool:
    """Reports whether a value has only lists, dicts with string keys, and JSON's scalars. It may contain itself."""
    members, seen = [value], set()
    for member in members:
        if type(member) in (list, dict) and id(member) not in seen:
            seen.add(id(member))
            if type(member) is dict and any(type(key) is not str for key in member):
                return False
            members += member.values() if type(member) is dict else member
        elif type(member) not in (list, dict, str, int, float, bool, type(None)):
            return False
    return True


def explain(root: str, error: ValidationError) -> str:
    problems = []
    for problem in error.errors()[:5]:
        path = without_checks(".".join([root, *map(str, problem["loc"])]))
        value = "missing" if problem["type"] == "missing" else quote_briefly(problem["input"])
        problems.append(f"{path} is {value}: {problem['msg']}")
    return "; ".join(problems)


def _fields(value: Any) -> dict[str, Any] | None:
    """Returns the fields of a model or a dataclass that are meant to be sent, or None for other values."""
    if isinstance(value, BaseModel):
        known = type(value).model_fields
        sent = {name: item for name, item in vars(value).items() if name in known and not known[name].exclude}
        return sent | (value.model_extra or {})
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: getattr(value, field.name, None) for field in dataclasses.fields(value)}
    return None


def _parts(value: Any) -> list[tuple[Any, Any]]:
    if isinstance(value, (*_SEQUENCES, set, frozenset)):
        return list(enumerate(value))
    return list((value if isinstance(value, Mapping) else _fields(value) or {}).items())


def find_iterator(value: Any, root: str) -> tuple[str, Any] | None:
    """Returns the path of an iterator in a value, and the unread iterator. It ignores those of `Iterable` fields."""
    queue, seen = [(root, value)], set()
    for path, part in queue:
        if isinstance(part, Iterator) and not is_lazy(part):
            return path, part
        if id(part) not in seen:
            seen.add(id(part))
            queue += [(f"{path}.{name}", item) for name, item in _parts(part) if type(item) not in _FLAT]
    return None


class _Comparison:
    """Collects the changes of a value. It raises `ChangedValueError` if the value would arrive wrong."""

    def __init__(self, root: str, codec: Codec) -> None:
        self.unset: dict[str, list[str]] = {}
        self.changes: list[_Change] = []
        self._root = root
        self._codec = codec

    def note(self, route: Route, problem: str, *, is_requested: bool = False, is_not_finite: bool = False) -> None:
        self.changes.append(_Change(f"{self._root}{_path_of(route)} {problem}", is_requested, is_not_finite))

    def compare_typed(self, sent: Any, got: Any, route: Route, adapter: Callable[[], TypeAdapter[Any]]) -> None:
        """Compares a value that has an annotation. If it doesn't have the annotated type, a conversion is no change."""
        known = len(self.changes)
        self.compare(sent, got, route, is_validated=True)
        if len(self.changes) > known and not _has_type(sent, adapter):
            del self.changes[known:]
            self.compare(sent, got, route, is_validated=False)

    def compare(self, sent: Any, got: Any, route: Route, *, is_validated: bool) -> None:
        """If the value isn't validated yet, the receiver's annotation may convert it."""
        must_match = is_validated and got is not _UNKNOWN
        kind: Any = type(sent)
        is_finite_float = kind is float and math.isfinite(sent)
        if kind in _SCALARS or is_finite_float:
            if type(got) is not kind and (problem := _describe_wrong_number(sent, got)):
                self.note(route, problem, is_requested=self._has_serializer(route, sent))
            elif must_match and got != sent:
                self._note_difference(route, sent, got)
        elif _is_ordinary_model(kind) and type(got) is kind:  # skips the slow checks below
            self._compare_fields(sent, _fields(sent) or {}, got, route)
        elif type(got) is kind and _have_equal_scalars(sent, got):
            pass
        elif isinstance(sent, float) and not math.isfinite(sent):
            if str(got) != str(float(sent)):
                self.note(route, _NOT_FINITE, is_not_finite=True)
        elif isinstance(sent, Mapping) and BYTES_MEMBER in sent:
            raise self._wrong(route, f"has the key {BYTES_MEMBER}, and would arrive as bytes")
        elif hasattr(type(sent), "get_secret_value"):
            self._compare_secret(sent, got, route)
        elif _has_named_class(sent) and _has_named_class(got) and _class_name(got) != _class_name(sent):
            self._note_other_class(sent, got, route)
        elif isinstance(got, set | frozenset) and (problem := _describe_wrong_item(sent, got)):
            self.note(route, problem, is_requested=self._has_serializer(route, sent))
        elif must_match and not _has_same_shape(sent, got):
            self._note_difference(route, sent, got)
        elif (fields := _fields(sent)) is not None:
            self._compare_fields(sent, fields, got, route)
        elif isinstance(sent, _CONTAINERS):
            self._compare_items(sent, got, route, is_validated=is_validated)
        elif (must_match or type(got) is type(sent)) and not is_equal(sent, got):
            self._note_difference(route, sent, got)

    def _compare_secret(self, sent: Any, got: Any, route: Route) -> None:
        is_secret = hasattr(got, "get_secret_value")
        if is_secret and got.get_secret_value() == sent.get_secret_value():
            return
        advice = "send get_secret_value(), which runs will show, or leave it out with Field(exclude=True)"
        problem = f"is a secret, and would arrive as asterisks: {advice}"
        self.note(route, problem, is_requested=self._has_serializer(route, sent))

    def _note_other_class(self, sent: Any, got: Any, route: Route) -> None:
        problem = _describe_change(sent, got)
        if self._codec.facts.has_closer_choice(type(sent), type(got)):
            raise self._wrong(route, f"{problem}: give the classes of the union a field that tells them apart")
        is_base = _class_name(got) in map(_name_of, type(sent).__mro__)
        self.note(route, f"{problem}: annotate its own class", is_requested=is_base and type(got) is not BaseModel)
        if is_base and (fields := _fields(sent)) and (arrived := _fields(got)):
            self._compare_fields(sent, {name: item for name, item in fields.items() if name in arrived}, got, route)

    def _compare_fields(self, sent: Any, fields: dict[str, Any], got: Any, route: Route) -> None:
        arrived = _fields(got)
        if arrived is not None and isinstance(sent, BaseModel) and (unset := fields.keys() - sent.model_fields_set):
            self.unset[_path_of(route)] = sorted(unset)
        model: type = type(sent)
        for name, item in fields.items():  # pydantic validates neither defaults nor assignments
            other = (arrived or {}).get(name, _UNKNOWN)
            if type(item) in _SCALARS and type(other) is type(item) and other == item:
                continue
            adapter, known = functools.partial(_field_adapter, model, name), len(self.changes)
            inner = (*route, (sent, name))
            self.compare_typed(item, other, inner, adapter)
            if len(self.changes) > known and _gets_default(sent, got, name):
                # The field's own serializer can change the field, but can't leave it out.
                is_excluded = self._codec.facts.describe_part(inner, item).is_excluded
                if not is_excluded and not self._has_serializer(route, sent):
                    raise self._wrong(inner, "would arrive as its default: let the model read its own JSON")

    def _compare_items(self, sent: Any, got: Any, route: Route, *, is_validated: bool) -> None:
        parts = _parts(sent)
        arrived = [(name, _UNKNOWN) for name, _ in parts]
        if isinstance(sent, Mapping) and isinstance(got, Mapping):
            if len(got) == len(parts):  # keys such as numbers can arrive as text
                keys = [name if name in got else key for name, key in zip(sent, got, strict=True)]
                arrived = [(key, got[key]) for key in keys]
            elif any(name not in got for name in sent):
                if len(to_jsonable_python(dict.fromkeys(sent), serialize_unknown=True)) < len(sent):
                    raise self._wrong(route, "has keys that are equal in JSON, so an entry would be lost")
                self._note_lost_keys(route, sent, got)
                parts = [(name, item) for name, item in parts if name in got]
                arrived = [(name, got[name]) for name, _ in parts]
        elif isinstance(sent, _SEQUENCES) and isinstance(got, _SEQUENCES) and len(got) == len(parts):
            arrived = list(enumerate(got))
        for (_, item), (name, other) in zip(parts, arrived, strict=True):
            if type(item) not in _SCALARS or is_validated or type(item) is not type(other):
                self.compare(item, other, (*route, (sent, name)), is_validated=is_validated)

    def _note_difference(self, route: Route, sent: Any, got: Any) -> None:
        is_requested = self._has_serializer(route, sent)
        if isinstance(sent, set | frozenset) and not is_requested:  # its items aren't compared one by one
            is_requested = any(self._has_serializer((*route, (sent, 0)), item) for item in itertools.islice(sent, 1))
        self.note(route, _describe_change(sent, got), is_requested=is_requested)

    def _note_lost_keys(self, route: Route, sent: Any, got: Mapping[Any, Any]) -> None:
        facts = self._codec.facts.describe_part(route, sent)
        if any(keys.issuperset(got) for keys in facts.typed_dicts):
            self.note(route, "would lose the keys that its type doesn't have", is_requested=True)
        else:
            problem = "would lose entries, because its type makes keys equal or removes them"
            self.note(route, problem, is_requested=facts.has_serializer)

    def _has_serializer(self, route: Route, sent: Any) -> bool:
        return self._codec.facts.describe_part(route, sent).has_serializer

    def _wrong(self, route: Route, problem: str) -> ChangedValueError:
        return ChangedValueError(f"{self._root}{_path_of(route)} {problem}")


def _path_of(route: Route) -> str:
    return "".join(f".{name}" for _, name in route)


def _describe_change(sent: Any, got: Any) -> str:
    ours, theirs = type(sent).__name__, type(got).__name__
    if ours == theirs:
        return f"would arrive as a different {ours}"
    return f"is {_with_article(ours)}, but would arrive as {_with_article(theirs)}"


def _with_article(name: str) -> str:
    return f"{'an' if name.lower().startswith(tuple('aeio')) else 'a'} {name}"


def _gets_default(sent: Any, got: Any, name: str) -> bool:
    """Reports whether the receiver would miss a field that the sender has set."""
    are_models = isinstance(sent, BaseModel) and isinstance(got, BaseModel)
    return are_models and name in sent.model_fields_set and name not in got.model_fields_set


def _has_type(value: Any, adapter: Callable[[], TypeAdapter[Any]]) -> bool:
    try:  # the user's validators may expect JSON, and may change their input
        return bool(adapter().validate_python(copy.deepcopy(value), strict=True) == value)
    except Exception:
        return False


@functools.lru_cache(maxsize=1000)
def _field_adapter(model: Any, name: str) -> TypeAdapter[Any]:
    field = (getattr(model, "model_fields", None) or model.__pydantic_fields__).get(name)
    return TypeAdapter(field.annotation if field else Any)


@functools.lru_cache(maxsize=1000)  # pydantic's classes are slow to inspect
def _is_ordinary_model(kind: Any) -> bool:
    return issubclass(kind, BaseModel) and not issubclass(kind, _CONTAINERS) and not hasattr(kind, "get_secret_value")


def _have_equal_scalars(sent: Any, got: Any) -> bool:
    """Reports whether a list or a dict contains only scalars, and has arrived unchanged."""
    items = sent.values() if type(sent) is dict and BYTES_MEMBER not in sent else sent if type(sent) is list else None
    return items is not None and _SCALARS.issuperset(map(type, items)) and sent == got and _have_same_types(sent, got)


def _have_same_types(sent: Any, got: Any) -> bool:
    ours, theirs = (one.values() if type(one) is dict else one for one in (sent, got))
    return list(map(type, ours)) == list(map(type, theirs))


def _describe_wrong_number(sent: Any, got: Any) -> str | None:
    """Finds the changes that pydantic's serializer makes, so that the receiver can't notice them."""
    if type(sent) is bool and isinstance(got, int | float) and not isinstance(got, bool):
        return "is a bool, but would arrive as a number: send int(value), or declare it as bool"
    if type(sent) is int and type(got) is float and not is_exact_float(sent):
        return "would be rounded as a float: send float(value), or declare it as int"
    return None


def _describe_wrong_item(sent: Any, got: set[Any] | frozenset[Any]) -> str | None:
    """Like `_describe_wrong_number` for the items of a set, which have no order."""
    items = sent if isinstance(sent, (*_SEQUENCES, set, frozenset)) else ()
    arrived = {item: item for item in got}
    for item in items:
        if type(item) in (bool, int):
            other = arrived.get(item, arrived.get(float(item)) if item.bit_length() < 1000 else None)
            if problem := _describe_wrong_number(item, other):
                return f"has an item that {problem}"
    return None


def _has_named_class(value: Any) -> bool:
    return isinstance(value, BaseModel | Enum) or dataclasses.is_dataclass(value) or hasattr(value, "_asdict")


def _has_same_shape(sent: Any, got: Any) -> bool:
    """Compares what the comparison of single fields and items would miss."""
    if isinstance(sent, set | frozenset) and isinstance(got, set | frozenset):
        return sent == got
    if isinstance(sent, _CONTAINERS):
        return isinstance(got, _CONTAINERS) and (
            len(got) == len(sent) or (isinstance(got, Mapping) and len(got) < len(sent))
        )
    return _fields(sent) is None or got is not None


def _class_name(value: Any) -> tuple[str, str]:
    return _name_of(type(value))


def _name_of(kind: type) -> tuple[str, str]:
    """Ignores the parameters of a generic model, and that a notebook has defined a class again."""
    return kind.__module__, kind.__name__.partition("[")[0]


def is_equal(sent: Any, got: Any) -> bool:
    if isinstance(sent, Iterator):
        return True
    if type(got) in (*_SCALARS, float, list, dict):  # it has arrived as its JSON, unless a default has replaced it
        try:
            return bool(got in (sent, to_jsonable_python(sent)))
        except ValueError:  # only its annotation knows how to encode it
            return got is not None
    if type(sent) is type(got) and "__eq__" not in {name for base in type(sent).__mro__[:-1] for name in vars(base)}:
        return True  # the type has no idea of equality
    if isinstance(sent, datetime) and isinstance(got, datetime) and sent.tzinfo and got.tzinfo:
        return sent.timestamp() == got.timestamp()  # in the hour that a time zone repeats, == is always false
    try:
        return bool(sent == got) or str(sent) == str(got)
    except (TypeError, ValueError):  # for example, arrays
        return True


def _mark_unset(value: Any, path: str, unset: dict[str, list[str]]) -> None:
    if isinstance(value, BaseModel):
        value.model_fields_set.difference_update(unset.get(path, ()))
    for name, item in _parts(value):
        if type(item) not in _SCALARS:
            _mark_unset(item, f"{path}.{name}", unset)


def _find_unsendable(value: Any, path: str) -> str:
    """Returns the path of the innermost part that pydantic can't encode without knowing its annotation."""
    for name, item in _parts(value):
        try:
            TypeAdapter(Any).dump_json(_map_bytes(item, lambda _: b""))
        except ValueError:
            return _find_unsendable(item, f"{path}.{name}")
    return path


def _map_bytes(value: Any, change: Callable[[bytes], bytes]) -> Any:
    return _map_parts(value, (bytes, bytearray), lambda found: change(bytes(found)))


def _map_parts(value: Any, kinds: tuple[type, ...], change: Callable[[Any], Any]) -> Any:
    """Returns a value whose parts of the given kinds are changed. It copies only the containers around them."""
    if type(value) in _SCALARS or type(value) is float:
        return value
    parts = _parts(value)
    inner = [part for part in parts if type(part[1]) not in _SCALARS]
    if changed := {name: new for name, item in inner if (new := _map_parts(item, kinds, change)) is not item}:
        value = _with_parts(value, parts, changed)
    return change(value) if isinstance(value, kinds) else value


def _with_parts(value: Any, parts: list[tuple[Any, Any]], changed: dict[Any, Any]) -> Any:
    if isinstance(value, Mapping):
        return {**value, **changed}
    if _fields(value) is None:
        return getattr(value, "_make", type(value))([changed.get(index, item) for index, item in parts])
    duplicate = copy.copy(value)
    for name, item in changed.items():
        if name in (extra := getattr(duplicate, "model_extra", None) or {}):
            extra[name] = item
        else:
            object.__setattr__(duplicate, name, item)
    return duplicate


def _restore_bytes(data: Any, path: list[str | int], hidden: dict[str, bytes], utf8: list[list[str | int]]) -> Any:
    """Replaces the placeholders in JSON values, and removes them from `hidden`."""
    if isinstance(data, dict):
        return {name: _restore_bytes(item, [*path, name], hidden, utf8) for name, item in data.items()}
    if isinstance(data, list):
        return [_restore_bytes(item, [*path, index], hidden, utf8) for index, item in enumerate(data)]
    if not isinstance(data, str) or data not in hidden:
        return data
    original = hidden.pop(data)
    try:
        text = original.decode()
    except UnicodeDecodeError:
        return {BYTES_MEMBER: base64.b64encode(original).decode()}
    utf8.append(path)
    return text


def _read_bytes(found: dict[str, Any]) -> Any:
    if found.get(BYTES_MEMBER) is True and isinstance(found.get("data"), list):  # a Buffer of Node.js
        return bytes(found["data"])
    return base64.b64decode(found[BYTES_MEMBER], validate=True) if BYTES_MEMBER in found else found


def _find(data: Any, path: list[str | int]) -> Any:
    for part in path:
        data = data[part]
    return data


def _merge(first: Any, second: Any) -> Any:
    if isinstance(first, dict) and isinstance(second, dict):
        return first | {name: _merge(first.get(name), item) for name, item in second.items()}
    if isinstance(first, list) and isinstance(second, list) and len(first) == len(second):
        return list(map(_merge, first, second))
    return second
