"""Prints the gRPC contracts and HTTP models of the installed Python SDK as JSON. contract.go defines the format."""

import importlib
import inspect
import json
import pkgutil
import re
import sys
import typing
from collections.abc import Iterator
from importlib.metadata import version
from pathlib import Path
from types import ModuleType
from typing import Any

import hatchet_sdk
from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto, FileDescriptorProto
from hatchet_sdk.clients.rest import api, models
from pydantic import BaseModel, TypeAdapter

ROOT = Path(hatchet_sdk.__file__).parent

Schema = dict[str, Any]


def field_type(field: FieldDescriptorProto, maps: dict[str, DescriptorProto]) -> str:
    """Returns the type of a field in the notation of api/compat/facts.json. maps contains the entry types of maps."""
    name = field.type_name.removeprefix(".") or FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()
    if name in maps:
        return "map<" + ",".join(field_type(part, {}) for part in maps[name].field) + ">"
    return name + " repeated" if field.label == field.LABEL_REPEATED else name


def describe_grpc() -> dict[str, dict[str, list[str]]]:
    facts: dict[str, dict[str, list[str]]] = {"services": {}, "messages": {}, "enums": {}}

    def add_types(prefix: str, messages: Any, enums: Any) -> None:
        for enum in enums:
            facts["enums"][prefix + enum.name] = [f"{value.number} {value.name}" for value in enum.value]
        for message in messages:
            if message.options.map_entry:
                continue
            name = prefix + message.name
            maps = {f"{name}.{inner.name}": inner for inner in message.nested_type if inner.options.map_entry}
            facts["messages"][name] = [f"{f.number} {f.name} {field_type(f, maps)}" for f in message.field]
            add_types(name + ".", message.nested_type, message.enum_type)

    for path in sorted(ROOT.rglob("*_pb2.py")):
        module = importlib.import_module(".".join(path.relative_to(ROOT.parent).with_suffix("").parts))
        file = FileDescriptorProto.FromString(module.DESCRIPTOR.serialized_pb)
        prefix = file.package + "." if file.package else ""
        add_types(prefix, file.message_type, file.enum_type)
        for service in file.service:
            facts["services"][prefix + service.name] = [
                f"{m.name}: {'stream ' * m.client_streaming}{m.input_type[1:]} -> "
                f"{'stream ' * m.server_streaming}{m.output_type[1:]}"
                for m in service.method
            ]
    return facts


def classes_of(package: ModuleType) -> Iterator[type]:
    """Yields the classes that the modules of a package define."""
    for info in pkgutil.iter_modules(package.__path__):
        module = importlib.import_module(f"{package.__name__}.{info.name}")
        yield from (c for c in vars(module).values() if inspect.isclass(c) and c.__module__ == module.__name__)


def simplify(schema: Any) -> Schema:
    """Removes the alternative null from a JSON schema, and all keywords that the comparison doesn't read."""
    if not isinstance(schema, dict):
        return {}
    if "actual_instance" in schema.get("properties", {}):  # the generated wrapper of several alternatives
        return simplify(schema["properties"]["actual_instance"])
    if "anyOf" in schema:
        alternatives = [simplify(part) for part in schema["anyOf"] if part.get("type") != "null"]
        return alternatives[0] if len(alternatives) == 1 else {"anyOf": alternatives}
    kept = ("$ref", "type", "format", "enum", "required", "minLength", "maxLength", "minimum", "maximum")
    out = {key: schema[key] for key in kept if key in schema}
    out |= {key: simplify(schema[key]) for key in ("items", "additionalProperties") if key in schema}
    if "properties" in schema:
        out["properties"] = {name: simplify(inner) for name, inner in schema["properties"].items()}
    return out


def add_inline_enums(model: type[BaseModel], schema: Schema) -> None:
    """Adds the enums that the generator writes as validators, because JSON schemas don't contain validators."""
    for validator in model.__pydantic_decorators__.field_validators.values():
        if values := re.search(r"not in set\(\s*\[(.*?)\]", inspect.getsource(validator.func), re.DOTALL):
            for name in validator.info.fields:
                field = schema["properties"][model.model_fields[name].alias or name]
                field.get("items", field)["enum"] = re.findall(r"[\"']([^\"']*)[\"']", values[1])


def describe_http() -> dict[str, Any]:
    schemas: dict[str, Schema] = {}

    def schema_of(annotation: Any) -> Schema:
        # In a list, a model is always a reference.
        whole = TypeAdapter(list[annotation]).json_schema(ref_template="{model}")
        schemas.update({name: simplify(inner) for name, inner in whole.get("$defs", {}).items()})
        return simplify(whole["items"])

    generated = ROOT / "clients" / "rest"
    own_code = "\n".join(path.read_text() for path in ROOT.rglob("*.py") if generated not in path.parents)
    used_names = set(re.findall(r"\)\.(\w+)", own_code))  # as in self._wa(client).workflow_get
    routes = {}
    for client in classes_of(api):
        for private, serialize in vars(client).items():
            if not (match := re.fullmatch(r"_(\w+)_serialize", private)):
                continue
            source = inspect.getsource(serialize).replace("'", '"')
            types = typing.get_type_hints(getattr(client, match[1]), include_extras=True)
            method, path = re.findall(r'method="(\w+)",\s*resource_path="([^"]+)"', source)[0]
            query = re.findall(r'_query_params\.append\(\s*\(\s*"([^"]+)",\s*(\w+)', source)
            route = {"called": match[1] in used_names, "query": {key: schema_of(types[arg]) for key, arg in query}}
            if body := re.search(r"_body_params = (\w+)", source):
                route["body"] = schema_of(types[body[1]])
            if types["return"] not in (type(None), bytearray):
                route["answer"] = schema_of(types["return"])
            routes[f"{method} {path}"] = route
    for model in classes_of(models):
        if issubclass(model, BaseModel) and "properties" in schemas.get(model.__name__, {}):
            add_inline_enums(model, schemas[model.__name__])
    return {"routes": routes, "schemas": schemas}


if __name__ == "__main__":
    json.dump({"name": f"Python {version('hatchet-sdk')}", **describe_grpc(), **describe_http()}, sys.stdout)
