"""Finds the unknown members of a stored state that a validator or an alias consumes.

pydantic doesn't report which members it has used. So this module reads a small sample of the state with and without a
member, and with another value in its place. If the outcomes differ, the member is the old form of a field.
"""

import itertools
from collections import defaultdict
from typing import Any

from pydantic import ValidationError

from limpet._errors import StateError
from limpet._state._json_parts import dump_json, load_json, pair_parts
from limpet._state._objects import Path, name_of
from limpet._state._state_type import Fields, StateType

_MAX_TRIALS = 100  # for different members, and for the kinds of objects that have one member
_MAX_ERROR_TRIALS = 20  # each one reads the whole state
_CONFIRMATIONS = 16
_SMALL_DICT = 20
_MAX_TAG_VALUES = 16
_OTHER_VALUE = "limpet tests whether this field is read"

_Parents = list[tuple[Path, dict[str, Any]]]  # stored objects, with their paths


def remove_consumed(state_type: StateType, stored: Fields, seen: Fields) -> tuple[Fields, list[str]]:
    """Returns the stored fields without the consumed members, and the names of these members."""
    if stored == seen or not state_type.can_convert:
        return stored, []
    document = _load(stored)
    groups = defaultdict(list)
    for path, parent, known in pair_parts(document, _load(seen), ()):
        if isinstance(parent, dict) and isinstance(known, dict):
            pattern = tuple(step if step in state_type.field_names else None for step in path)
            for name in sorted(parent.keys() - known.keys()):
                groups[pattern, name, tuple(state_type.field_names & known.keys())].append((path, parent))
    consumed = [
        (name, alike)
        for (_, name, _), parents in itertools.islice(groups.items(), _MAX_TRIALS)
        for alike in _find_consuming(state_type, document, parents, name)
    ]
    names: dict[str, str] = {}
    for name, parents in consumed:
        names.setdefault(name, name_of([*parents[0][0], name]))
        for _, parent in parents:
            del parent[name]
    return _dump(document) if consumed else stored, list(names.values())


def describe_unreadable(state_type: StateType, stored: Fields, error: StateError) -> str:
    """Returns the text of an error of `decode`. It adds the old field if the error goes away without that field."""
    if not state_type.can_convert:
        return str(error)
    document, problem = _load(stored), _problems_of(error)[0]
    location = problem[0]
    candidates: dict[str, _Parents] = defaultdict(list)
    parts: list[tuple[Path, Any]] = [((), document)]
    for path, part in parts:
        for step in part if isinstance(part, dict) else range(len(part)) if isinstance(part, list) else ():
            if not location or step in location:
                parts.append(((*path, step), part[step]))
            if isinstance(step, str) and step not in location:
                candidates[step].append((path, part))
    # Unknown and inner members come first, because the error also goes away without the members around them.
    for name in sorted(reversed(candidates), key=state_type.field_names.__contains__)[:_MAX_ERROR_TRIALS]:
        removed = [(parent, parent.pop(name)) for _, parent in candidates[name]]
        try:
            state_type.decode(_dump(document))
        except StateError as other:
            if problem in _problems_of(other):
                for parent, member in removed:
                    parent[name] = member
                continue
        shown = name_of([*candidates[name][0][0], name]) if len(removed) == 1 else repr(name)
        return f"{error}; this error depends on the stored field {shown}"
    return str(error)


def _problems_of(error: StateError) -> list[tuple[Path, str]]:
    if isinstance(cause := error.__context__, ValidationError):
        problems = sorted(cause.errors(), key=lambda problem: problem["type"] == "extra_forbidden")
        return [(problem["loc"], problem["type"]) for problem in problems]
    return [((), str(error))]


def find_changing_defaults(stored: Fields, first: Fields, second: Fields) -> list[Path]:
    """Returns the paths at which two readings of the stored fields differ from each other, and from these fields."""
    document, readings = _load(stored), (_load(first), _load(second))
    paths = _find_differences(*readings)
    kept = {path for path in paths if _has_part(document, path)}
    for reading in readings:  # a set can have two orders, one of which is stored
        paths -= kept - _find_differences(document, reading)
    return sorted(paths, key=repr)


def _find_consuming(state_type: StateType, document: Any, parents: _Parents, name: str) -> list[_Parents]:
    """Returns the groups of objects in which the member is consumed."""
    first, *others = _split_by_tags(parents, name)
    found = [first] if _is_consumed(state_type, document, first[0][0], name) else []
    if not others:
        return found
    if not found:  # usually the member is just unknown, which one comparison shows for all groups
        expected = _read(state_type, document)
        members = [parent.pop(name) for _, parent in parents]
        is_ignored = _read(state_type, document) == expected
        for (_, parent), member in zip(parents, members, strict=True):
            parent[name] = member
        if is_ignored:
            return []
    found += [group for group in others[:_MAX_TRIALS] if _is_consumed(state_type, document, group[0][0], name)]
    return [parents] if len(found) > _MAX_TRIALS else found


def _split_by_tags(parents: _Parents, unknown: str) -> list[_Parents]:
    """Groups objects by members with few values, such as "kind", because a validator may convert only some kinds."""
    values = defaultdict(set)
    for _, parent in parents:
        for name, member in parent.items():
            if name != unknown and isinstance(member, str | int):
                values[name].add(member)
    tags = {name for name in values if len(values[name]) <= _MAX_TAG_VALUES}
    groups = defaultdict(list)
    for entry in parents:
        groups[dump_json({name: member for name, member in entry[1].items() if name in tags})].append(entry)
    return list(groups.values())


def _is_consumed(state_type: StateType, document: Any, path: Path, name: str) -> bool:
    sample, sample_path = _shrink(state_type, document, (*path, name)), tuple(0 if type(s) is int else s for s in path)
    if _read(state_type, sample) is None:  # the type needs more items
        sample, sample_path = _load(_dump(document)), path
    parent = sample
    for step in sample_path:
        parent = parent[step]
    members = dict(parent)

    def read_with(content: dict[str, Any]) -> Any:
        parent.clear()
        parent.update(content)
        return _read(state_type, sample)

    def makes_difference(first: dict[str, Any], second: dict[str, Any]) -> bool:
        """Repeats the comparison, because a default such as a random ID differs by itself."""
        expected = read_with(first)
        paths = _find_differences(expected, read_with(second))
        for _ in range(_CONFIRMATIONS):
            if not paths:
                break
            paths -= _find_differences(expected, read_with(first))
            paths &= _find_differences(expected, read_with(second))
        return bool(paths)

    # If the new field is stored too, it can hide the old one.
    for hidden in [None, *sorted(state_type.field_names & members.keys() - {name})]:
        content = _without(members, hidden)
        if hidden and _has_part(read_with(content), (*sample_path, name)):
            continue  # without its tag, a union has chosen another class, in which the member is a field
        if makes_difference(content, _without(content, name)):
            return True
        if makes_difference(content, content | {name: _OTHER_VALUE}):
            return True
    return False


def _has_part(value: Any, path: Path) -> bool:
    try:
        for step in path:
            value = value[step]
    except (LookupError, TypeError):
        return False
    return True


def _shrink(state_type: StateType, value: Any, path: Path) -> Any:
    """Returns a copy whose lists and large dicts have only one item: the item on the path, or else the first."""
    if isinstance(value, list):
        return [_shrink(state_type, value[path[0] if path else 0], path[1:])] if value else []
    if not isinstance(value, dict):
        return value
    names = list(value)
    if len(names) > _SMALL_DICT:
        names = [name for name in names if name in state_type.field_names or name == (path or names)[0]]
    return {name: _shrink(state_type, value[name], path[1:] if path[:1] == (name,) else ()) for name in names}


def _find_differences(first: Any, second: Any) -> set[Path]:
    """Returns the paths of the differing values, but not of the containers around them."""
    return {path for path, ours, theirs in pair_parts(first, second, ()) if _outline(ours) != _outline(theirs)}


def _outline(value: Any) -> Any:
    if isinstance(value, list):
        return range(len(value))
    return value.keys() if isinstance(value, dict) else value


def _read(state_type: StateType, document: Any) -> Any:
    try:
        return _load(state_type.encode(state_type.decode(_dump(document))))
    except StateError:
        return None


def _without(members: dict[str, Any], removed: str | None) -> dict[str, Any]:
    return {name: member for name, member in members.items() if name != removed}


def _load(fields: Fields) -> dict[str, Any]:
    return {name: load_json(text) for name, text in fields.items()}


def _dump(document: dict[str, Any]) -> Fields:
    return {name: dump_json(value) for name, value in document.items()}
