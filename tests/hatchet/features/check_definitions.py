"""Checks of the clients for workflows, workers, rate limits, expressions and the tenant."""

import platform
from datetime import UTC, datetime
from functools import partial
from importlib.metadata import version
from uuid import uuid4

import grpc
from harness import Scene, checks, eventually, has, raises, same
from hatchet_sdk import DynamicDagTask, NotFoundError
from hatchet_sdk.connection import new_conn
from hatchet_sdk.contracts.dispatcher_pb2 import WorkerListenRequest, WorkerRegisterRequest
from hatchet_sdk.contracts.dispatcher_pb2_grpc import DispatcherStub
from worker import HOUR, NEW_YEAR, PASSES, STRATEGIES, Order, declare


@checks("workflows", "get", "list", "get_version")
def workflows(s: Scene) -> None:
    graph = s.workflows.get(s.flows.graph.get_id())
    has(graph, name=s.flows.graph.name, description="three tasks", is_paused=False, tenant_id=s.hatchet.tenant_id)
    same(s.workflows.list(workflow_name=graph.name), [graph])
    same(s.workflows.list(workflow_name="unknown"), [])
    everything = s.workflows.list()
    assert graph in everything
    same(s.workflows.list(offset=2, limit=3), everything[2:5])

    latest = s.workflows.get_version(graph.metadata.id)
    has(latest, version="v7", workflow_id=graph.metadata.id, workflow=graph, v1_concurrency=[], default_priority=1)
    same((latest.triggers.events, latest.triggers.crons), ([], []))
    same(set(latest.input_json_schema["properties"]), {"do", "n"})
    tasks = {task.readable_id: task for task in latest.jobs[0].steps}
    has(tasks["second"], parents=[tasks["first"].metadata.id], action=f"{graph.name}:second", is_durable=False)
    same(s.workflows.get_version(graph.metadata.id, version=graph.versions[0].metadata.id), latest)
    has(s.workflows.get_version(s.flows.durable.get_id()).jobs[0].steps[0], is_durable=True)

    limited = s.workflows.get_version(s.flows.limited.get_id())
    has(limited, sticky="HARD", default_priority=3)
    same([event.event_key for event in limited.triggers.events], ["paid", "sent"])
    same([cron.cron for cron in limited.triggers.crons], [NEW_YEAR])
    limits = [(limit.limit_strategy.value, limit.max_runs, limit.expression) for limit in limited.v1_concurrency]
    same(limits, [(strategy, i + 1, "input.do") for i, strategy in enumerate(STRATEGIES)])


@checks("workflows", "pause", "unpause")
def paused_workflows(s: Scene) -> None:
    workflow_id = s.flows.spare.get_id()
    paused = s.workflows.pause(workflow_id, HOUR, paused_workflow_scheduled_run_queue_behavior="DROP")
    has(paused, is_paused=True, paused_workflow_cron_run_queue_behavior="QUEUE")
    has(paused, paused_workflow_scheduled_run_queue_behavior="DROP")
    same(s.hatchet.workflows.get(workflow_id), paused)
    run_id = s.flows.spare.run(Order(), wait_for_result=False).workflow_run_id
    dropped = s.hatchet.scheduled.create(paused.name, datetime.now(UTC), input={}, additional_metadata={}).id
    eventually("the dropped run", lambda: s.hatchet.scheduled.get(dropped).workflow_run_status == "CANCELLED")
    same(s.hatchet.runs.get_status(run_id), "QUEUED")

    has(s.workflows.unpause(workflow_id), is_paused=False, paused_workflow_cron_run_queue_behavior=None)
    s.await_status(run_id, "COMPLETED")


@checks("workflows", "delete")
def deleted_workflows(s: Scene) -> None:
    workflow = declare(s.hatchet, f"{s.name}-deleted").sample
    workflow_id = s.hatchet._admin_client.put_workflow(workflow._to_proto()).workflow_id
    run_id = workflow.run(Order(), wait_for_result=False).workflow_run_id
    s.workflows.delete(workflow_id)
    raises(NotFoundError, lambda: s.hatchet.workflows.get(workflow_id))
    has(s.hatchet.runs.get_task_run(run_id), workflow_id=workflow_id, workflow_name=workflow.name)


@checks("workers", "get", "list", "pause", "unpause")
def active_and_paused_workers(s: Scene) -> None:
    worker = s.workers.get(s.worker_id)
    has(worker, name="features", status="ACTIVE", type="SELFHOSTED")
    has(worker.runtime_info, language="PYTHON", sdk_version=version("hatchet-sdk"), os="linux")
    has(worker.runtime_info, language_version=platform.python_version())
    same({label.key: label.value for label in worker.labels}, {"zone": "eu", "memory": "64"})
    same({name: slots.limit for name, slots in worker.slot_config.items()}, {"default": 50, "durable": 10})
    served = {(w.name, w.get_id()) for name in PASSES for w in declare(s.hatchet, name).served()}
    same({(workflow.name, workflow.id) for workflow in worker.registered_workflows}, served)
    [slot] = [slot for slot in worker.slots if slot.workflow_run_id == s.run_ids["running"]]
    has(slot, status="RUNNING", action_id=f"{s.flows.sample.name}:{s.flows.sample.name}")
    [row] = [row for row in s.workers.list() if row.metadata.id == s.worker_id]
    has(row, status="ACTIVE", labels=worker.labels, runtime_info=worker.runtime_info, actions=worker.actions)

    has(s.workers.pause(s.worker_id), status="PAUSED")
    run_id = s.flows.spare.run(Order(), wait_for_result=False).workflow_run_id
    same((s.workers.get(s.worker_id).status, s.hatchet.runs.get_status(run_id)), ("PAUSED", "QUEUED"))
    has(s.workers.unpause(s.worker_id), status="ACTIVE")
    s.await_status(run_id, "COMPLETED")
    raises(NotFoundError, lambda: s.workers.get(str(uuid4())))


@checks("workers", "get", "list")
def inactive_workers(s: Scene) -> None:
    """The worker is only a connection. It has no tasks, and reports nothing about its SDK."""
    token = [("authorization", f"bearer {s.hatchet.config.token}")]
    with new_conn(s.hatchet.config, False) as channel:
        dispatcher = DispatcherStub(channel)
        worker_id = dispatcher.Register(WorkerRegisterRequest(worker_name="bare"), metadata=token).worker_id
        has(s.workers.get(worker_id), status="INACTIVE", registered_workflows=[], last_listener_established=None)
        stream = dispatcher.ListenV2(WorkerListenRequest(worker_id=worker_id), metadata=token)
        worker = eventually("the stream", lambda: (w := s.workers.get(worker_id)).status == "ACTIVE" and w)
        same((worker.runtime_info.language, worker.last_listener_established is None), (None, False))
        stream.cancel()
    eventually("the end of the stream", lambda: s.workers.get(worker_id).status == "INACTIVE")
    same([row.status for row in s.workers.list() if row.metadata.id == worker_id], ["INACTIVE"])


@checks("rate_limits", "put", "list", "pause")
def rate_limits(s: Scene) -> None:
    a, b = f"{s.name}-a", f"{s.name}-b"
    s.rate_limits.put(a, 3)
    s.rate_limits.put(a, 7, duration="HOUR")
    s.rate_limits.put(b, 5)

    def listed(**order: object) -> list[tuple[str, int, int, str]]:
        return [(x.key, x.limit_value, x.value, x.window) for x in s.rate_limits.list(search=f"{s.name}-", **order)]

    rows = [(a, 7, 7, "1 HOUR"), (b, 5, 5, "1 SECOND")]
    same(listed(), rows)
    same(listed(order_by_field="limit_value", order_by_direction="asc"), rows[::-1])
    same(listed(order_by_field="key", order_by_direction="desc", offset=1, limit=1), rows[:1])

    until = datetime.now(UTC) + HOUR
    paused_until = s.rate_limits.pause(a, until)
    same(paused_until, until)
    same(s.rate_limits.pause(a, until - HOUR / 2), paused_until)  # a shorter pause doesn't end a longer one
    same([x.paused_until for x in s.rate_limits.list(search=f"{s.name}-")], [paused_until, None])


@checks("cel", "debug")
def expressions(s: Scene) -> None:
    expression = "input.n == payload.n && additional_metadata.team == 'red'"
    for n, want in ((1, True), (2, False)):
        got = s.cel.debug(expression, {"n": n}, additional_metadata={"team": "red"}, filter_payload={"n": 1})
        has(got.result, status="success", output=want)
    for broken, text in (("input.missing == 1", "missing"), ("1 +", "")):
        result = s.cel.debug(broken, {}).result
        assert result.status == "failure" and result.error and text in result.error, result


@checks("tenant", "get")
def tenant(s: Scene) -> None:
    got = s.tenant.get()
    [own] = s.cluster.ask("tenant", "list")
    same((got.metadata.id, got.name, got.version), (s.hatchet.tenant_id, own["name"], "V1"))


@checks("webhooks", "create_outbound", "list_outbound", "delete_outbound")
def unsupported_features(s: Scene) -> None:
    """A feature that Limpet lacks must end with an error that names it."""
    hook = {"destination_url": "http://127.0.0.1:1", "subscriptions": ["task-completed"], "signing_secret": "s" * 32}
    create = partial(s.webhooks.create_outbound, "out", workflow_id=s.flows.graph.get_id(), **hook)
    for call in (create, s.webhooks.list_outbound, partial(s.webhooks.delete_outbound, "out")):
        raises(NotFoundError, call, "Limpet doesn't support outbound webhooks")
    dag = s.hatchet.dynamic_dag(name="dynamic", tasks=[DynamicDagTask(s.flows.sample)])
    raises(grpc.RpcError, dag.create, "CreateDynamicDag is not supported")
    raises(grpc.RpcError, partial(s.hatchet.dynamic_dags.get, str(uuid4()), tasks=[]), "GetDynamicDag is not supported")
