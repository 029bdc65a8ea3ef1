"""Reads `Iterable[T]` as a list in stored values.

pydantic reads it as a lazy iterator, which works only once, and accepts any text: in `str | Iterable[Part]`, the JSON
"hi" becomes an iterator over its letters. The message types of OpenAI and Anthropic have many such fields.

Arguments and results keep the iterator, because programs can call `next` on it. There, only a text stays a text.
"""

import dataclasses
import threading
from collections.abc import Callable
from typing import Any

from pydantic import BaseModel, TypeAdapter
from pydantic_core import SchemaValidator

from limpet._base import _log
from limpet._base._schema import DATA_MEMBERS, SchemaFacts

_Node = dict[str, Any]

_IS_COMPLETE = "__pydantic_complete__"
_building = threading.Lock()


def has_iterables(facts: SchemaFacts) -> bool:
    return any(map(_is_iterable, facts.nodes))


def build_validator(adapter: TypeAdapter[Any], facts: SchemaFacts, *, builds_lists: bool) -> Any:
    """Returns the adapter's validator, or a corrected validator if the type has iterables."""
    if not any(map(_is_iterable if builds_lists else _find_text_choice, facts.nodes)):
        return adapter.validator
    # From release 2.11 on, pydantic reuses the validator of each complete class. 2.11 and 2.12 have no option for it.
    with _building:
        classes = {node["cls"] for node in facts.nodes if "cls" in node}
        complete = [cls for cls in classes if getattr(cls, "__dict__", {}).get(_IS_COMPLETE)]
        try:
            for cls in complete:
                setattr(cls, _IS_COMPLETE, False)
            return SchemaValidator(_map_nodes(dict(adapter.core_schema), _as_list if builds_lists else _prefer_text))
        finally:
            for cls in complete:
                setattr(cls, _IS_COMPLETE, True)


def _is_iterable(node: _Node) -> bool:
    return bool(node["type"] == "generator")


def _as_list(node: _Node) -> _Node:
    return node | {"type": "list"} if _is_iterable(node) else node


def _find_text_choice(node: _Node) -> _Node | None:
    """Returns the choice `str` of a union that also has an iterable."""
    choices = [one[0] if isinstance(one, tuple) else one for one in node["choices"]] if node["type"] == "union" else []
    return next((one for one in choices if one["type"] == "str"), None) if any(map(_is_iterable, choices)) else None


def _prefer_text(node: _Node) -> _Node:
    if not (text := _find_text_choice(node)):
        return node
    union = {name: part for name, part in node.items() if name != "ref"}
    return node | {"mode": "left_to_right", "choices": [text | {"strict": True}, union]}


def _map_nodes(schema: Any, change: Callable[[_Node], _Node]) -> Any:
    if type(schema) in (list, tuple):
        return type(schema)(_map_nodes(part, change) for part in schema)
    if not isinstance(schema, dict):
        return schema
    is_node = isinstance(schema.get("type"), str)
    kept = DATA_MEMBERS if is_node else ()
    copy = {name: part if name in kept else _map_nodes(part, change) for name, part in schema.items()}
    return change(copy) if is_node else copy


def is_lazy(value: Any) -> bool:
    return type(value).__name__ == "ValidatorIterator"


def read_lazy_parts(root: Any) -> None:
    """Replaces the iterators in a model or an argument with lists. Encoding would leave them empty."""
    queue, seen = [root], set()
    for value in queue:
        if id(value) in seen:
            continue
        seen.add(id(value))
        is_object = isinstance(value, BaseModel) or (dataclasses.is_dataclass(value) and not isinstance(value, type))
        parts: Any = getattr(value, "__dict__", {}) if is_object else value
        if isinstance(parts, dict | list):
            for name, part in list(parts.items() if isinstance(parts, dict) else enumerate(parts)):
                if is_lazy(part):
                    if part.index:
                        _log.warn_once(
                            f"the Iterable in the member {name!r} is stored without the items that were already read, "
                            "because pydantic reads it only once: store the value first, or make the member a list"
                        )
                    part = parts[name] = list(part)
                queue.append(part)
        elif isinstance(parts, tuple):
            queue += parts
