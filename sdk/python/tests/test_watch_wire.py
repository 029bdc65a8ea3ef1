"""A watcher's reconnects and flow control, against a gRPC server that plays a script."""

import asyncio
import itertools
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import Any

import grpc
import limpet
import pytest
from limpet import Update
from limpet._app import Target
from limpet._base._settings import Settings
from limpet._wire import connection, nodes, watcher
from limpet._wire.messages import rpc

app = limpet.App()


@app.stateful()
class Room(limpet.Stored):
    async def say(self) -> None: ...


def start(number: int) -> dict[str, Any]:
    return {"kind": 1, "cursor": f"p.{number}"}


def event(number: int, value: str = "null") -> dict[str, Any]:
    return {"kind": 2, "cursor": f"p.{number}", "value": value}


class Node:
    """Each stream plays the next script. It has items, lists of items and status codes, and then stays silent."""

    def __init__(self) -> None:
        self.scripts: Iterator[Any] = iter(())
        self.requests: list[Any] = []
        self.sent = self.closed = 0

    @property
    def cursors(self) -> list[str]:
        return [request.after for request in self.requests]

    def play(self, *scripts: Any) -> None:
        self.scripts = iter(scripts)

    def watch(self, request: bytes, context: Any) -> Iterator[bytes]:
        self.requests.append(rpc("WatchKey").request.FromString(request))
        context.add_callback((has_ended := threading.Event()).set)
        try:
            for step in next(self.scripts):
                if step == grpc.StatusCode.OK:
                    return
                if isinstance(step, grpc.StatusCode):
                    context.abort(step, "as scripted")
                yield rpc("WatchKey").response(items=step if isinstance(step, list) else [step]).SerializeToString()
                self.sent += 1
            has_ended.wait()
        finally:
            self.closed += 1


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    node, server = Node(), grpc.server(ThreadPoolExecutor(8))
    handlers = {"WatchKey": grpc.unary_stream_rpc_method_handler(node.watch)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("limpet.v1.Member", handlers)])
    address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    monkeypatch.setattr(app, "_target", Target(Settings("token", (address,), "", None)))
    monkeypatch.setattr(watcher, "_FIRST_PAUSE_SECONDS", 0.001)
    server.start()
    yield node
    server.stop(0).wait()


async def wait_until(condition: Callable[[], object]) -> None:
    while not condition():
        await asyncio.sleep(0.005)


@pytest.mark.parametrize("code", ["OK", "UNAVAILABLE", "RESOURCE_EXHAUSTED"])
async def test_reconnect_continues_at_the_cursor_and_ends_the_open_calls(node: Node, code: str) -> None:
    call, end = {"run_id": "r", "method": "say"}, grpc.StatusCode[code]
    node.play(
        [grpc.StatusCode.UNAVAILABLE],
        [start(4), end],
        [start(4), event(5), {"kind": 4, **call}, end],
        [start(5), event(6)],
    )
    async with limpet.watch(Room, "k", calls=True) as updates:
        assert [await anext(updates) for _ in range(4)] == [
            Update("event", cursor="p.5"),
            Update("call", **call),
            Update("end", **call),
            Update("event", cursor="p.6"),
        ]
    assert node.cursors == ["", "", "p.4", "p.5"]


@pytest.mark.parametrize("code", ["OK", "UNAVAILABLE", "RESOURCE_EXHAUSTED"])
async def test_each_reconnect_ends_only_the_calls_that_are_open_then(node: Node, code: str) -> None:
    def item(kind: int, run_id: str, **fields: Any) -> dict[str, Any]:
        return {"kind": kind, "run_id": run_id, "method": f"of-{run_id}", **fields}

    call, chunk, end, fault = 4, 5, 6, grpc.StatusCode[code]
    node.play(
        [[start(1), item(call, "a"), item(call, "b"), item(call, "a"), item(call, "c")], fault],
        [fault],
        [[start(1), item(call, "b"), item(call, "c"), event(2), event(3), item(end, "c", status="FAILED")], fault],
        [[start(3), {"kind": 3, "cursor": "q.0"}, {"kind": 99}], [], fault],
        [[start(0) | {"cursor": "q.0"}, item(call, "d"), item(chunk, "d", text="x", missing=2)], fault],
        [start(0), event(9)],
    )

    def of_call(kind: Any, run_ids: str, **fields: Any) -> list[Update]:
        return [Update(kind, run_id=run_id, method=f"of-{run_id}", **fields) for run_id in run_ids]

    want = [
        *of_call("call", "abac"),
        *of_call("end", "abc"),
        *of_call("call", "bc"),
        *(Update("event", cursor=cursor) for cursor in ("p.2", "p.3")),
        *of_call("end", "c", status="FAILED"),
        *of_call("end", "b"),
        Update("reset", cursor="q.0"),
        *of_call("call", "d"),
        *of_call("chunk", "d", text="x", missing=2),
        *of_call("end", "d"),
        Update("event", cursor="p.9"),
    ]
    async with limpet.watch(Room, "k", after="p.0", calls=True) as updates:
        assert [await anext(updates) for _ in want] == want
    assert node.cursors == ["p.0", "p.1", "p.1", "p.3", "q.0", "q.0"]
    assert {(one.space, one.key, one.with_calls) for one in node.requests} == {("room", "k", True)}


async def test_each_outage_gets_the_whole_patience(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each stream that works lasts for an hour, and a limit refuses the next stream."""
    clock, full = SimpleNamespace(now=0.0), grpc.StatusCode.RESOURCE_EXHAUSTED
    monkeypatch.setattr(watcher, "time", SimpleNamespace(monotonic=lambda: clock.now))

    def script(number: int) -> Iterator[Any]:
        clock.now += 3600
        yield from [start(number), event(number + 1), full]

    node.play(script(0), [full], script(1), [full], script(2))
    async with limpet.watch(Room, "k") as updates:
        assert [(await anext(updates)).cursor for _ in range(3)] == ["p.1", "p.2", "p.3"]


def test_blocking_watcher_sends_its_options(node: Node) -> None:
    node.play([start(7)], [start(7)])
    with limpet.blocking.watch(Room, 17, after="p.7", calls=True), limpet.blocking.watch(Room, "k"):
        assert [(one.key, one.after, one.with_calls) for one in node.requests] == [
            ("17", "p.7", True),
            ("k", "", False),
        ]


async def test_silent_stream_is_replaced(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    node.play([start(1), event(2)])
    async with limpet.watch(Room, "k") as updates:
        await wait_until(lambda: updates._feed.updates)
        monkeypatch.setattr(watcher, "_SILENCE_SECONDS", 0.05)
        node.scripts = itertools.repeat([start(2), event(3)])  # a busy machine can need several streams
        assert [(await anext(updates)).cursor for _ in range(2)] == ["p.2", "p.3"]


async def test_refusal_comes_after_the_earlier_updates(node: Node) -> None:
    node.play([start(1), event(2), grpc.StatusCode.PERMISSION_DENIED])
    async with limpet.watch(Room, "k") as updates:
        assert (await anext(updates)).cursor == "p.2"
        with pytest.raises(limpet.ClusterError, match="room/k: PERMISSION_DENIED"):
            await anext(updates)


@pytest.mark.parametrize("code", ["UNAVAILABLE", "RESOURCE_EXHAUSTED"])
async def test_watcher_gives_up_after_an_outage(node: Node, monkeypatch: pytest.MonkeyPatch, code: str) -> None:
    monkeypatch.setattr(watcher, "PATIENCE_SECONDS", 0.05)
    node.scripts = itertools.chain([[start(1), grpc.StatusCode.OK]], itertools.repeat([grpc.StatusCode[code]]))
    with pytest.raises(limpet.ClusterError, match="as scripted"):
        await anext(aiter(limpet.watch(Room, "k")))


async def test_watcher_gives_up_if_only_pings_are_answered(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nodes, "_LASTING_STREAM_SECONDS", 0)
    monkeypatch.setattr(watcher, "_SILENCE_SECONDS", 0.02)
    monkeypatch.setattr(watcher, "PATIENCE_SECONDS", 0.1)
    node.play(*[[]] * 10, [start(1), event(2)])
    with pytest.raises(limpet.ClusterError, match="room/k: no response"):
        await anext(aiter(limpet.watch(Room, "k")))


@pytest.mark.parametrize("value", ['{"$limpet.bytes": 5}', '{"$limpet.bytes": "?"}'])
async def test_error_for_an_unreadable_event_names_its_cursor(node: Node, value: str) -> None:
    node.play([start(1), event(2), event(3, value)])
    async with limpet.watch(Room, "k") as updates:
        assert (await anext(updates)).cursor == "p.2"
        with pytest.raises(ValueError, match=r"room/k has an invalid event with the cursor p\.3"):
            await anext(updates)


async def test_limit_refuses_a_new_watcher_at_once(node: Node) -> None:
    node.play([grpc.StatusCode.RESOURCE_EXHAUSTED], [start(1), event(2)])
    with pytest.raises(limpet.ClusterError, match="as scripted"):
        await anext(aiter(limpet.watch(Room, "k")))


async def test_leaving_a_plain_loop_closes_the_stream(node: Node) -> None:
    node.play([start(1), event(2)], [start(1), event(2)])
    async for _ in limpet.watch(Room, "k"):
        break
    for _ in limpet.blocking.watch(Room, "k"):
        break
    await wait_until(lambda: node.closed == 2)


async def test_slow_consumer_holds_back_only_its_own_stream(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "_WINDOW_BYTES", 1 << 17)
    flood = [start(0), *(event(number, f'"{"x" * 16384}"') for number in range(1, 201))]
    node.play(flood, flood)
    async with limpet.watch(Room, "k") as slow, limpet.watch(Room, "k") as quick:
        cursors = [step["cursor"] for step in flood[1:]]
        assert [(await anext(quick)).cursor for _ in cursors] == cursors
        assert node.sent < len(flood) + 50
        assert [(await anext(slow)).cursor for _ in cursors] == cursors
    assert node.cursors == ["", ""]


def test_the_name_of_a_class_is_not_enough() -> None:
    with pytest.raises(TypeError, match="pass the class itself"):
        limpet.watch("room", "k")  # type: ignore[arg-type]
