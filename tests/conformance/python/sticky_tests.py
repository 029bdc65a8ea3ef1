"""Promises about runs on workers without faults."""

import asyncio
import itertools
import re
import time
from collections.abc import Awaitable, Callable
from typing import Any

import grpc
import snippet
from declarations import FAILURES, FamilyInput, LimitInput, RefusedInput, SlotInput, Workflows
from evidence import Line, executions
from hatchet_sdk.connection import new_conn
from hatchet_sdk.contracts.dispatcher_pb2 import WorkerRegisterRequest
from hatchet_sdk.contracts.dispatcher_pb2_grpc import DispatcherStub
from hatchet_sdk.utils.api_auth import create_authorization_header
from testbed import Testbed, one_line
from versions import IS_SDK_1


async def times(count: int, call: Callable[[int], Awaitable[None]]) -> None:
    await asyncio.gather(*(call(number) for number in range(count)))


def places(lines: list[Line]) -> str:
    return ", ".join(f"{line.task}#{line.attempt} on {line.name}" for line in lines)


def together(lines: list[Line]) -> bool:
    """Reports whether all tasks ran in one worker process and got the same worker id."""
    return len({(line.name, line.worker) for line in lines}) == 1 and lines[0].worker != ""


class StickyTests:
    def __init__(self, testbed: Testbed, workflows: Workflows) -> None:
        self._testbed = testbed
        self._results = testbed.results
        self._workflows = workflows

    async def round(self, runs: int, fan_outs: int, slot_runs: int) -> None:
        beside = [
            asyncio.create_task(self._one_slot(slot_runs)),
            asyncio.create_task(times((runs + 1) // 2, lambda _: self._refusals())),
        ]
        await asyncio.gather(self._dags("soft", runs), self._dags("hard", runs))
        await asyncio.gather(times(runs, self._retry), self._snippet(runs), self._limit(runs), self._newest())
        for way in ("run", "runmany"):
            promise = f"child-on-parents-worker-{way}"
            await times(runs, lambda _, way=way, promise=promise: self._family(way, 2, promise))  # type: ignore[misc]
        await self._webhook()
        # One parent at a time, because a worker doesn't have enough slots for two.
        for _ in range(fan_outs):
            await self._family("runmany", 100, "fan-out-100")
        await asyncio.gather(*beside)

    async def _dags(self, strategy: str, runs: int) -> None:
        workflow = getattr(self._workflows, strategy)
        promise = f"{strategy}-same-worker"

        async def one(_: int) -> None:
            ended = await self._testbed.execute(lambda: workflow.aio_run(wait_for_result=False))
            if ended.answer is None:
                self._results.miss(promise, f"run {ended.run or '(not acknowledged)'}: {ended.error}")
                return
            lines = self._testbed.start_lines(ended.run)
            ids = [ended.answer.get(task, {}).get("worker", "") for task in ("left", "right", "join")]
            whole = {line.task for line in lines} == {"left", "right", "join"}
            self._results.check(promise, whole and together(lines), f"run {ended.run}: {places(lines)}", ids[0])
            same = len(set(ids)) == 1 and ids[0] != "" and {line.worker for line in lines} == set(ids)
            self._results.check("worker-id-equal-in-all-tasks", same, f"run {ended.run} answered {ids}")
            roots = [line for line in lines if line.task != "join"]
            ok = len(roots) > 1 and together(roots)
            self._results.check("parallel-tasks-on-same-worker", ok, f"run {ended.run}: {places(roots)}", ids[0])

        await times(runs, one)

    async def _limit(self, runs: int) -> None:
        """Starts runs with the same key together. They must run one after the other."""
        promise, given = "limit-kept", LimitInput(key=str(time.monotonic_ns()))
        ended = await asyncio.gather(
            *(
                self._testbed.execute(lambda: self._workflows.limited.aio_run(given, wait_for_result=False))
                for _ in range(runs)
            )
        )
        spans = []
        for one in ended:
            if one.answer is None:
                self._results.miss(promise, f"run {one.run or '(not acknowledged)'}: {one.error}")
                continue
            # Use the times that the tasks recorded. The result arrives later: the next run may start before the SDK has
            # received the answer to its report.
            at = [line.at for line in executions(self._testbed.lines()) if line.run == one.run]
            spans.append((min(at), max(at), one.run))
        spans.sort()
        for before, after in itertools.pairwise(spans):
            text = f"run {after[2]} began {before[1] - after[0]:.3f} s before run {before[2]} had ended"
            self._results.check(promise, after[0] >= before[1], text)

    async def _newest(self) -> None:
        """Starts runs with the same key, each during the previous one. Only the last run must complete."""
        promise, given = "limit-cancels-older-runs", LimitInput(key=str(time.monotonic_ns()))
        waits = []
        for _ in range(3):
            waits.append(
                asyncio.create_task(
                    self._testbed.execute(lambda: self._workflows.latest.aio_run(given, wait_for_result=False))
                )
            )
            await asyncio.sleep(0.7)
        *older, newest = await asyncio.gather(*waits)
        if newest.answer is None:
            self._results.miss(promise, f"the newest run {newest.run}: {newest.error}")
            return
        for one, after in itertools.pairwise([*older, newest]):
            if one.answer is not None and await asyncio.to_thread(self._over_before, one.run, after.run):
                self._results.miss(promise, f"run {one.run} was over before the next was started")
                continue
            told = one.answer is None and await asyncio.to_thread(self._was_displaced, one.run, one.error)
            self._results.check(promise, told, f"the older run {one.run} gave {one.answer or one.error}")

    def _was_displaced(self, run: str, error: str) -> bool:
        """Reports whether a limit has cancelled a run. The SDK 2 raises CancelledRunError, which has no reason."""
        if IS_SDK_1:
            return "DISPLACED_BY_LIMIT" in error
        return error.startswith("CANCELLED") and "DISPLACED_BY_LIMIT" in str(self._testbed.show(run))

    def _over_before(self, run: str, other: str) -> bool:
        """Reports whether a run had ended when another one was created.

        This happens if an election delays the trigger.
        """
        ended, created = self._testbed.show(run)["run"]["finished_ms"], self._testbed.show(other)["run"]["created_ms"]
        return int(ended) <= int(created)

    async def _retry(self, number: int) -> None:
        promise = "retries-stay-on-worker"
        workflow = self._workflows.flaky_hard if number % 2 else self._workflows.flaky_soft
        ended = await self._testbed.execute(lambda: workflow.aio_run(wait_for_result=False))
        lines = self._testbed.start_lines(ended.run)
        # Attempts on another worker break the promise, even if the run failed.
        if ended.answer is None and (not lines or together(lines)):
            self._results.miss(promise, f"run {ended.run}: {ended.error}")
            return
        attempts = sum(1 for line in lines if line.task == "flaky")
        ok = attempts > FAILURES and together(lines)
        self._results.check(promise, ok, f"run {ended.run}: {places(lines)}", lines[0].worker if lines else None)

    async def _family(self, way: str, count: int, promise: str) -> None:
        given = FamilyInput(way=way, count=count)
        ended = await self._testbed.execute(lambda: self._workflows.parent.aio_run(given, wait_for_result=False))
        if ended.answer is None:
            self._results.miss(promise, f"run {ended.run}: {ended.error}")
            return
        answer = ended.answer["spawn"]
        here = answer["children"].count(answer["worker"])
        ok = here == count == len(answer["children"])
        text = f"{here} of {len(answer['children'])} children on the parent's worker"
        self._results.check(promise, ok, text, answer["worker"])

    async def _snippet(self, runs: int) -> None:
        """The example ignores the child's answer, so the child's worker comes from `limpet run get`."""
        ended = await asyncio.gather(
            *(
                self._testbed.execute(lambda: snippet.sticky_workflow.aio_run(wait_for_result=False))
                for _ in range(runs)
            )
        )
        await asyncio.to_thread(self._check_snippet, ended)

    def _check_snippet(self, all_ended: list[Any]) -> None:
        ask = self._testbed.cluster.ask
        children = {
            run.get("parent_task_run"): run["id"]
            for run in ask("run", "list", "--workflow", "StickyChildWorkflow", "--limit", "1000")
        }
        for ended in all_ended:
            if ended.answer is None:
                self._results.miss("snippet", f"run {ended.run}: {ended.error}")
                continue
            own = [ended.answer.get(task, {}).get("worker") for task in ("step1a", "step1b", "step2")]
            step2 = next(task["id"] for task in self._testbed.show(ended.run)["tasks"] if task["name"] == "step2")
            if step2 not in children:
                self._results.miss("snippet", f"run {ended.run}: its child is not listed")
                continue
            output = self._testbed.show(children[step2])["tasks"][0].get("output") or "{}"
            found = re.search('"worker": ?"([^"]*)"', output)
            own.append(found[1] if found else None)
            ok = len(set(own)) == 1 and bool(own[0])
            self._results.check("snippet", ok, f"step1a, step1b, step2 and the child on {own}", own[0])

    async def _refusals(self) -> None:
        await asyncio.gather(
            self._refusal("child-refused-without-strategy", "plain", "strateg"),
            self._refusal("child-refused-not-registered", "absent", "regist"),
        )

    async def _refusal(self, promise: str, kind: str, expected: str) -> None:
        given = RefusedInput(kind=kind)
        ended = await self._testbed.execute(lambda: self._workflows.refused.aio_run(given, wait_for_result=False))
        if ended.answer is None:
            self._results.miss(promise, f"run {ended.run}: {ended.error}")
            return
        for way in ("run", "runmany"):
            text = ended.answer["spawn"][way]
            if text and not re.search(expected, text, re.IGNORECASE):
                self._results.miss(promise, f"{way}: {text}")
                continue
            self._results.check(promise, text != "", f"{way}: not refused")
            if text:
                self._results.note(promise, f"{way}: {text}")
        name = f"conform-python-{kind}"
        created = await asyncio.to_thread(self._testbed.cluster.ask, "run", "list", "--workflow", name)
        if created:
            self._results.check(promise, False, f"{len(created)} runs of {name} were created")

    async def _webhook(self) -> None:
        """Makes the registration call of a webhook worker over the SDK's gRPC channel."""
        promise = "webhook-worker-refused"
        config = snippet.hatchet.config
        request = WorkerRegisterRequest(
            worker_name="webhook",
            actions=["conform-python-child:where"],
            slots=1,
            webhook_id="5d3fb4d7-6b6f-4c1a-9d0e-2f1f0a7c9b11",
        )
        channel = new_conn(config, True)
        try:
            metadata = create_authorization_header(config.token)
            await DispatcherStub(channel).Register(request, timeout=10, metadata=metadata)
            self._results.check(promise, False, "a worker with a webhook id was registered")
        except grpc.aio.AioRpcError as err:
            text = err.details() or one_line(err)
            if "webhook" in text.lower():
                self._results.check(promise, True, "")
                self._results.note(promise, f"{err.code().name}: {text}")
            else:
                self._results.miss(promise, text)
        finally:
            await channel.close()

    async def _one_slot(self, runs: int) -> None:
        """Starts parents that wait for their sticky child on a worker with one slot."""
        promise = "parent-on-worker-with-one-slot"
        numbers = iter(range(runs))
        stuck = 0

        async def lane() -> None:
            nonlocal stuck
            for number in numbers:
                # A blocked parent keeps the only slot, so stop after two.
                if stuck == 2:
                    return
                hard = number % 2 == 0
                what = f"{'HARD' if hard else 'SOFT'} child"
                since = time.monotonic()
                given = SlotInput(hard=hard)
                ended = await self._testbed.execute(
                    lambda: self._workflows.slot_parent.aio_run(given, wait_for_result=False)
                )
                seconds = time.monotonic() - since
                if ended.answer is None:
                    if not ended.run or self._testbed.dropped(ended.run):
                        self._results.miss(promise, ended.error)
                        continue
                    stuck += 1
                    text = f"{what}: run {ended.run} ended after {seconds:.1f} s: {ended.error}"
                    self._results.check(promise, False, text)
                    continue
                answer = ended.answer["spawn"]
                self._check_slot(promise, what, hard, answer)

        await asyncio.gather(lane(), lane())

    def _check_slot(self, promise: str, what: str, hard: bool, answer: dict[str, str]) -> None:
        refused, here = answer["refused"], answer["child"] == answer["worker"]
        if refused and "slot" not in refused.lower():
            self._results.miss(promise, f"{what}: {refused}")
        else:
            text = f"{what} on {answer['child']}, its parent on {answer['worker']}"
            self._results.check(promise, bool(refused) or here or not hard, text)
        how = f"refused: {refused}" if refused else f"done on {'the parent' if here else 'another worker'}"
        self._results.note(promise, f"{what} {how}" + ("'s worker" if here and not refused else ""))
