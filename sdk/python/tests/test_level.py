"""The check of the cluster's level, against a gRPC server that plays a script."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import grpc
import limpet
import pytest
from limpet._base._settings import Settings
from limpet._wire import generated, level
from limpet._wire.link import Link, Offer, Registration

Code = grpc.StatusCode
LOW_LEVEL = 'cluster level "9": must be at least 10'


class Node:
    """Each request fails with the next code of its method's script. After the script, all requests succeed."""

    def __init__(self) -> None:
        self.scripts: dict[str, list[grpc.StatusCode]] = {}
        self.requests: list[str] = []
        self.address = ""

    def answer(self, name: str, request: bytes, context: Any) -> bytes:
        self.requests.append(name)
        if (script := self.scripts.get(name)) and (code := script.pop(0)) != Code.OK:
            context.abort(code, LOW_LEVEL if code == Code.FAILED_PRECONDITION else "as scripted")
        return b""

    async def run_worker(self) -> None:
        link = Link(Settings("token", (self.address,), "", None))
        try:
            await link.put_workflows([Registration("PutClassWorkflow", b"")])
            await link.serve(Offer("w", [], {}, {}, b""), object, print)
        finally:
            link.nodes.close()


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    monkeypatch.setattr(level, "_PAUSE_SECONDS", 0)
    node, server = Node(), grpc.server(ThreadPoolExecutor(4))
    for name in "RequireLevel", "PutClassWorkflow", "Register", "Listen":
        _, service, method = generated.METHODS[name][0].split("/")
        handler = grpc.unary_unary_rpc_method_handler(partial(node.answer, name))
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(service, {method: handler})])
    node.address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    server.start()
    yield node
    server.stop(0).wait()


async def test_worker_registers_nothing_at_an_old_node(node: Node) -> None:
    node.scripts["RequireLevel"] = [Code.UNIMPLEMENTED]
    with pytest.raises(limpet.ClusterError, match=r"level 11.*upgrade the nodes first"):
        await node.run_worker()
    assert node.requests == ["RequireLevel"]


async def test_worker_waits_for_the_level_at_its_start_and_after_a_restore(
    node: Node, caplog: pytest.LogCaptureFixture
) -> None:
    rising = [Code.FAILED_PRECONDITION, Code.FAILED_PRECONDITION, Code.OK]
    node.scripts = {"RequireLevel": rising * 2, "Listen": [Code.NOT_FOUND, Code.PERMISSION_DENIED]}
    with pytest.raises(limpet.ClusterError, match="PERMISSION_DENIED"):
        await node.run_worker()
    assert node.requests == [*["RequireLevel"] * 3, "PutClassWorkflow", "Register", "Listen"] * 2
    assert len([line for line in caplog.messages if LOW_LEVEL in line and "upgrade the nodes first" in line]) == 2
