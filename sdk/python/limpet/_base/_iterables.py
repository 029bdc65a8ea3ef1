"""Reads `Iterable[T]` as a list in stored values.

pydantic reads it as a lazy iterator, which works only once, and accepts any text: in `str | Iterable[Part]`, the JSON
"hi" becomes an iterator over its letters. The message types of OpenAI and Anthropic have many such fields.

Arguments and results keep the iterator, because programs can call `next` on it. There, only a text stays a text.
"""

import dataclasses
from typing import Any

from pydantic import BaseModel

from limpet._base._schema import SchemaFacts

_Node = dict[str, Any]


def has_iterables(facts: SchemaFacts) -> bool:
    return any(map(_is_iterable, facts.nodes))


def _is_iterable(node: _Node) -> bool:
    return bool(node["type"] == "generator")


def as_list(node: _Node) -> _Node:
    return node | {"type": "list"} if _is_iterable(node) else node


def _find_text_choice(node: _Node) -> _Node | None:
    """Returns the choice `str` of a union that also has an iterable."""
    choices = [one[0] if isinstance(one, tuple) else one for one in node["choices"]] if node["type"] == "union" else []
    return next((one for one in choices if one["type"] == "str"), None) if any(map(_is_iterable, choices)) else None


def prefer_text(node: _Node) -> _Node:
    if not (text := _find_text_choice(node)):
        return node
    union = {name: part for name, part in node.items() if name != "ref"}
    return node | {"mode": "left_to_right", "choices": [text | {"strict": True}, union]}


def is_lazy(value: Any) -> bool:
    return type(value).__name__ == "ValidatorIterator"


def read_lazy_parts(root: Any) -> None:
    """Replaces the iterators in a model or an argument with lists. Encoding would leave them empty.

    It raises `ValueError` for an iterator that has lost items.
    """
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
                        raise ValueError(
                            f"the Iterable in the member {name!r} would lack the items that were already read, because "
                            "pydantic reads it only once: store the value first, or declare the member as list[...]"
                        )
                    part = parts[name] = list(part)
                queue.append(part)
        elif isinstance(parts, tuple):
            queue += parts
