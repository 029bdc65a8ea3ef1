"""Refuses the values that pydantic would turn into a different number, such as true, "NaN" and "00501".

A text passes if it spells its number as JSON does, and the type holds this number exactly.
"""

import copy
import functools
import math
import re
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final, NamedTuple

from pydantic_core import PydanticCustomError, ValidationError, core_schema

_Node = dict[str, Any]

_NUMBER = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]{1,9})?")
_WHOLE_NUMBER = re.compile(r"0|-?[1-9][0-9]*")
_NOT_FINITE = ("NaN", "Infinity", "-Infinity")
_ERROR_TYPE: Final = "inexact_number"
_MAX_EXACT_FLOAT = 2**53
_CHECK_IN_LOCATION = re.compile(r"function-before\[check_number\(\), ([^][]*(\[[^][]*\])?)\]")


class NumberRules(NamedTuple):
    allows_infinity: bool = False  # and NaN, in a float
    allows_booleans: bool = False  # earlier releases have stored true for 1, in steps and timers
    allows_boolean_choices: bool = False  # likewise in a state, but only for an enum or a literal


def add_number_check(node: _Node, rules: NumberRules, config: _Node, *, is_key: bool) -> _Node:
    """Returns a schema that checks its input first, or the node itself if it takes no numbers.

    `config` belongs to the model around the node. `is_key` means that the node describes the keys of a dict.
    """
    kind, is_strict = node["type"], node.get("strict", config.get("strict"))
    if node.get("allow_inf_nan") or config.get("ser_json_inf_nan") == "strings":  # the program has asked for these
        rules = rules._replace(allows_infinity=True)
    inner: Any = {name: part for name, part in node.items() if name != "ref"}
    if kind == "int":
        check = _new_check(int, functools.partial(_check_int_key if is_key else _check_int, rules))
    elif kind == "float":
        check = _new_check(float, functools.partial(_check_float_key if is_key else _check_float, rules))
    elif kind == "decimal" and not is_strict:
        check = _new_check(Decimal, functools.partial(_check_decimal, rules))
    elif (kind == "literal" or (kind == "enum" and not is_strict)) and (numbers := _find_numbers(node)):
        check = _new_check(int, functools.partial(_check_choice, rules, node.get("sub_type"), numbers))
    else:
        return node
    if "function" in node.get("serialization", {}):
        check = _allow_own_spelling(check)
    checked: Any = core_schema.no_info_before_validator_function(check, inner)
    if kind == "decimal":  # a union must see the JSON itself, or it would prefer a float
        checked = core_schema.lax_or_strict_schema(checked, inner | {"strict": True})
    return _with_ref(checked, node)


def _with_ref(schema: Any, original: _Node) -> _Node:
    return dict(schema, ref=original["ref"]) if "ref" in original else dict(schema)


def add_init_check(node: _Node, validate: Callable[[Any], Any]) -> _Node:
    """Checks the numbers for a model whose own `__init__` uses the model's own validator, which lacks the checks.

    `validate` must belong to a separate validator, or its conversions would affect the choice of a union.
    """

    def check_number(value: Any) -> Any:
        try:
            validate(copy.deepcopy(value))
        except Exception as error:  # `__init__` judges everything else, and may convert the input first
            if isinstance(error, ValidationError) and any(one["type"] == _ERROR_TYPE for one in error.errors()):
                raise
        return value

    inner: Any = {name: part for name, part in node.items() if name != "ref"}
    return _with_ref(core_schema.no_info_before_validator_function(check_number, inner), node)


def _allow_own_spelling(check: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """A number with a serializer of its own can be written as "00501", and must be read again."""

    def check_number(value: Any) -> Any:
        return value if isinstance(value, str) and any(map(str.isdigit, value)) else check(value)

    return check_number


def without_checks(location: str) -> str:
    """Removes the checks from the names that pydantic gives to the choices of a union."""
    return _CHECK_IN_LOCATION.sub(r"\1", location)


def is_exact_float(number: int | Decimal) -> bool:
    """Reports whether a float has this value, or is written with exactly these digits."""
    try:
        return (rounded := float(number)) == number or Decimal(repr(rounded)) == number
    except OverflowError:
        return False


def _new_check(usual: type, check_other: Callable[[Any], Any]) -> Callable[[Any], Any]:
    def check_number(value: Any) -> Any:
        is_usual: bool = type(value) is usual
        return value if is_usual and (usual is not float or math.isfinite(value)) else check_other(value)

    return check_number


def _find_numbers(node: _Node) -> list[Any]:
    """Returns the numbers among the choices of a literal or an enum, unless it has booleans too."""
    values = [getattr(choice, "value", choice) for choice in node.get("expected") or node["members"]]
    return [] if bool in map(type, values) else [value for value in values if isinstance(value, int | float)]


def _check_int(rules: NumberRules, value: Any) -> Any:
    _check_boolean(rules, value)
    if isinstance(value, str) and not _NUMBER.fullmatch(value):
        raise _refuse_text("integer", "int")
    if isinstance(value, float) and abs(value) >= _MAX_EXACT_FLOAT:
        raise _refuse("integer", "not a float that may be rounded: send its digits without a point or an exponent")
    return value


def _check_int_key(rules: NumberRules, value: Any) -> Any:
    """JSON has only texts as keys, so it converts them for a strict type too. No two texts may give one number."""
    if not isinstance(value, str):
        return _check_int(rules, value)
    if not _WHOLE_NUMBER.fullmatch(value):
        raise _refuse_text("integer", "int")
    return int(value)


def _check_float(rules: NumberRules, value: Any) -> Any:
    _check_boolean(rules, value)
    if isinstance(value, str):
        is_exact = _NUMBER.fullmatch(value) and is_exact_float(Decimal(value))
        if not is_exact and not (rules.allows_infinity and value in _NOT_FINITE):
            raise _refuse_text("number", "float")
    elif isinstance(value, int) and not is_exact_float(value):
        raise _refuse("number", "but a float would round it: declare it as int or Decimal")
    elif isinstance(value, float) and not math.isfinite(value) and not rules.allows_infinity:
        raise _refuse("number", "and finite")
    return value


def _check_float_key(rules: NumberRules, value: Any) -> Any:
    if value in ("inf", "-inf"):  # pydantic's own form of these keys
        return float(value)
    _check_float(rules, value)
    return float(value) if isinstance(value, str) else value


def _check_decimal(rules: NumberRules, value: Any) -> Any:
    if isinstance(value, str) and not _NUMBER.fullmatch(value) and value not in _NOT_FINITE:  # pydantic judges those
        raise _refuse_text("decimal", "Decimal")
    return value


def _check_choice(rules: NumberRules, converted_to: str | None, numbers: list[Any], value: Any) -> Any:
    if value in numbers and not rules.allows_boolean_choices:
        _check_boolean(rules, value)
    if converted_to in ("int", "float") and isinstance(value, str) and not _NUMBER.fullmatch(value):
        raise _refuse_text("number", converted_to)
    return value


def _check_boolean(rules: NumberRules, value: Any) -> None:
    if isinstance(value, bool) and not rules.allows_booleans:
        advice = "send a number, or convert a stored boolean with BeforeValidator(lambda v: v + 0)"
        raise _refuse("number", f"not a boolean: {advice}")


def _refuse_text(noun: str, kind: str) -> PydanticCustomError:
    advice = f"send a number, or declare it as str, or convert it with Annotated[{kind}, BeforeValidator({kind})]"
    return _refuse(noun, f"and this text isn't exactly one: {advice}")


def _refuse(noun: str, problem: str) -> PydanticCustomError:
    context = {"noun": noun, "problem": problem}
    return PydanticCustomError(_ERROR_TYPE, "Input should be a valid {noun}, {problem}", context)
