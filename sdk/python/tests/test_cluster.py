"""Classes in real clusters. Each test uses its own keys."""

import asyncio
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import aiohttp
import limpet
import pytest
import service
from limpet._http import Api
from limpet.testing import DevCluster, WorkerProcess
from service import Board, Desk, Notes, app, path, wait_for_file


def command(drain_timeout: str = "60s") -> list[str]:
    return [sys.executable, service.__file__, drain_timeout]


def events(key: str) -> list[str]:
    return path(f"{key}.events").read_text().split()


def stored(key: str) -> list[str]:
    return json.loads(path(f"{key}.json").read_text())[0]


async def wait_for_event(key: str, event: str) -> None:
    while event not in events(key):
        await asyncio.sleep(0.02)


def worker_token(cluster: DevCluster) -> dict[str, str]:
    file = path("token")
    file.unlink(missing_ok=True)
    cluster.run("token", "create", "--role", "worker", "--out", str(file))
    return {"HATCHET_CLIENT_TOKEN": file.read_text().strip()}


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
            with limpet_cluster.worker(app, command=command()) as worker:
                yield worker
        assert worker.process.returncode == 0
        assert "the lifespan has ended" in worker.output()

    async def test_order(self) -> None:
        lines = [str(number) for number in range(20)]
        calls = [await limpet.start(Notes.key("order").add, line) for line in lines]
        assert [await call.result() for call in calls] == [lines[: n + 1] for n in range(20)]

    async def test_eviction(self) -> None:
        for key in ["first", "second", "third"]:
            await Notes.key(key).add("1")
        assert await Notes.key("first").add("2") == ["1", "2"]
        assert events("first") == ["load", "save", "close", "load"]

    async def test_names_in_the_cluster(self, limpet_cluster: DevCluster, worker: WorkerProcess) -> None:
        assert await Notes.key(17).add("1") == ["1"]
        limpet_cluster.run("key", "get", "team_notes/17")
        workers = limpet_cluster.run("worker", "list", "-o", "json")
        assert "limpet.key.team_notes=max=2 idle=3600s age=86400s free=team_notes-free" in workers
        assert "team_front-desk.passon" in limpet_cluster.run("workflow", "list")

    async def test_stale_keys(self, worker: WorkerProcess) -> None:
        fence = int((await Desk.key("bound").metadata())["limpet.pin.fence"])
        api = Api(app.hatchet.config)
        assert await api.stale_keys(worker.id, "team_front-desk", {"bound": fence, "gone": fence}) == ["gone"]

    async def test_release_and_metadata(self) -> None:
        await Notes.key("session", release=True).add("bye")
        await wait_for_event("session", "close")
        assert stored("session") == ["bye"]
        metadata = await Desk.key("meta", metadata={"user": "17"}).metadata()
        assert metadata["user"] == "17"
        assert "limpet.request_id" not in metadata

    async def test_stream_with_a_second_attempt(self) -> None:
        call = await limpet.start(Notes.key("stream").recite)
        chunks = []
        async for chunk in call:
            chunks.append(chunk)
            if chunk.text:
                path(f"stream.read-{chunk.text.split()[1]}").touch()
        assert chunks == [limpet.Chunk("attempt 1\n"), limpet.Chunk("", restart=True), limpet.Chunk("attempt 2\n")]
        assert await call.result() == 2

    async def test_input_that_the_sdk_cannot_parse(self) -> None:
        config = app.hatchet.config
        async with aiohttp.request(
            "POST",
            f"{config.server_url}/api/v1/call/team_front-desk/surrogate/metadata",
            headers={"Authorization": f"Bearer {config.token}"},
            data=rb'"\ud83d"',
        ) as response:
            assert response.status == 422
            assert "surrogate" in (await response.json())["error"]

    async def test_name_that_begins_with_the_namespace(self, limpet_cluster: DevCluster) -> None:
        assert "limpet.key.team_board=free=team_board-free" in limpet_cluster.run("worker", "list", "-o", "json")
        assert "limpet.release" not in await Board.key("board", release=True).inner_metadata()
        await wait_for_file("board.saved")

    async def test_background_task_repeats_a_call_of_its_method(self) -> None:
        await Desk.key("background").add_now_and_later("same")
        path("background.later").touch()
        await wait_for_file("background.added")
        assert await Notes.key("background").add("end") == ["load", "same", "same", "end"]

    async def test_failing_load(self, worker: WorkerProcess) -> None:
        path("no-load.fail-load").touch()
        with pytest.raises(limpet.CallError, match=r"load of Notes 'no-load'.*store is down"):
            await Notes.key("no-load").add("1")
        path("no-load.fail-load").unlink()
        assert await Notes.key("no-load").add("2") == ["2"]
        assert events("no-load") == ["load", "close", "load"]
        assert "load of Notes 'no-load'" in worker.output()

    async def test_next_call_waits_for_a_call_that_has_timed_out(self) -> None:
        with pytest.raises(limpet.CallError):
            await Notes.key("late").overrun()
        assert await Notes.key("late").add("next") == ["overrun has ended", "next"]

    async def test_cancelled_call(self) -> None:
        running = await limpet.start(Notes.key("cancel").recite)
        queued = await limpet.start(Notes.key("cancel").add, "never")
        await app.hatchet.runs.aio_cancel(queued.run_id)
        with pytest.raises(limpet.CallError) as caught:
            await queued.result()
        assert (caught.value.run_id, caught.value.status) == (queued.run_id, "CANCELLED")
        path("cancel.read-1").touch()
        path("cancel.read-2").touch()
        await running.result()

    async def test_retry_gets_its_own_earlier_call_and_not_the_call_of_load(self) -> None:
        assert await Desk.key("nested").passOn("method") == ["load", "method"]
        assert await Notes.key("nested").add("end") == ["load", "method", "end"]

    async def test_ordinary_and_durable_tasks_call_a_class(self) -> None:
        ordinary, durable = service.workflows(app.hatchet)
        assert await ordinary.aio_run({"key": "tasks"}) == {"lines": ["from the lifespan"]}
        assert await durable.aio_run({"key": "tasks", "line": "2"}) == {"lines": ["from the lifespan", "2"]}
        assert "input is 3" in (await durable.aio_run({"key": "tasks", "line": 3}))["error"]


def test_ports_stay_reserved(limpet_cluster: DevCluster) -> None:
    port = int(limpet_cluster.url.rpartition(":")[2])
    with pytest.raises(OSError, match="in use"):
        socket.create_server(("127.0.0.1", port - port % 50 + 49))


async def test_class_that_no_worker_has_registered(limpet_cluster: DevCluster) -> None:
    other = limpet.App()

    @other.stateful()
    class Unknown(limpet.Stateful):
        async def ask(self) -> None: ...

    with limpet_cluster.connect(other), pytest.raises(limpet.ClusterError, match=r"unknown\.ask"):
        await Unknown.key("k").ask()


async def test_killed_worker_and_failing_save(limpet_cluster: DevCluster) -> None:
    with limpet_cluster.worker(app) as first:
        path("killed.hang").touch()
        call = await limpet.start(Notes.key("killed").add_once, "once")
        await wait_for_file("killed.hanging")
        first.kill()
    with limpet_cluster.worker(app) as second:
        assert await call.result() == ["once"]
        assert events("killed") == ["load", "add", "save", "load"]

        await Notes.key("no-save").add("lost")
        path("no-save.fail-save").touch()
        assert second.stop() == 1
        assert events("no-save") == ["load", "save", "save", "save", "save", "close"]
        assert "save of Notes 'no-save'" in second.output()
        assert "not saved: 1\n" in second.output()


async def test_save_that_outlasts_the_drain_timeout(limpet_cluster: DevCluster) -> None:
    with limpet_cluster.worker(app, command=command("2s")) as worker:
        await Notes.key("slow").add("1")
        path("slow.hang").touch()
        assert worker.stop() == 1
        assert "not saved: 1\n" in worker.output()


async def test_second_signal_stops_at_once(limpet_cluster: DevCluster) -> None:
    with limpet_cluster.worker(app, command=command("1h")) as worker:
        await Notes.key("signal").add("1")
        path("signal.hang").touch()
        worker.send_signal(signal.SIGINT)
        await wait_for_file("signal.hanging")
        while worker.process.poll() is None:
            worker.send_signal(signal.SIGINT)
            await asyncio.sleep(0.1)
        assert worker.process.returncode == 1


def test_hand_over_while_the_listener_process_starts(limpet_cluster: DevCluster) -> None:
    env = {**os.environ, "PYTHONUNBUFFERED": "1"}
    with subprocess.Popen(command(), env=env, stdout=subprocess.PIPE, text=True, start_new_session=True) as worker:
        next(line for line in worker.stdout if "waiting for tasks" in line)
        os.killpg(worker.pid, signal.SIGTERM)
        worker.communicate()
        assert worker.returncode == 0


async def test_hand_over_with_client_certificates_while_a_node_is_down() -> None:
    with DevCluster(nodes=3, tls="mtls") as cluster, cluster.worker(app, env=worker_token(cluster)) as worker:
        for key in ["tls-1", "tls-2"]:
            await Notes.key(key).add(key)
        node = int(Path(cluster.data_dir, "node-1.pid").read_text())
        assert json.loads(cluster.run("lab", "kill", "node-1", "-o", "json"))["pid"] == node
        assert worker.stop() == 0
        assert [stored("tls-1"), stored("tls-2")] == [["tls-1"], ["tls-2"]]
        assert events("tls-1") == ["load", "save", "close"]


async def test_hand_over_under_an_agent(tmp_path: Path) -> None:
    with DevCluster() as cluster:
        agent = [cluster.program, "agent", "--data-dir", str(tmp_path), "--no-gossip", "--", *command()]
        with cluster.worker(app, command=agent, env=worker_token(cluster)) as worker:
            await Notes.key("agent").add("1")
            assert worker.stop() == 0
            assert stored("agent") == ["1"]
