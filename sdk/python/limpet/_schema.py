"""Reads pydantic's core schema of an annotation, to tell a conversion that a program has requested from a mistake."""

from collections.abc import Callable, Iterator
from typing import Any

_Node = dict[str, Any]

# These members of a node contain the program's data, and no schemas.
_DATA_MEMBERS = ("default", "metadata", "expected", "members", "custom_error_context")


class SchemaFacts:
    def __init__(self, schema: Any) -> None:
        nodes = list(_walk(schema, lambda _: True))
        self._by_ref = {node["ref"]: node for node in nodes if isinstance(node.get("ref"), str)}
        self.has_serializer = any(map(_changes_output, nodes))
        """True if the program has given any part of the annotation a serializer, or has excluded a field."""
        self._unions = [
            set(self._classes_in(node["choices"], set())) for node in nodes if node["type"] in ("union", "tagged-union")
        ]

    def has_closer_choice(self, sent: type, arrived: type) -> bool:
        """Reports whether a union with the class that has arrived also has a class that fits the sent one better."""
        return any(
            issubclass(sent, choice) and not issubclass(arrived, choice)
            for classes in self._unions
            if arrived in classes
            for choice in classes
        )

    def _classes_in(self, schema: Any, visited: set[str]) -> Iterator[type]:
        """Yields the outermost classes of a schema, such as Cat for list[Cat], but not the classes of its fields."""
        for node in _walk(schema, lambda node: _class_of(node) is None):
            if found := _class_of(node):
                yield found
            elif node["type"] == "definition-ref" and (ref := node["schema_ref"]) not in visited:
                visited.add(ref)
                yield from self._classes_in(self._by_ref.get(ref), visited)


def _walk(schema: Any, descends: Callable[[_Node], bool]) -> Iterator[_Node]:
    if isinstance(schema, dict) and isinstance(schema.get("type"), str):
        yield schema
        if descends(schema):
            yield from _walk([part for name, part in schema.items() if name not in _DATA_MEMBERS], descends)
    elif isinstance(schema, dict | list | tuple):
        for part in schema.values() if isinstance(schema, dict) else schema:
            yield from _walk(part, descends)


def _class_of(node: _Node) -> type | None:
    found = node.get("cls") or node.get("function")  # the function of a named tuple is its class
    return found if isinstance(found, type) else None


def _changes_output(node: _Node) -> bool:
    if node.get("serialization_exclude") or node.get("serialization_exclude_if"):
        return True
    # pydantic has serializers of its own, for example for paths and secrets.
    function = node.get("serialization", {}).get("function")
    return function is not None and not str(getattr(function, "__module__", "")).startswith("pydantic.")
