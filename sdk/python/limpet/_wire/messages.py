"""The protobuf messages. They have a pool of their own, because the published SDK has messages with the same names."""

import base64
import functools
from collections.abc import Iterable
from typing import Any, NamedTuple

from google.protobuf import descriptor_pool, message_factory  # type: ignore[import-untyped, unused-ignore]

from limpet._wire import generated

Message = Any

_pool = descriptor_pool.DescriptorPool()
_file = _pool.AddSerializedFile(base64.b64decode(generated.DESCRIPTOR))


@functools.cache
def message_type(name: str) -> Any:
    return message_factory.GetMessageClass(_pool.FindMessageTypeByName(name))


def _keep_classes(descriptors: Iterable[Any]) -> None:
    """protobuf 4 crashes if the garbage collector has removed the class of a field."""
    for descriptor in descriptors:
        message_type(descriptor.full_name)
        _keep_classes(descriptor.nested_types)


_keep_classes(_file.message_types_by_name.values())


class Rpc(NamedTuple):
    """A gRPC method, with the classes of its messages."""

    path: str
    request: Any
    response: Any


@functools.cache
def rpc(name: str) -> Rpc:
    path, request, response = generated.METHODS[name]
    return Rpc(path, message_type(request), message_type(response))
