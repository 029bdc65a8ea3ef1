"""Tasks that a cluster sends only after faults: other fences, late tasks, and keys that have left."""

import asyncio
from dataclasses import dataclass, field
from typing import Any

import limpet
import pytest
from limpet._base._times import CallTimes
from limpet._call import declaration_of
from limpet._instances._instances import Instances


@dataclass
class Task:
    key: str
    fence: int
    run_id: str = "run"
    is_cancelled: bool = False
    has_steps = has_children = is_last_call = is_timer = False
    user = None
    times: CallTimes = field(default_factory=CallTimes)

    def enter(self, scope: object) -> None: ...

    def cancel(self, reason: str) -> None:
        self.is_cancelled = True

    async def check_completion(self, output: object) -> None: ...

    def read_sent_state(self) -> None: ...

    async def renew_fence(self, fence: int) -> int:
        return fence + 10


class Worker:
    def __init__(self) -> None:
        self.events: list[str] = []
        self.questions: list[dict[str, int]] = []
        self.stale: list[str] | None = []  # None stands for a cluster that can't be reached
        self.now = 0.0
        self.while_asking = self.while_closing = self.while_saving = lambda: asyncio.sleep(0)
        worker = self

        @limpet.App().stateful(max_keys=2, idle="1m", fenced=True, saves="on_leave")
        class Thing(limpet.Stateful):
            async def load(self) -> None:
                worker.events.append(f"load {self.key}{self.fence}")

            async def save(self) -> None:
                worker.events.append(f"save {self.key}{self.fence}")
                await worker.while_saving()

            async def close(self) -> None:
                await worker.while_closing()
                worker.events.append(f"close {self.key}{self.fence}")

            async def touch(self) -> None: ...

            @limpet.method(save=True)
            async def commit(self) -> None: ...

            async def count(self, number: int = 5) -> int:
                return number

            @limpet.method(save=True)
            async def get_cancelled(self) -> None:
                self._limpet_task.is_cancelled = True

        self.cls = declaration_of(Thing).cls
        self.instances = Instances(self.cls, self.find_stale, lambda: self.now)

    async def find_stale(self, fences: dict[str, int]) -> list[str]:
        self.questions.append(fences)
        await self.while_asking()
        if self.stale is None:
            raise limpet.ClusterError("down")
        return [key for key in fences if key in self.stale]

    async def call(self, task: Task, method: str = "touch", **run_input: Any) -> Any:
        return (await self.instances.call(self.cls.methods[method], run_input, task))["output"]


async def test_newer_fence_replaces_the_instance_without_save() -> None:
    worker = Worker()
    await worker.call(Task("a", 9))
    await worker.call(Task("a", 10))
    assert worker.events == ["load a9", "close a9", "load a10"]


async def test_late_task_and_late_free_run_leave_a_newer_instance_alone() -> None:
    worker = Worker()
    await worker.call(Task("a", 2))
    with pytest.raises(RuntimeError, match="fence 1"):
        await worker.call(Task("a", 1))
    await worker.instances.free(Task("a", 1))
    assert worker.events == ["load a2"]


async def test_free_run_closes_a_stale_instance_and_accepts_unknown_keys() -> None:
    worker = Worker()
    await worker.call(Task("a", 1))
    await worker.instances.free(Task("a", 2))
    await worker.instances.free(Task("unknown", 3))
    assert worker.events == ["load a1", "close a1"]


async def test_leftovers_are_closed_before_a_load_that_would_exceed_max_keys() -> None:
    worker = Worker()
    worker.stale = ["a"]
    for task in [Task("a", 1), Task("b", 2), Task("b", 2), Task("c", 3)]:
        await worker.call(task)
    assert worker.questions == [{"a": 1, "b": 2}]
    assert worker.events == ["load a1", "load b2", "close a1", "load c3"]


async def test_leftover_is_closed_in_the_scope_of_a_hook() -> None:
    """Otherwise its calls would shift the positions of the method's calls, and a retry would repeat these."""
    worker = Worker()
    worker.stale = ["a"]

    last = Task("c", 3)
    last.enter = lambda scope: worker.events.append("scope" if scope.is_hook else "method")
    for task in [Task("a", 1), Task("b", 2), last]:
        await worker.call(task)
    assert worker.events == ["load a1", "load b2", "scope", "close a1", "scope", "load c3", "method"]


async def test_load_goes_on_if_the_cluster_cannot_be_asked() -> None:
    worker = Worker()
    worker.stale = None
    for key in "abc":
        await worker.call(Task(key, 1))
    assert worker.events == ["load a1", "load b1", "load c1"]


async def test_sweep_asks_only_about_instances_that_are_unused_for_longer_than_idle() -> None:
    worker = Worker()
    worker.stale = ["a", "b"]
    await worker.call(Task("a", 1))
    worker.now = 59
    await worker.call(Task("b", 2))
    await worker.instances.sweep_idle()
    worker.now = 61
    await worker.instances.sweep_idle()
    assert worker.questions == [{"a": 1}]
    assert list(worker.instances.loaded()) == ["b"]


async def test_sweep_keeps_a_key_that_has_returned_during_the_question() -> None:
    worker = Worker()
    worker.stale = ["a"]
    await worker.call(Task("a", 1))
    worker.now = 61
    worker.while_asking = lambda: worker.call(Task("a", 2))
    await worker.instances.sweep_idle()
    assert worker.events == ["load a1", "close a1", "load a2"]


async def test_task_that_is_marked_as_cancelled_does_not_start_or_save() -> None:
    worker = Worker()
    with pytest.raises(asyncio.CancelledError):
        await worker.call(Task("a", 1, is_cancelled=True))
    assert worker.events == []
    with pytest.raises(asyncio.CancelledError):
        await worker.call(Task("a", 1), "get_cancelled")
    assert worker.events == ["load a1", "close a1"]


async def test_cancellation_does_not_interrupt_close() -> None:
    worker = Worker()
    await worker.call(Task("a", 1))
    call = asyncio.create_task(worker.call(Task("a", 2)))

    async def cancel_twice() -> None:
        for _ in range(2):
            call.cancel()
            await asyncio.sleep(0)
            await asyncio.sleep(0)

    worker.while_closing = cancel_twice
    await asyncio.wait([call])
    assert call.cancelled()
    assert worker.events == ["load a1", "close a1"]


async def test_input_of_callers_in_other_languages() -> None:
    worker = Worker()
    assert await worker.call(Task("a", 1), "touch", input=None) is None
    assert await worker.call(Task("a", 1), "count", input=None) == 5
    with pytest.raises(limpet.NonRetryableError, match="input is 3"):
        await worker.call(Task("a", 1), "touch", input=3)


async def test_stale_instances_are_logged_and_counted_if_they_have_changes(caplog: pytest.LogCaptureFixture) -> None:
    worker = Worker()
    await worker.call(Task("a", 1))
    await worker.call(Task("a", 2), "commit")
    await worker.call(Task("a", 3))  # replaces an instance without changes
    worker.instances.begin_stop()
    worker.stale, worker.now = ["a"], 61
    await worker.instances.sweep_idle()
    assert (worker.instances.unsaved, worker.instances.unsaved_in_stop) == (2, 1)
    first, second = caplog.messages
    assert "Thing 'a'" in first and "higher fence" in first and "without a free run" in second


async def cancel_during_save(worker: Worker, task: Task) -> None:
    call = asyncio.create_task(worker.call(task, "commit"))

    async def cancel() -> None:
        worker.while_saving = lambda: asyncio.sleep(0)
        call.cancel()
        await asyncio.sleep(0)

    worker.while_saving = cancel
    await asyncio.wait([call])


async def test_tasks_with_the_fence_before_a_renewal_use_the_new_one() -> None:
    worker = Worker()
    await cancel_during_save(worker, Task("a", 1))
    for fence in 1, 1, 11:
        await worker.call(Task("a", fence))
    await worker.instances.free(Task("a", 11))
    assert worker.events == ["load a1", "save a1", "close a1", "load a11", "save a11", "close a11"]
    assert not worker.instances._fences.by_key()


async def test_refused_renewal_fails_the_attempt_and_the_sweep_forgets_the_key() -> None:
    async def refuse(fence: int) -> int:
        raise limpet.ClusterError("refused")

    worker, task = Worker(), Task("a", 1)
    await cancel_during_save(worker, task)
    task.renew_fence = refuse
    with pytest.raises(limpet.ClusterError):
        await worker.call(task)
    assert worker.events == ["load a1", "save a1", "close a1"]
    for worker.stale, remaining in [([], {"a": 1}), (["a"], {})]:
        await worker.instances.sweep_idle()
        assert worker.instances._fences.by_key() == remaining


async def test_rescued_instance_stays_and_is_saved_again_after_a_call() -> None:
    worker = Worker()
    for run_id in "first", "second":
        await worker.call(Task("a", 1, run_id=run_id))
        assert not worker.instances.has_nothing_to_lose
        await asyncio.wait(worker.instances.start_rescues())
        await worker.call(Task("a", 1, run_id=run_id))  # a repeated call doesn't run again
        assert worker.instances.has_nothing_to_lose and not worker.instances.start_rescues()
    await worker.instances.close_all()
    assert (worker.events, worker.instances.unsaved) == (["load a1", "save a1", "save a1", "close a1"], 0)


async def test_each_failed_save_renews_the_fence() -> None:
    worker = Worker()
    for fence in 1, 1, 11:
        await cancel_during_save(worker, Task("a", fence))
    for fence in 1, 11, 21, 31:
        await worker.call(Task("a", fence))
    failures = [f"{hook} a{fence}" for fence in (1, 11, 21) for hook in ("load", "save", "close")]
    assert worker.events == [*failures, "load a31"]


async def test_all_instances_are_rescued_although_only_100_are_saved_at_once() -> None:
    worker, may_end = Worker(), asyncio.Event()
    keys = [f"{number}-" for number in range(250)]
    for key in keys:
        await worker.call(Task(key, 1))
    worker.events.clear()
    worker.while_saving = may_end.wait
    rescues = worker.instances.start_rescues()
    for _ in range(10):
        await asyncio.sleep(0)
    assert (len(worker.events), worker.instances.start_rescues()) == (100, rescues)
    may_end.set()
    await asyncio.wait(rescues)
    assert sorted(worker.events) == sorted(f"save {key}1" for key in keys)
    assert worker.instances.has_nothing_to_lose


@pytest.mark.parametrize(("fence", "is_cancelled"), [(1, False), (2, True)])
async def test_higher_fence_cancels_the_attempt_that_holds_the_key(fence: int, is_cancelled: bool) -> None:
    worker, older, meeting = Worker(), Task("a", 1), asyncio.Barrier(2)

    async def hang() -> None:
        await meeting.wait()
        await meeting.wait()

    worker.while_saving = hang
    hanging = asyncio.create_task(worker.call(older, "commit"))
    await meeting.wait()
    newer = asyncio.create_task(worker.call(Task("a", fence)))
    await asyncio.sleep(0)
    assert older.is_cancelled == is_cancelled
    await asyncio.gather(meeting.wait(), hanging, newer)
