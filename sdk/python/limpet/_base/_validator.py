"""Builds pydantic's validator for an annotation, with the corrections of `_numbers` and `_iterables`."""

import copy
import threading
from collections.abc import Callable
from typing import Any

from pydantic import TypeAdapter
from pydantic_core import SchemaValidator

from limpet._base._iterables import as_list, prefer_text
from limpet._base._numbers import NumberRules, add_init_check, add_number_check
from limpet._base._schema import DATA_MEMBERS, SchemaFacts

_Node = dict[str, Any]
_Change = Callable[[_Node, _Node, bool], _Node]  # gets a node, its model's config, and whether it describes keys

_IS_COMPLETE = "__pydantic_complete__"
_building = threading.Lock()


def build_validator(adapter: TypeAdapter[Any], facts: SchemaFacts, rules: NumberRules, *, is_state: bool) -> Any:
    """Returns the adapter's own validator if the type needs no correction."""
    is_changed = False
    plain_models: list[_Node] = []  # the models with an `__init__` of their own, but without it
    plain_validators: list[SchemaValidator] = []

    def correct(node: _Node, config: _Node, is_key: bool) -> _Node:
        nonlocal is_changed
        new = _with_own_default(as_list(node)) if is_state else prefer_text(node)
        new = add_number_check(new, rules, config, is_key=is_key)
        if new["type"] == "model" and new.get("custom_init") and not new.get("strict", config.get("strict")):
            index = len(plain_models)
            plain_models.append({name: new[name] for name in new.keys() - {"custom_init", "post_init", "ref"}})
            new = add_init_check(new, lambda value: plain_validators[index].validate_python(value))
        is_changed |= new is not node
        return new

    schema = _map_nodes(dict(adapter.core_schema), correct, {}, is_key=False)
    if not is_changed:
        return adapter.validator
    # From release 2.11 on, pydantic reuses the validator of each complete class. 2.11 and 2.12 have no option for it.
    with _building:
        classes = {node["cls"] for node in facts.nodes if "cls" in node}
        complete = [cls for cls in classes if getattr(cls, "__dict__", {}).get(_IS_COMPLETE)]
        try:
            for cls in complete:
                setattr(cls, _IS_COMPLETE, False)
            for model in plain_models:
                whole: Any = schema | {"schema": model} if schema["type"] == "definitions" else model
                plain_validators.append(SchemaValidator(whole))
            return SchemaValidator(schema)
        finally:
            for cls in complete:
                setattr(cls, _IS_COMPLETE, True)


def _with_own_default(node: _Node) -> _Node:
    """Copies a mutable default. A refused call may write into the original, which must not reach the next key."""
    if node["type"] == "default":
        try:
            hash(node.get("default"))  # pydantic's own test for a default that it must copy
        except TypeError:
            return node | {"default": copy.deepcopy(node["default"])}
    return node


def _map_nodes(schema: Any, change: _Change, config: _Node, *, is_key: bool) -> Any:
    if type(schema) in (list, tuple):
        return type(schema)(_map_nodes(part, change, config, is_key=is_key) for part in schema)
    if not isinstance(schema, dict):
        return schema
    if not isinstance(schema.get("type"), str):
        return {name: _map_nodes(part, change, config, is_key=is_key) for name, part in schema.items()}
    config = schema.get("config", config)
    node = dict(schema)
    for name in schema.keys() - {*DATA_MEMBERS, "serialization"}:
        is_inner_key = name == "keys_schema" or (is_key and schema["type"] != "union")
        node[name] = _map_nodes(schema[name], change, config, is_key=is_inner_key)
    return change(node, config, is_key)
