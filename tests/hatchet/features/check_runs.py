"""Checks of the clients for runs, logs and metrics, and the sample runs that they read."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from uuid import uuid4

from harness import PATIENCE, Scene, checks, eventually, has, raises, same
from hatchet_sdk import (
    BulkCancelReplayOptions,
    CancelledRunError,
    FailedTaskRunExceptionGroup,
    NotFoundError,
    RunFilter,
    TaskMetrics,
)
from hatchet_sdk.clients.rest.exceptions import ApiException
from worker import HOUR, Order

# The sample runs in the order of their creation: name, workflow, behavior and status. The input n is the index.
SAMPLES = (
    ("completed", "sample", "talk", "COMPLETED"),
    ("failed", "sample", "fail", "FAILED"),
    ("running", "sample", "hang", "RUNNING"),
    ("cancelled", "sample", "hang", "CANCELLED"),
    ("parent", "sample", "spawn", "COMPLETED"),
    ("queued", "unserved", "complete", "QUEUED"),
    ("evicted", "durable", "hang", "RUNNING"),
    ("completed graph", "graph", "complete", "COMPLETED"),
    ("failed graph", "graph", "fail", "FAILED"),
    ("running graph", "graph", "hang", "RUNNING"),
)
TIMEOUT = timedelta(seconds=PATIENCE)

Action = Callable[..., object]


def start_samples(s: Scene) -> None:
    for workflow in (s.flows.unserved, s.flows.limited):
        s.hatchet._admin_client.put_workflow(workflow._to_proto())
    for n, (name, workflow, do, _) in enumerate(SAMPLES):
        metadata = {"sample": s.name, "name": f"{s.name} {name}"}
        ref = getattr(s.flows, workflow).run(Order(do=do, n=n), additional_metadata=metadata, wait_for_result=False)
        s.run_ids[name] = ref.workflow_run_id


def await_samples(s: Scene) -> None:
    s.await_status(s.run_ids["cancelled"], "RUNNING")
    s.hatchet.runs.cancel(s.run_ids["cancelled"])
    for name, _, _, status in SAMPLES:
        eventually(name, lambda name=name, status=status: s.hatchet.runs.get(s.run_ids[name]).run.status == status)
    eventually("the eviction", lambda: s.hatchet.runs.get_task_run(s.run_ids["evicted"]).is_evicted)


def expected_output(n: int) -> dict[str, object]:
    """Returns the output of the sample run with the index n."""
    _, workflow, _, status = SAMPLES[n]
    if status != "COMPLETED":
        return {}
    return {"first": {"n": n}, "second": {"n": n}, "skipped": {"skipped": True}} if workflow == "graph" else {"n": n}


@checks("runs", "get", "get_status", "get_details", "get_result")
def runs_in_each_state(s: Scene) -> None:
    for n, (name, workflow, do, status) in enumerate(SAMPLES):
        run_id, order, is_done = s.run_ids[name], {"do": do, "n": n}, status not in ("QUEUED", "RUNNING")
        metadata = {"sample": s.name, "name": f"{s.name} {name}"}
        run = s.runs.get(run_id).run
        has(run, status=status, input=order, output=expected_output(n), additional_metadata=metadata)
        has(run, tenant_id=s.hatchet.tenant_id, workflow_id=getattr(s.flows, workflow).get_id())
        same(
            (run.metadata.id, run.started_at is None, run.finished_at is None), (run_id, name == "queued", not is_done)
        )
        same("no paper" in (run.error_message or ""), status == "FAILED")
        same(s.runs.get_status(run_id), status)
        same(s.runs.get_result(run_id), expected_output(n))
        details = s.runs.get_details(run_id)
        has(details, status=status, done=is_done, input=order, additional_metadata=metadata)
        task = details.task_runs["first" if workflow == "graph" else f"{s.name}-{workflow}"]
        has(task, status=status, is_evicted=name == "evicted", output={"n": n} if status == "COMPLETED" else None)

    graph = s.runs.get(s.run_ids["completed graph"])
    same({item.task_name: len(item.children_step_ids) for item in graph.shape}, {"first": 2, "second": 0, "skipped": 0})
    same(sorted(task.status for task in s.runs.get(s.run_ids["failed graph"]).tasks), ["CANCELLED"] * 2 + ["FAILED"])
    events = s.runs.get(s.run_ids["completed"]).task_events
    same([event.event_type.value for event in events], ["QUEUED", "ASSIGNED", "STARTED", "FINISHED"])
    raises(NotFoundError, lambda: s.runs.get(str(uuid4())))


@checks("runs", "get_task_run")
def task_runs_in_each_state(s: Scene) -> None:
    for n, (name, workflow, do, status) in enumerate(SAMPLES):
        task_id = s.hatchet.runs.get(s.run_ids[name]).tasks[0].task_external_id
        task = s.runs.get_task_run(task_id)
        has(task, id=task_id, workflow_run_id=s.run_ids[name], workflow_name=f"{s.name}-{workflow}", type="TASK")
        has(task, status=status, input={"do": do, "n": n}, output={"n": n} if status == "COMPLETED" else {})
        has(task, attempt=1, retry_count=0, is_durable=workflow == "durable", is_evicted=name == "evicted")
        has(task, idempotency_key=f"{s.name}{n}" if name == "queued" else None)
        has(task, num_spawned_children=int(name == "parent"))
        same(task.duration is None, status in ("QUEUED", "RUNNING"))


@checks("runs", "list")
def lists_of_runs(s: Scene) -> None:
    names = {run_id: name for name, run_id in s.run_ids.items()}
    workflows = [getattr(s.flows, name).get_id() for name in ("sample", "unserved", "durable", "graph")]

    def listed(**conditions: object) -> list[str]:
        runs = s.runs.list(**{"additional_metadata": {"sample": s.name}, "workflow_ids": workflows, **conditions})
        return [names[run.workflow_run_id] for run in runs]

    newest_first = [name for name, _, _, _ in reversed(SAMPLES)]
    same(listed(), newest_first)
    for status in ("QUEUED", "RUNNING", "COMPLETED", "FAILED", "CANCELLED"):
        same(listed(statuses=[status]), [name for name, _, _, own in reversed(SAMPLES) if own == status])
    same(listed(offset=2, limit=3), newest_first[2:5])
    same(listed(workflow_ids=[s.flows.graph.get_id()]), newest_first[:3])
    same(listed(additional_metadata={"name": f"{s.name} failed"}), ["failed"])
    same(listed(until=datetime.now(UTC) - HOUR), [])
    same(listed(only_tasks=True, statuses=["CANCELLED"]), ["failed graph", "failed graph", "cancelled"])
    same(listed(worker_id=s.worker_id, statuses=["FAILED", "QUEUED"]), ["failed graph", "failed"])

    [child] = s.runs.list(parent_task_run_id=s.run_ids["parent"])
    has(child, parent_task_run_id=s.run_ids["parent"], status="COMPLETED", output={"n": 5})
    [graph] = s.runs.list(additional_metadata={"name": f"{s.name} completed graph"}, include_payloads=False)
    has(graph, type="DAG", input={}, output={})
    same([task.status for task in graph.children], ["COMPLETED"] * 3)


@checks("runs", "get_run_ref", "subscribe_to_stream")
def results_and_streams_of_runs(s: Scene) -> None:
    completed = s.runs.get_run_ref(s.run_ids["completed"])
    same(completed.result(TIMEOUT), {f"{s.name}-sample": {"n": 0}})
    same(s.wait(completed.aio_result()), {f"{s.name}-sample": {"n": 0}})
    raises(FailedTaskRunExceptionGroup, lambda: s.runs.get_run_ref(s.run_ids["failed"]).result(TIMEOUT))
    raises(CancelledRunError, lambda: s.runs.get_run_ref(s.run_ids["cancelled"]).result(TIMEOUT))
    same(s.read(s.runs.subscribe_to_stream(s.run_ids["completed"])), ["one", "two", "three"])


@checks("logs", "list")
def logs(s: Scene) -> None:
    def messages(**conditions: object) -> list[str]:
        return [line.message for line in s.logs.list(s.run_ids["completed"], **conditions)]

    eventually("the log lines", lambda: len(messages()) == 3)
    same(messages(), ["one", "two", "three"])
    same(messages(limit=2), ["one", "two"])
    same((messages(since=datetime.now(UTC) + HOUR), messages(until=datetime.now(UTC) - HOUR)), ([], []))
    has(s.logs.list(s.run_ids["completed"])[0], task_external_id=s.run_ids["completed"], attempt=1)
    same(s.logs.list(s.run_ids["queued"]), [])


@checks("metrics", "get_task_metrics")
def counts_of_runs(s: Scene) -> None:
    def counts(cancelled: int = 0, completed: int = 0, failed: int = 0, running: int = 0) -> TaskMetrics:
        return TaskMetrics(cancelled=cancelled, completed=completed, failed=failed, queued=0, running=running)

    sample, graph = [s.flows.sample.get_id()], [s.flows.graph.get_id()]
    same(s.metrics.get_task_metrics(workflow_ids=sample), counts(cancelled=1, completed=2, failed=1, running=1))
    same(s.metrics.get_task_metrics(workflow_ids=graph), counts(completed=1, failed=1, running=1))
    same(s.metrics.get_task_metrics(parent_task_run_id=s.run_ids["parent"]), counts(completed=1))
    same(s.metrics.get_task_metrics(until=datetime.now(UTC) - HOUR), counts())
    same(s.metrics.get_task_metrics(workflow_ids=[s.flows.unserved.get_id()]).queued, 2)  # one from a schedule


@checks("metrics", "get_queue_metrics", "get_task_stats", "scrape_tenant_prometheus_metrics")
def queues(s: Scene) -> None:
    unserved = s.flows.unserved.name
    same(s.metrics.get_queue_metrics()[f"{unserved}:{unserved}"], 2)
    stats = s.metrics.get_task_stats()
    has(stats[unserved], running=None)
    has(stats[unserved].queued, total=2, queues={f"{unserved}:{unserved}": 2})
    same((stats[s.flows.sample.name].running.total, stats[s.flows.sample.name].queued), (1, None))
    lines = s.metrics.scrape_tenant_prometheus_metrics().splitlines()
    depths = [line.split()[-1] for line in lines if line.startswith("limpet_queue_depth") and unserved in line]
    same(sum(map(int, depths)), 2)  # one series for each reason


@checks("runs", "create")
def creation_of_runs(s: Scene) -> None:
    run = s.runs.create(s.flows.spare.name, {"n": 3}, additional_metadata={"team": "red"}, priority="HIGH").run
    has(run, input={"n": 3}, additional_metadata={"team": "red"}, workflow_id=s.flows.spare.get_id())
    has(s.await_status(run.metadata.id, "COMPLETED"), output={"n": 3})
    raises(ApiException, lambda: s.runs.create("unknown", {}), "unknown")


def start_spare_runs(s: Scene, do: str, status: str) -> tuple[list[str], dict[str, str]]:
    """Starts three runs, and waits for their status. Returns their IDs, and metadata that only the first two have."""
    metadata = {"group": str(uuid4())}
    runs = [
        s.hatchet.runs.create(s.flows.spare.name, {"do": do}, additional_metadata=m) for m in (metadata, metadata, {})
    ]
    return [s.await_status(run.run.metadata.id, status).id for run in runs], metadata


def selections(in_chunks: Action, bulk: Action, single: Action) -> list[Action]:
    """Returns four ways to cancel or replay the first two runs of start_spare_runs."""
    since = datetime.now(UTC) - HOUR
    return [
        lambda ids, _: [single(run_id) for run_id in ids[:2]],
        lambda ids, _: bulk(BulkCancelReplayOptions(ids=ids[:2])),
        lambda _, m: bulk(BulkCancelReplayOptions(filters=RunFilter(since=since, additional_metadata=m))),
        lambda _, m: in_chunks(additional_metadata=m, chunk_size=1, delay_between_chunks=timedelta()),
    ]


@checks("runs", "cancel", "bulk_cancel", "bulk_cancel_by_filters_in_chunks")
def cancellations(s: Scene) -> None:
    for cancel in selections(s.runs.bulk_cancel_by_filters_in_chunks, s.runs.bulk_cancel, s.runs.cancel):
        ids, metadata = start_spare_runs(s, "hang", "RUNNING")
        cancel(ids, metadata)
        same([s.hatchet.runs.get_status(run_id) for run_id in ids], ["CANCELLED", "CANCELLED", "RUNNING"])
    s.runs.cancel(s.run_ids["completed"])
    same(s.hatchet.runs.get_status(s.run_ids["completed"]), "COMPLETED")


@checks("runs", "replay", "bulk_replay", "bulk_replay_by_filters_in_chunks")
def replays(s: Scene) -> None:
    for replay in selections(s.runs.bulk_replay_by_filters_in_chunks, s.runs.bulk_replay, s.runs.replay):
        ids, metadata = start_spare_runs(s, "fail once", "FAILED")
        replay(ids, metadata)
        for run_id in ids[:2]:
            has(s.await_status(run_id, "COMPLETED", attempt=2), output={"n": 0}, error_message=None)
        has(s.hatchet.runs.get_task_run(ids[2]), status="FAILED", attempt=1)


@checks("runs", "reset_durable_task")
def reset_of_a_durable_task(s: Scene) -> None:
    run_id = s.flows.durable.run(Order(), wait_for_result=False).workflow_run_id
    before = s.await_status(run_id, "COMPLETED").output["now"]
    has(s.runs.reset_durable_task(run_id, node_id=1, branch_id=1), task_external_id=run_id, node_id=1, branch_id=2)
    after = s.await_status(run_id, "COMPLETED", attempt=2).output["now"]
    assert after != before, "the task has used the time from its first branch"


@checks("stubs", "workflow", "task")
def stubs(s: Scene) -> None:
    task = s.stubs.task(name=s.flows.spare.name, input_validator=Order, output_validator=Order)
    same(s.wait(task.aio_run(Order(n=4))), Order(n=4))
    workflow = s.stubs.workflow(name=s.flows.spare.name, input_validator=Order)
    same(s.wait(workflow.aio_run(Order(n=5))), {s.flows.spare.name: {"n": 5}})
