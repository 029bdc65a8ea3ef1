"""Finds the stored members that a type with extra="forbid" refuses, from the locations in pydantic's errors."""

import contextlib
from collections import defaultdict
from typing import Any

_FORBIDDEN = ("extra_forbidden", "unexpected_keyword_argument")
_Member = tuple[dict[str, Any], str]  # a JSON object, and a name in it


def find_forbidden(data: Any, errors: list[Any], depth: int = 0) -> list[_Member] | None:
    """Returns the unknown members that a strict type has refused, or None if pydantic's errors have other causes too.

    The first `depth` steps of the errors' locations lead to `data`. A step can also name a choice of a union, or a
    field that a validator has renamed.
    """
    if not any(error["type"] in _FORBIDDEN for error in errors):
        return None
    members: list[_Member] = []
    by_step = defaultdict(list)
    parts = dict(enumerate(data)) if isinstance(data, list) else data
    if not isinstance(parts, dict):
        return None
    for error in errors:
        if len(error["loc"]) == depth:
            return None
        by_step[error["loc"][depth]].append(error)
    choices = []
    has_other_errors = False
    for step, group in by_step.items():
        if step in parts and all(_forbids(error, depth, parts[step]) for error in group):
            members.append((parts, step))
        elif step in parts and (inner := find_forbidden(parts[step], group, depth + 1)):
            members += inner
        elif step in parts and (isinstance(data, list) or any(_is_inside(parts[step], one, depth) for one in group)):
            has_other_errors = True  # the step is neither a choice nor a renamed field, so the slow search is needless
        elif found := next(
            filter(None, (find_forbidden(one, group, depth + 1) for one in [data, *parts.values()])), None
        ):
            choices.append(found)
        else:
            has_other_errors = True
    if choices:
        return members + min(choices, key=len)
    return None if has_other_errors else members


def _is_inside(part: Any, error: Any, depth: int) -> bool:
    """Reports whether the steps after `depth` lead from a part to the forbidden member of an error."""
    *steps, name = error["loc"]
    for step in steps[depth + 1 :]:
        with contextlib.suppress(LookupError, TypeError):  # the step can name a choice of a union
            part = part[step]
    return error["type"] in _FORBIDDEN and isinstance(part, dict) and name in part and part[name] == error["input"]


def _forbids(error: Any, depth: int, member: Any) -> bool:
    is_forbidden = error["type"] in _FORBIDDEN
    return is_forbidden and len(error["loc"]) == depth + 1 and bool(error["input"] == member)
