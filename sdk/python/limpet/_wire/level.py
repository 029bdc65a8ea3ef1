"""The check that the cluster has the level that this library needs. The rest of the library relies on it."""

import asyncio
import math

from limpet._base import _log
from limpet._wire.connection import Code, RpcError
from limpet._wire.nodes import Nodes

NEEDED_LEVEL = 11
_PAUSE_SECONDS = 1


def describe_old_cluster(found: str) -> str:
    return f"this library needs a cluster at level {NEEDED_LEVEL} or higher, so upgrade the nodes first: {found}"


def describe_old_node(detail: str) -> str:
    return describe_old_cluster(f"a node supports only a lower level ({detail})")


async def wait_for_level(nodes: Nodes) -> None:
    """Waits while new nodes have a lower level, as after an upgrade or a restore. An old node causes `RpcError`."""
    has_warned = False
    while True:
        try:
            await nodes.call("RequireLevel", patience=math.inf, level=NEEDED_LEVEL)
            return
        except RpcError as error:
            if error.code == Code.UNIMPLEMENTED:
                raise RpcError(error.code, describe_old_node(error.detail)) from None
            if error.code != Code.FAILED_PRECONDITION:
                raise
            if not has_warned:
                has_warned = True
                _log.warning(f"the worker waits, because {describe_old_cluster(error.detail)}")
        await asyncio.sleep(_PAUSE_SECONDS)
