"""Reads `Iterable[T]` as a list.

pydantic reads it as a lazy iterator, which works only once, and accepts any text: in `str | Iterable[Part]`, the JSON
"hi" becomes an iterator over its letters. The message types of OpenAI and Anthropic have many such fields.
"""

import dataclasses
import threading
from typing import Any

from pydantic import BaseModel, TypeAdapter
from pydantic_core import SchemaValidator

from limpet._base._schema import DATA_MEMBERS, SchemaFacts

_IS_COMPLETE = "__pydantic_complete__"
_building = threading.Lock()


def has_iterables(facts: SchemaFacts) -> bool:
    return any(node["type"] == "generator" for node in facts.nodes)


def build_validator(adapter: TypeAdapter[Any], facts: SchemaFacts) -> Any:
    """Returns the adapter's validator, or one that builds lists if the type has iterables inside it."""
    if not has_iterables(facts) or adapter.core_schema["type"] == "generator":  # a method can take a Generator
        return adapter.validator
    # From release 2.11 on, pydantic reuses the validator of each complete class. 2.11 and 2.12 have no option for it.
    with _building:
        classes = {node["cls"] for node in facts.nodes if "cls" in node}
        complete = [cls for cls in classes if getattr(cls, "__dict__", {}).get(_IS_COMPLETE)]
        try:
            for cls in complete:
                setattr(cls, _IS_COMPLETE, False)
            return SchemaValidator(_with_lists(dict(adapter.core_schema)))
        finally:
            for cls in complete:
                setattr(cls, _IS_COMPLETE, True)


def _with_lists(schema: Any) -> Any:
    if type(schema) in (list, tuple):
        return type(schema)(map(_with_lists, schema))
    if not isinstance(schema, dict):
        return schema
    is_node = isinstance(schema.get("type"), str)
    copy = {name: part if is_node and name in DATA_MEMBERS else _with_lists(part) for name, part in schema.items()}
    return copy | {"type": "list"} if is_node and schema["type"] == "generator" else copy


def is_lazy(value: Any) -> bool:
    return type(value).__name__ == "ValidatorIterator"


def read_lazy_parts(root: Any) -> None:
    """Replaces the iterators that a model's constructor has made with lists. Encoding would leave them empty."""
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
                    part = parts[name] = list(part)
                queue.append(part)
        elif isinstance(parts, tuple):
            queue += parts
