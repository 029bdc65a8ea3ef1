"""Reads pydantic's core schema of an annotation, to tell a conversion that a program has requested from a mistake."""

from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

_Node = dict[str, Any]

Route = tuple[tuple[Any, Any], ...]
"""Leads to a part of a value. Each step has a model or a container, and a field's name, a key or an index in it."""

# These members of a node contain the program's data, and no schemas.
DATA_MEMBERS = ("default", "metadata", "expected", "members", "custom_error_context")
# These members of a node contain schemas for the node's own value, and not for its fields or items.
_INNER_MEMBERS = ("schema", "lax_schema", "strict_schema", "json_schema", "python_schema", "steps")


class PartFacts(NamedTuple):
    has_serializer: bool  # the program serializes or excludes the part, or a model or a container around it
    is_excluded: bool
    typed_dicts: list[set[str]]  # the keys of each TypedDict that the part can be


class SchemaFacts:
    def __init__(self, schema: Any) -> None:
        self.nodes = nodes = list(_walk(schema, lambda _: True))
        self._by_ref = {node["ref"]: node for node in nodes if isinstance(node.get("ref"), str)}
        self._schema = schema
        self._unions = [
            set(self._classes_in(node["choices"], set())) for node in nodes if node["type"] in ("union", "tagged-union")
        ]

    def describe_part(self, route: Route, part: Any) -> PartFacts:
        """Returns the facts about the part at the end of a route. Other fields have no influence on them."""
        schemas, has_serializer = [self._schema], False
        for parent, name in route:
            nodes = list(self._nodes_for(parent, schemas, set()))
            has_serializer = has_serializer or any(map(_changes_output, nodes))
            schemas = [child for node in nodes if (child := _child_of(node, name))]
        nodes = list(self._nodes_for(part, schemas, set()))
        return PartFacts(
            has_serializer or any(map(_changes_output, nodes)),
            any(map(_is_excluded, nodes)),
            [set(node["fields"]) for node in nodes if node["type"] == "typed-dict"],
        )

    def _nodes_for(self, value: Any, schemas: Any, visited: set[int]) -> Iterator[_Node]:
        """Yields the nodes that apply to a value as a whole. In a union, it prefers the value's own class."""
        for node in _walk(schemas, lambda _: False):
            if id(node) in visited:
                continue
            visited.add(id(node))
            yield node
            if node.get("root_model"):
                continue
            choices = list(_walk(node.get("choices"), lambda _: False))
            fitting = [choice for choice in choices if self._has_class_of(value, choice)]
            inner = [
                *(node.get(name) for name in _INNER_MEMBERS),
                node.get("serialization", {}).get("schema"),
                node.get("arguments_schema") if node["type"] == "call" else None,
                self._by_ref.get(node.get("schema_ref")),
                fitting or choices,
            ]
            yield from self._nodes_for(value, inner, visited)

    def _has_class_of(self, value: Any, schema: _Node) -> bool:
        return any(kind in type(value).__mro__ for kind in self._classes_in(schema, set()))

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
            yield from _walk([part for name, part in schema.items() if name not in DATA_MEMBERS], descends)
    elif isinstance(schema, dict | list | tuple):
        for part in schema.values() if isinstance(schema, dict) else schema:
            yield from _walk(part, descends)


def _class_of(node: _Node) -> type | None:
    found = node.get("cls") or node.get("function")  # the function of a named tuple is its class
    return found if isinstance(found, type) else None


def _child_of(node: _Node, name: Any) -> Any:
    """Returns the schema of a field or an item, or None if the node doesn't describe it."""
    if node.get("root_model"):
        return node["schema"]
    if node["type"] in ("call", "dataclass"):  # an inner node has their fields
        return None
    parts = node.get("fields") or node.get("arguments_schema") or node.get("items_schema") or node.get("values_schema")
    if node["type"] in ("model-fields", "typed-dict"):
        return (parts or {}).get(name) or node.get("extras_schema")
    if not isinstance(parts, list):
        return parts
    if isinstance(name, int):  # the last schema of a tuple can repeat
        part = parts[min(name, len(parts) - 1)]
        return part if "type" in part else part["schema"]
    return next((part for part in parts if part.get("name") == name), None)


def _is_excluded(node: _Node) -> bool:
    return bool(node.get("serialization_exclude") or node.get("serialization_exclude_if"))


def _changes_output(node: _Node) -> bool:
    if _is_excluded(node):
        return True
    # pydantic has serializers of its own, for example for paths and secrets.
    function = node.get("serialization", {}).get("function")
    return function is not None and not str(getattr(function, "__module__", "")).startswith("pydantic.")
