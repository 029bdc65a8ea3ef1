"""Loads the items of a stored list for one attempt."""

import math

from limpet._errors import ClusterError
from limpet._wire.connection import RpcError
from limpet._wire.messages import Message
from limpet._wire.nodes import Nodes
from limpet._wire.steps import attempt_of, repeat_while_full


async def load_items(
    nodes: Nodes, action: Message, name: str, generation: str, start: int, limit: int
) -> list[bytes] | None:
    """Returns a page with at least one item, or None if the attempt is over. It waits until a node answers."""
    fields = {**attempt_of(action), "list": name, "generation": generation, "start": start, "limit": limit}
    try:
        page = await repeat_while_full(lambda: nodes.call("LoadItems", patience=math.inf, **fields))
    except RpcError as error:
        raise ClusterError(f"can't read the list {name!r}: {error}") from None
    if page.is_stale:
        return None
    if not page.items:
        raise ClusterError(f"can't read the list {name!r}: the cluster has no item {start}")
    return [item.encode() for item in page.items]
