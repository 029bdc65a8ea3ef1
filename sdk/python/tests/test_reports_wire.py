"""A worker's reports and its stream of assignments, against a gRPC server that plays a script."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
from limpet import RetryAfterError
from limpet._base._settings import Settings
from limpet._base._times import CallTimes
from limpet._cluster._executor import Attempt, Executor, Handler
from limpet._wire import assignment, generated, thread
from limpet._wire.assignment import Assignment, DelayedStarts
from limpet._wire.call_stream import Kind
from limpet._wire.connection import Code, RpcError
from limpet._wire.link import CANCEL, COMPLETED, FAILED, START, STARTED, Link
from limpet._wire.listener import listen
from limpet._wire.messages import Message, message_type, rpc


class Node:
    """Each report gets the next outcome of the script: a status code, "silence" or "end". Then all are accepted."""

    def __init__(self) -> None:
        self.script: list[Code | str] = []
        self.reports: list[tuple[str, int | str]] = []
        self.warnings: list[str] = []  # of each answer
        self.may_answer = threading.Event()
        self.may_answer.set()

    def stream_calls(self, frames: Iterator[bytes], context: Any) -> Iterator[bytes]:
        method = rpc("StreamCalls")
        yield method.response().SerializeToString()
        for frame in frames:
            for call in method.request.FromString(frame).calls:
                if (outcome := self.record(call.kind, call.request)) == "end":
                    return
                if outcome != "silence":
                    status = message_type("Status")(code=outcome).SerializeToString()
                    answer = {"id": call.id, "status": status, "warnings": self.warnings}
                    yield method.response(answers=[answer]).SerializeToString()

    def record(self, kind: int, request: bytes) -> Code | str:
        if kind == Kind.COMMIT:
            self.reports.append((rpc("CommitCall").request.FromString(request).task_run_id, "commit"))
        elif kind == Kind.TEXT:
            text = rpc("PutText").request.FromString(request)
            content = f"drop {text.dropped_index}" if text.HasField("dropped_index") else f"{len(text.chunks)} chunks"
            self.reports.append((text.task_run_id, content))
        else:
            event = rpc("SendStepActionEvent").request.FromString(request)
            self.reports.append((event.task_run_external_id, event.event_type))
        self.may_answer.wait()
        return self.script.pop(0) if self.script else Code.OK

    def report(self, request: bytes, context: Any) -> bytes:
        self.record(Kind.REPORT, request)
        return b""

    def put_text(self, request: bytes, context: Any) -> bytes:
        self.record(Kind.TEXT, request)
        context.abort(grpc.StatusCode.INVALID_ARGUMENT, "as scripted")

    def listen(self, request: bytes, context: Any) -> Iterator[bytes]:
        context.add_callback((has_ended := threading.Event()).set)
        yield action("a").SerializeToString()
        has_ended.wait()


def action(task_run_id: str) -> Message:
    return rpc("Listen").response(task_run_external_id=task_run_id)


@pytest.fixture
def node() -> Node:
    return Node()


@pytest.fixture
def settings(node: Node) -> Iterator[Settings]:
    server = grpc.server(ThreadPoolExecutor(8))
    for name, handler in {
        "StreamCalls": grpc.stream_stream_rpc_method_handler(node.stream_calls),
        "SendStepActionEvent": grpc.unary_unary_rpc_method_handler(node.report),
        "PutText": grpc.unary_unary_rpc_method_handler(node.put_text),
        "Listen": grpc.unary_stream_rpc_method_handler(node.listen),
    }.items():
        _, service, method = generated.METHODS[name][0].split("/")
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(service, {method: handler})])
    address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    server.start()
    yield Settings("token", (address,), "", None)
    node.may_answer.set()
    server.stop(0).wait()


async def wait_until(condition: Callable[[], object]) -> None:
    while not condition():
        await asyncio.sleep(0.005)


async def connect(settings: Settings) -> Link:
    """Returns a link in the loop of the test, whose call stream is open."""
    link = Link(settings)
    link.worker_id, link.post = "worker", asyncio.get_running_loop().call_soon
    calls = await link.nodes.retry(lambda connection: asyncio.sleep(0, link.nodes._calls[connection]), patience=10)
    await wait_until(lambda: calls.accepts(Kind.REPORT, b""))
    return link


@pytest.mark.parametrize("outcome", [Code.UNAVAILABLE, "end", "silence"], ids=str)
async def test_report_is_repeated_after_a_failed_try(
    node: Node, settings: Settings, outcome: Code | str, monkeypatch: pytest.MonkeyPatch
) -> None:
    link, node.script = await connect(settings), [outcome]
    first = link.nodes._current
    if outcome == "silence":
        monkeypatch.setattr(link.nodes._calls[first], "longest_wait", lambda: 60 * len(node.reports))
    await link.send_report(action("a"), COMPLETED)
    assert node.reports == [("a", COMPLETED)] * 2
    assert first.closed.is_set() == (outcome != "end")
    link.nodes.close()


async def test_refused_commit_fails_the_attempt(node: Node, settings: Settings) -> None:
    link, node.script = await connect(settings), [Code.INVALID_ARGUMENT] * 2
    await link.send_report(action("a"), COMPLETED, "{}", commit={"version": "1"})
    assert node.reports == [("a", "commit"), ("a", "commit"), ("a", FAILED)]
    link.nodes.close()


async def test_large_completion_also_reports_the_start(node: Node, settings: Settings) -> None:
    link = await connect(settings)
    link.send_report(action("a"), COMPLETED, "x" * 100_000)
    await asyncio.wait(link._unsent)
    assert sorted(node.reports) == [("a", STARTED), ("a", COMPLETED)]
    link.nodes.close()


async def test_failing_log_handler_loses_no_answer(
    node: Node, settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(message: str) -> None:
        raise OSError(message)

    errors: list[str] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(str(context["exception"])))
    monkeypatch.setattr("limpet._base._log.warn_once", fail)
    link, node.warnings = await connect(settings), ["old option"]
    await asyncio.gather(link.send_report(action("a"), COMPLETED), link.send_report(action("b"), COMPLETED))
    assert node.reports == [("a", COMPLETED), ("b", COMPLETED)]
    assert errors == ["old option"] * 2
    link.nodes.close()


async def test_worker_leaves_after_its_last_report(node: Node, settings: Settings) -> None:
    link = await connect(settings)
    node.may_answer.clear()
    sent = link.send_report(action("a"), COMPLETED)
    leaving = asyncio.create_task(link.leave(is_reachable=True))
    await wait_until(lambda: node.reports)
    node.may_answer.set()
    await leaving
    assert sent.done() and not sent.cancelled()
    link.nodes.close()


@pytest.mark.parametrize(
    ("outcome", "rest"), [(Code.OK, ["500 chunks", "drop 503"]), (Code.RESOURCE_EXHAUSTED, ["drop 1"])], ids=str
)
async def test_dropped_text_is_reported_once_and_fails_no_call(
    node: Node, settings: Settings, outcome: Code, rest: list[str], caplog: pytest.LogCaptureFixture
) -> None:
    link = await connect(settings)
    link.log = lambda *_: None
    attempt = Assignment(link, DelayedStarts(link), action("a"))
    attempt._starts.discard(attempt)
    node.script = [Code.OK, outcome]
    for count in 1, 2, 500:
        for _ in range(count):
            attempt.add_text("word", False)
        await attempt.flush()
    attempt.drop_text()
    attempt.add_text("late", False)
    attempt.finish(COMPLETED)
    await wait_until(lambda: ("a", COMPLETED) in node.reports)
    assert [content for _, content in node.reports] == ["1 chunks", "2 chunks", *rest, COMPLETED]
    assert len(caplog.messages) == (outcome != Code.OK)
    link.nodes.close()


async def test_only_slow_and_failed_attempts_report_their_start(node: Node, settings: Settings) -> None:
    link = await connect(settings)
    starts = DelayedStarts(link)
    quick, slow, failed = (Assignment(link, starts, action(name)) for name in ("quick", "slow", "failed"))
    slow.begin()
    quick.finish(COMPLETED)
    failed.finish(FAILED)
    await asyncio.sleep(assignment._START_DELAY_SECONDS / 2)
    Assignment(link, starts, action("later"))  # usually, the timer is set for an earlier attempt
    await wait_until(lambda: ("later", STARTED) in node.reports)
    Assignment(link, starts, action("last"))  # no timer is set
    await wait_until(lambda: ("last", STARTED) in node.reports)
    slow.finish(COMPLETED)
    await wait_until(lambda: ("slow", COMPLETED) in node.reports)
    kinds = {name: [kind for other, kind in node.reports if other == name] for name, _ in node.reports}
    assert kinds == {
        "quick": [COMPLETED],
        "failed": [STARTED, FAILED],
        "slow": [STARTED, COMPLETED],
        "later": [STARTED],
        "last": [STARTED],
    }
    link.nodes.close()


@pytest.mark.parametrize(
    ("begins_at", "others_begin_until", "reported_at"), [(0, 500, 21), (90, 500, 111), (None, 500, 201), (None, 0, 21)]
)
async def test_start_waits_only_while_the_users_loop_works_off_a_queue(
    monkeypatch: pytest.MonkeyPatch, begins_at: int | None, others_begin_until: int, reported_at: int
) -> None:
    ms, started = 0, {}
    monkeypatch.setattr(assignment, "time", SimpleNamespace(monotonic=lambda: ms / 1000))
    link = SimpleNamespace(post=lambda *_: None, send_report=lambda name, _: started.update({name: ms}))
    starts = DelayedStarts(link)
    watched = Assignment(link, starts, "watched")
    for ms in range(0, 600, 3):
        if ms == begins_at:
            watched.begin()
        if ms < others_begin_until:
            Assignment(link, starts, "other").begin()
        starts._report_due()
    assert started["watched"] == reported_at
    assert not starts._is_check_planned  # an idle worker has no timer


@pytest.mark.parametrize("kind", [COMPLETED, FAILED])
async def test_cancelled_waiter_leaves_the_report_to_the_next_one(node: Node, settings: Settings, kind: int) -> None:
    link = await connect(settings)
    link.loop = asyncio.get_running_loop()
    node.may_answer.clear()
    ended = Assignment(link, DelayedStarts(link), action("a"))
    wait = ended.report_waiter()
    ended.finish(kind, "{}", {"version": "1"})
    first, second = asyncio.create_task(wait()), asyncio.create_task(wait())
    await wait_until(lambda: node.reports)
    first.cancel()
    await asyncio.sleep(0.01)
    assert not second.done()
    node.may_answer.set()
    await second
    assert node.reports[-1] == ("a", "commit" if kind == COMPLETED else FAILED)
    link.nodes.close()


@pytest.mark.parametrize("is_open", [False, True])
async def test_listener_thread_ends_with_the_connection(settings: Settings, is_open: bool) -> None:
    link, received = await connect(settings), []
    others = set(threading.enumerate())
    listening = asyncio.create_task(listen(link.nodes._current, settings, ("w", "i"), lambda: None, received.append))
    for _ in range(2):  # one turn for this task, and one for the task that it starts
        await asyncio.sleep(0)
    (reader,) = (thread for thread in set(threading.enumerate()) - others if thread.name == "limpet-assignments")
    await wait_until(lambda: received or not is_open)
    link.nodes.close()
    with pytest.raises(RpcError, match="the client has stopped"):
        await listening
    await wait_until(lambda: not reader.is_alive())


async def test_cancellation_directly_after_the_start_ends_the_attempt(
    node: Node, settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("limpet._base._log.info", (lines := []).append)
    link = await connect(settings)
    link.post = thread.Mailbox(asyncio.get_running_loop()).post
    instances = SimpleNamespace(is_recorded=True, call=lambda *_: asyncio.Event().wait())
    instances.is_waiting_for_resource = lambda _: False
    method = SimpleNamespace(name="hang", options=SimpleNamespace(retries=0, shared=False))
    executor = Executor(link, {"hang": Handler("room", instances, method)}, object)
    metadata = '{"limpet.pin.key":"k","limpet.pin.fence":"1"}'
    fields = {"action_id": "hang", "action_payload": '{"input":{}}', "additional_metadata": metadata}
    actions = [rpc("Listen").response(task_run_external_id="a", action_type=kind, **fields) for kind in (START, CANCEL)]
    with ThreadPoolExecutor(1) as listener:  # blocks the user's loop until both actions have arrived
        list(listener.map(executor.receive, actions))
    await wait_until(lambda: not executor._latest)
    assert not executor.tasks
    assert [line for line in lines if "is cancelled before its start" in line]
    await link.leave(is_reachable=True)
    assert set(node.reports) <= {("a", STARTED)}
    link.nodes.close()


async def test_question_about_many_keys_is_split(settings: Settings, monkeypatch: pytest.MonkeyPatch) -> None:
    link, asked = Link(settings), []

    async def call(name: str, patience: float, keys: list[dict[str, Any]]) -> Message:
        asked.append(keys)
        return rpc(name).response(keys=[keys[0], keys[-1]])

    monkeypatch.setattr(link, "call", call)
    fences = {f"k{number}": number + 1 for number in range(2002)}
    assert await link.find_stale("ns_room", fences) == ["k0", "k999", "k1000", "k1999", "k2000", "k2001"]
    assert [len(keys) for keys in asked] == [1000, 1000, 2]
    assert [tuple(one.values()) for keys in asked for one in keys] == [("ns_room", *item) for item in fences.items()]


def test_repeated_assignment_is_recognized_after_many_others(settings: Settings) -> None:
    link = Link(settings)
    actions = [action(str(number)) for number in range(25_000)]
    for number, one in enumerate(actions):
        assert link._is_new(one) and not link._is_new(actions[max(0, number - 9999)])
    for change in {"retry_count": 1}, {"job_run_id": "restored"}:
        assert link._is_new(rpc("Listen").response(task_run_external_id="24999", **change))


def new_attempt(link: Any, **members: Any) -> Attempt:
    assignment: Any = SimpleNamespace(action=action("a"), times=CallTimes(), **members)
    return Attempt(SimpleNamespace(link=link), assignment, SimpleNamespace(retries=0, workflow="room.say", method=None))


async def test_loaded_state_replaces_the_version_and_the_cursor_of_the_assignment() -> None:
    attempt = new_attempt(SimpleNamespace(load_state=lambda _: asyncio.sleep(0, ("new", "loaded.7", {"a": b"1"}, {}))))
    attempt.stored_version, attempt.cursor = "old", "assigned.3"
    assert await attempt.load_state() == ("new", {"a": b"1"}, {})
    assert (attempt.stored_version, attempt.cursor) == ("new", "loaded.7")


@pytest.mark.parametrize(
    ("after", "milliseconds"), [(timedelta(days=1, seconds=1.5), 86_401_500), (timedelta(-1), 0), ("7s", 7000)]
)
async def test_delay_of_a_retry_is_reported(settings: Settings, after: timedelta | str, milliseconds: int) -> None:
    reported = {}
    attempt = new_attempt(None, finish=lambda kind, _, **fields: reported.update(fields, kind=kind))
    Executor(Link(settings), {}, object)._report_failure(attempt, RetryAfterError(after=after))
    assert reported == {"kind": FAILED, "should_not_retry": False, "retry_after_ms": milliseconds}
