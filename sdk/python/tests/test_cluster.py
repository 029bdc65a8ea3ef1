"""Classes in real clusters. Each test uses its own keys."""

import asyncio
import itertools
import json
import socket
import sys
import time
from collections.abc import Iterator
from types import SimpleNamespace

import limpet
import pytest
import service
from limpet import _worker
from limpet.testing import DevCluster, WorkerProcess
from service import Board, Desk, Notes, app, path, wait_for_file


def events(key: str) -> list[str]:
    return path(f"{key}.events").read_text().split()


def stored(key: str) -> list[str]:
    return json.loads(path(f"{key}.json").read_text())[0]


async def wait_for_event(key: str, event: str) -> None:
    while event not in events(key):
        await asyncio.sleep(0.02)


@pytest.fixture(scope="module", autouse=True)
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("STORE", str(tmp_path_factory.mktemp("store")))
        yield


class TestOneWorker:
    """The worker has a namespace. Each test has another event loop, as the requests of some web servers have."""

    @pytest.fixture(scope="class", autouse=True)
    @staticmethod
    def worker(limpet_cluster: DevCluster) -> Iterator[WorkerProcess]:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("HATCHET_CLIENT_NAMESPACE", "Team")
            with limpet_cluster.worker(app, command=[sys.executable, service.__file__]) as worker:
                yield worker
        assert worker.process.returncode == 0
        assert "the lifespan has ended" in worker.output()

    async def test_names_in_the_cluster(self, limpet_cluster: DevCluster, worker: WorkerProcess) -> None:
        assert await Notes.key(17).add("1") == ["1"]
        limpet_cluster.run("key", "get", "team_notes/17")
        workers = limpet_cluster.run("worker", "list", "-o", "json")
        assert "limpet.key.team_notes=max=2 idle=3600s age=86400s free=team_notes-free" in workers
        assert "team_front-desk.passon" in limpet_cluster.run("workflow", "list")
        assert "team_front-desk=3" in limpet_cluster.run("worker", "list")

    async def test_shared_call_has_its_own_context_of_the_sdk(self) -> None:
        long = await limpet.start(Desk.key("shared").hold)
        await wait_for_file("shared.held")
        shared = await limpet.start(Desk.key("shared").end_hold)
        assert [await shared.result(), await long.result()] == [shared.run_id, long.run_id]

    async def test_release_and_metadata(self) -> None:
        await Notes.key("session", release=True).add("bye")
        await wait_for_event("session", "close")
        assert stored("session") == ["bye"]
        metadata = await Desk.key("meta", metadata={"user": "17"}).metadata()
        assert metadata["user"] == "17"
        assert "limpet.request_id" not in metadata

    async def test_name_that_begins_with_the_namespace(self, limpet_cluster: DevCluster) -> None:
        assert "limpet.key.team_board=free=team_board-free" in limpet_cluster.run("worker", "list", "-o", "json")
        assert "limpet.release" not in await Board.key("board", release=True).inner_metadata()
        await wait_for_file("board.saved")

    async def test_background_task_repeats_a_call_of_its_method(self) -> None:
        await Desk.key("background").add_now_and_later("same")
        path("background.later").touch()
        await wait_for_file("background.added")
        assert await Notes.key("background").add("end") == ["load", "same", "same", "end"]

    async def test_retry_gets_its_own_earlier_call_and_not_the_call_of_load(self) -> None:
        assert await Desk.key("nested").passOn("method") == ["load", "method"]
        assert await Notes.key("nested").add("end") == ["load", "method", "end"]

    async def test_child_run_of_a_skipped_step_shifts_no_later_child(self) -> None:
        assert [len(lines) for lines in await Desk.key("children").run_children()] == [2, 3, 4]
        assert len(await Notes.key("children").add("end")) == 5

    async def test_ordinary_and_durable_tasks_call_a_class(self) -> None:
        ordinary, durable = service.workflows(app.hatchet)
        assert await ordinary.aio_run({"key": "tasks"}) == {"lines": ["from the lifespan"]}
        assert await durable.aio_run({"key": "tasks", "line": "2"}) == {"lines": ["from the lifespan", "2"]}
        failure = await durable.aio_run({"key": "tasks", "line": 3})
        assert (failure["code"], failure["error"].count("\n")) == ("limpet.bad_argument", 0)
        assert "input is 3" in failure["error"]


async def test_fenced_key_is_saved_in_the_last_third_of_a_hand_over(
    limpet_cluster: DevCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A long call has the only slot, so no free run can start."""
    own, has_started, was_saved = limpet.App(), asyncio.Event(), asyncio.Event()

    @own.stateful(fenced=True, saves="on_leave")
    class Rescued(limpet.Stateful):
        async def save(self) -> None:
            was_saved.set()

        async def visit(self, waits: bool) -> None:
            if waits:
                has_started.set()
                await was_saved.wait()

    with limpet_cluster.connect(own):
        async with own.worker("rescuer", slots=1, drain_timeout="3h"):
            await Rescued.key("idle").visit(False)
            long = await limpet.start(Rescued.key("busy").visit, True)
            await has_started.wait()
            # The stop reads the clock first for its deadline, so two of its three hours are over at once.
            offsets = itertools.chain([-2 * 3600], itertools.repeat(0))
            monkeypatch.setattr(_worker, "time", SimpleNamespace(monotonic=lambda: time.monotonic() + next(offsets)))
        assert await long.result() is None


def test_ports_stay_reserved(limpet_cluster: DevCluster) -> None:
    port = int(limpet_cluster.url.rpartition(":")[2])
    with pytest.raises(OSError, match="in use"):
        socket.create_server(("127.0.0.1", port - port % 50 + 49))
