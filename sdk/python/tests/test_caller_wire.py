"""A caller's requests, against a gRPC server that plays a script."""

from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

import grpc
import limpet
import pytest
from limpet._app import Target
from limpet._base._settings import Settings
from limpet._wire import generated
from limpet._wire.messages import Message, rpc

app = limpet.App()
RUN = "00000000-0000-0000-0000-000000000001"
DOWN = grpc.StatusCode.UNAVAILABLE


@app.stateful()
class Room(limpet.Stored):
    async def sayHello(self) -> None: ...


class Node:
    """Each request gets the next script of its method: a list with the fields of responses, and with status codes."""

    def __init__(self) -> None:
        self.scripts: dict[str, list[list[Any]]] = defaultdict(list)
        self.requests: dict[str, list[Message]] = defaultdict(list)

    def answer(self, name: str, requests: Iterator[bytes], context: Any) -> Iterator[bytes]:
        for request in requests:
            self.requests[name].append(rpc(name).request.FromString(request))
            for step in self.scripts[name].pop(0):
                if isinstance(step, grpc.StatusCode):
                    context.abort(step, "as scripted")
                yield rpc(name).response(**step).SerializeToString()


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    node, server = Node(), grpc.server(ThreadPoolExecutor(8))
    streams = "SubscribeToWorkflowEvents", "SubscribeToWorkflowRuns"
    for name in "CreateTicket", "GetCall", "ListCalls", "ListStates", *streams:
        _, service, method = generated.METHODS[name][0].split("/")
        handler = grpc.stream_stream_rpc_method_handler(partial(node.answer, name))
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(service, {method: handler})])
    address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    monkeypatch.setattr(app, "_target", Target(Settings("token", (address,), "", None, namespace="ns_")))
    server.start()
    yield node
    server.stop(0).wait()


async def attach(node: Node, latest_attempt: bool = False) -> limpet.Call[None]:
    node.scripts["GetCall"].insert(0, [{"workflow": "ns_room.sayhello", "key": "k"}])
    return await limpet.attach(Room.key("k").sayHello, RUN, latest_attempt=latest_attempt)


@pytest.mark.parametrize(
    ("pages", "requests"),
    [
        ([("abcde", "e")], [("0", 5)]),
        ([("ab", "")], [("0", 5)]),
        ([("ab", "b"), ("cde", "e")], [("0", 5), ("b", 3)]),
        ([("a", "a"), ("bc", "c"), ("d", "")], [("0", 5), ("a", 4), ("c", 2)]),
        ([("a", "a"), ("bcd", "d"), ("e", "e")], [("0", 5), ("a", 4), ("d", 1)]),
    ],
    ids=["full", "last", "short and full", "two short and last", "two short and full"],
)
def test_list_of_keys_goes_on_after_a_short_page(node: Node, pages: list[Any], requests: list[Any]) -> None:
    node.scripts["ListStates"] = [[{"keys": [{"key": key} for key in keys], "next": after}] for keys, after in pages]
    assert limpet.blocking.list_keys(Room, prefix="p", after="0", limit=5) == [key for keys, _ in pages for key in keys]
    sent = [(one.space, one.prefix, one.after, one.limit) for one in node.requests["ListStates"]]
    assert sent == [("ns_room", "p", *request) for request in requests]


def test_ticket_has_its_options_or_their_defaults(node: Node) -> None:
    node.scripts["CreateTicket"] = [[{"ticket": "first"}], [{"ticket": "second"}]]
    limits = {"requests_per_second": 7, "max_argument_bytes": 300}
    create = partial(limpet.blocking.create_ticket, Room, 17, user="ada")
    assert create(methods=["sayHello"], ttl=timedelta(seconds=150), **limits) == "first"
    assert create(watch=True) == "second"
    request = partial(rpc("CreateTicket").request, space="ns_room", key="17", user="ada")
    assert node.requests["CreateTicket"] == [
        request(methods=["sayhello"], ttl_ms=150_000, **limits),
        request(watch=True, ttl_ms=600_000, requests_per_second=10, max_argument_bytes=65536),
    ]


@pytest.mark.parametrize("failed_tries", [0, 1, 2])
async def test_completed_call_without_a_result_is_recognized_after_failed_tries(node: Node, failed_tries: int) -> None:
    call = await attach(node)
    node.scripts["SubscribeToWorkflowRuns"] = [[{"workflow_run_id": RUN, "results": [{"error": "gone"}]}]] * 9
    described = {"status": "COMPLETED", "code": "limpet.not_recorded", "error": "gone"}
    node.scripts["GetCall"] = [*[[DOWN]] * failed_tries, [described]]
    with pytest.raises(limpet.CallError) as caught:
        await call.result()
    assert (caught.value.status, caught.value.code) == ("COMPLETED", "limpet.not_recorded")


def text_of(attempt: int, latest: int, text: str) -> list[dict[str, Any]]:
    """Returns an event for each character. A dot stands for a lost chunk, and an exclamation mark for a drop."""
    fields = {"event_type": 6, "retry_count": latest, "limpet_text_attempt": attempt}
    return [
        fields | {"event_index": index} | ({"limpet_is_dropped": True} if one == "!" else {"event_payload": one})
        for index, one in enumerate(text)
        if one != "."
    ]


@pytest.mark.parametrize(
    ("second", "third", "want"),
    [
        (text_of(0, 0, "abc"), text_of(0, 0, "abcd"), "abcd"),
        (text_of(0, 0, "a"), text_of(0, 0, "abc"), "abc"),
        (text_of(0, 0, "ab.d"), text_of(0, 0, "ab.d..g"), "ab.d..g"),
        (text_of(0, 1, "ab") + text_of(1, 1, "x"), text_of(0, 1, "ab") + text_of(1, 1, "xy"), "ab|xy"),
        (
            text_of(0, 1, "ab") + text_of(1, 1, "x"),
            text_of(0, 2, "ab") + text_of(1, 2, "xy") + text_of(2, 2, ".z"),
            "ab|x|.z",
        ),
    ],
)
async def test_text_arrives_once_after_two_reconnects(node: Node, second: Any, third: Any, want: str) -> None:
    call = await attach(node)
    scripts = [[*text_of(0, 0, "ab"), DOWN], [*second, DOWN], [*third, {"hangup": True}]]
    node.scripts["SubscribeToWorkflowEvents"] = scripts
    assert "".join(["|" if chunk.restart else "." * chunk.missing + chunk.text async for chunk in call]) == want


@pytest.mark.parametrize(
    ("second", "want"),
    [
        (text_of(0, 1, "x") + text_of(1, 1, "abc"), "abc"),
        (text_of(1, 1, "ab!"), "ab!"),
        (text_of(1, 2, "a") + text_of(2, 2, "..z"), "ab|..z"),
    ],
    ids=["dead attempt", "drop", "later attempt"],
)
async def test_latest_attempt_continues_after_a_reconnect(node: Node, second: Any, want: str) -> None:
    call = await attach(node, latest_attempt=True)
    node.scripts["SubscribeToWorkflowEvents"] = [[DOWN], [*text_of(1, 1, "ab"), DOWN], [*second, {"hangup": True}]]
    shown = ["|" * one.restart + "." * one.missing + "!" * one.dropped + one.text async for one in call]
    assert "".join(shown) == want
    flags = [(one.limpet_latest_attempt, one.limpet_with_drops) for one in node.requests["SubscribeToWorkflowEvents"]]
    assert flags == [(True, True), (True, True), (False, True)]


def test_list_of_calls_has_all_pages(node: Node) -> None:
    argument = '{"key":"k","input":{"a":["é"],"b":{"$limpet.bytes":"/w=="}},"hints":{"utf8":[["a",0]],"base64":[[5]]}}'
    first = {"run_id": "1", "method": "sayhello", "is_running": True, "user": "ada", "input": argument}
    second = {"run_id": "2", "method": "other", "input": '{"key":"k"}', "created_unix_ms": 1500}
    node.scripts["ListCalls"] = [[{"calls": [first], "next": "n"}], [{"calls": [second]}]]
    epoch = datetime.fromtimestamp(0, UTC)
    assert limpet.blocking.list_calls(Room, 17) == [
        limpet.UnfinishedCall("1", "sayHello", True, "ada", {"a": ["é".encode()], "b": b"\xff"}, epoch),
        limpet.UnfinishedCall("2", "other", False, None, None, epoch + timedelta(seconds=1.5)),
    ]
    sent = [(one.space, one.key, one.after) for one in node.requests["ListCalls"]]
    assert sent == [("ns_room", "17", ""), ("ns_room", "17", "n")]


async def test_old_node_causes_an_error_that_names_the_needed_level(node: Node) -> None:
    node.scripts["ListCalls"] = [[grpc.StatusCode.UNIMPLEMENTED]]
    with pytest.raises(limpet.ClusterError, match=r"level 11.*upgrade the nodes first"):
        await limpet.list_calls(Room, "k")
    node.scripts["SubscribeToWorkflowEvents"] = [[{"event_type": 6, "event_payload": "without its attempt"}]]
    with pytest.raises(limpet.ClusterError, match=r"level 11.*upgrade the nodes first"):
        await anext(aiter(await attach(node)))
