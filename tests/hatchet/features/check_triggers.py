"""Checks of the clients for scheduled runs, crons, events, filters and webhooks."""

import base64
import hashlib
import hmac
import json
from datetime import UTC, datetime, timedelta
from uuid import uuid4

from harness import Scene, checks, eventually, has, raises, same
from hatchet_sdk import (
    BulkPushEventWithMetadata,
    Event,
    NotFoundError,
    WebhookAPIKeyAuth,
    WebhookBasicAuth,
    WebhookHMACAuth,
)
from hatchet_sdk.clients.rest.exceptions import ApiException
from worker import FAR_FUTURE, HOUR, NEW_YEAR

# The sample schedules in the order of their creation, by the status of their run: workflow and behavior.
SCHEDULES = {
    "COMPLETED": ("spare", "complete"),
    "FAILED": ("spare", "fail"),
    "RUNNING": ("spare", "hang"),
    "CANCELLED": ("spare", "hang"),
    "QUEUED": ("unserved", "complete"),
    "SCHEDULED": ("spare", "complete"),
}


def schedule_samples(s: Scene) -> None:
    for status, (workflow, do) in SCHEDULES.items():
        s.schedule_ids[status] = s.hatchet.scheduled.create(
            getattr(s.flows, workflow).name,
            FAR_FUTURE if status == "SCHEDULED" else datetime.now(UTC),
            input={"do": do, "n": 100},
            additional_metadata={"schedule": s.name},
        ).id


def await_scheduled_samples(s: Scene) -> None:
    def run_of(status: str) -> str:
        return eventually("a scheduled run", lambda: s.hatchet.scheduled.get(s.schedule_ids[status]).workflow_run_id)

    s.hatchet.runs.cancel(run_of("CANCELLED"))
    for status in SCHEDULES.keys() - {"SCHEDULED"}:
        s.await_status(run_of(status), status)


@checks("scheduled", "get", "list")
def scheduled_runs_in_each_state(s: Scene) -> None:
    def listed(**conditions: object) -> list[str]:
        return [row.id for row in s.scheduled.list(additional_metadata={"schedule": s.name}, **conditions)]

    for status, (workflow, do) in SCHEDULES.items():
        got, flow = s.scheduled.get(s.schedule_ids[status]), getattr(s.flows, workflow)
        has(got, workflow_name=flow.name, workflow_id=flow.get_id(), input={"do": do, "n": 100}, method="API")
        if status == "SCHEDULED":
            has(got, trigger_at=FAR_FUTURE, workflow_run_id=None, workflow_run_status=None)
        else:
            run = s.hatchet.runs.get(got.workflow_run_id).run
            has(got, workflow_run_status=status, workflow_run_name=run.display_name)
            has(got, workflow_run_created_at=run.created_at)
        same(s.scheduled.list(additional_metadata={"schedule": s.name}, statuses=[status]), [got])
    ids = list(s.schedule_ids.values())
    same(listed(), ids[::-1])
    same(listed(order_by_field="created_at", order_by_direction="asc", offset=1, limit=2), ids[1:3])
    same(listed(workflow_id=s.flows.unserved.get_id()), [s.schedule_ids["QUEUED"]])


@checks("scheduled", "create", "update", "bulk_update", "delete")
def changes_of_scheduled_runs(s: Scene) -> None:
    made = s.scheduled.create(s.flows.spare.name, FAR_FUTURE, input={"n": 1}, additional_metadata={"a": "b"})
    has(made, trigger_at=FAR_FUTURE, input={"n": 1}, additional_metadata={"a": "b"}, priority="LOW")
    has(s.scheduled.update(made.id, FAR_FUTURE + HOUR), id=made.id, trigger_at=FAR_FUTURE + HOUR)
    started = s.schedule_ids["COMPLETED"]
    raises(ApiException, lambda: s.scheduled.update(started, FAR_FUTURE))

    result = s.scheduled.bulk_update([(made.id, FAR_FUTURE - HOUR), (started, FAR_FUTURE)])
    same((result.updated_ids, [error.id for error in result.errors]), ([made.id], [started]))
    has(s.hatchet.scheduled.get(made.id), trigger_at=FAR_FUTURE - HOUR)
    same(s.scheduled.bulk_update([(str(uuid4()), FAR_FUTURE)]).updated_ids, [])

    s.scheduled.delete(made.id)
    raises(NotFoundError, lambda: s.hatchet.scheduled.get(made.id))


@checks("scheduled", "bulk_delete", "list")
def bulk_deletion_of_scheduled_runs(s: Scene) -> None:
    def create(workflow: str, team: str) -> str:
        return s.hatchet.scheduled.create(workflow, FAR_FUTURE, input={}, additional_metadata={"team": team}).id

    red, blue = [create(s.flows.spare.name, "red") for _ in range(2)], create(s.flows.spare.name, "blue")
    other = create(s.flows.on_event.name, "red")
    result = s.scheduled.bulk_delete(workflow_id=s.flows.spare.get_id(), additional_metadata={"team": "red"})
    same((sorted(result.deleted_ids), result.errors), (sorted(red), []))
    has(s.scheduled.bulk_delete(workflow_id=s.flows.on_event.get_id()), deleted_ids=[other])
    result = s.scheduled.bulk_delete(scheduled_ids=[blue, other])
    same((result.deleted_ids, [error.id for error in result.errors]), ([blue], [other]))

    parent = s.run_ids["parent"]
    [child] = s.scheduled.list(parent_workflow_run_id=parent)
    has(s.scheduled.bulk_delete(parent_workflow_run_id=parent, parent_task_run_id=parent), deleted_ids=[child.id])
    has(s.scheduled.bulk_delete(parent_task_run_id=parent), deleted_ids=[], errors=[])
    raises(ApiException, lambda: s.scheduled.bulk_delete(additional_metadata={}), "filter")


@checks("crons", "create", "get", "list", "delete")
def crons(s: Scene) -> None:
    name, workflow_id = s.flows.limited.name, s.flows.limited.get_id()
    [declared] = s.crons.list(workflow_id=workflow_id)
    has(
        declared, method="DEFAULT", expression=NEW_YEAR, input={"do": "complete", "n": 9}, priority="HIGH", enabled=True
    )
    b = s.crons.create(name, "b", "0 1 1 1 *", input={"n": 1}, additional_metadata={"team": s.name}, priority="MEDIUM")
    has(b, name="b", expression="0 1 1 1 *", input={"n": 1}, additional_metadata={"team": s.name}, priority="MEDIUM")
    has(b, method="API", enabled=True, workflow_id=workflow_id, workflow_name=name)
    a = s.crons.create(name, "a", "@yearly", input={}, additional_metadata={})
    same(s.crons.get(b.id), b)
    same(s.crons.list(workflow_name=name), [a, b, declared])
    same(s.crons.list(workflow_name=name, order_by_field="name", order_by_direction="asc", offset=1, limit=1), [a])
    same(s.crons.list(additional_metadata={"team": s.name}), [b])
    same(s.crons.list(workflow_id=workflow_id, cron_name="a"), [a])

    s.cluster.ask_text("schedule", "pause", b.id)
    has(s.crons.get(b.id), enabled=False)
    s.crons.delete(b.id)
    raises(NotFoundError, lambda: s.crons.get(b.id))
    raises(ApiException, lambda: s.crons.delete(declared.id))
    raises(ApiException, lambda: s.crons.create(name, "c", "0 25 * * *", input={}, additional_metadata={}), "0 25")


def runs_of(s: Scene, event: Event) -> list[str]:
    return [run.workflow_run_id for run in s.hatchet.events.get(event.id).triggered_runs]


@checks("events", "push", "bulk_push", "get", "list")
def events(s: Scene) -> None:
    key, team = f"{s.name}:order", {"team": s.name}
    first = s.events.push(key, {"n": 1}, additional_metadata=team, priority="HIGH")
    has(first, key=key, payload={"n": 1}, additional_metadata=team, scope=None, tenant_id=s.hatchet.tenant_id)
    failed, running, cancelled, ignored = s.events.bulk_push(
        [
            *(BulkPushEventWithMetadata(key=key, payload={"do": do}) for do in ("fail", "hang", "hang")),
            BulkPushEventWithMetadata(key=f"{s.name}:noise", scope="eu"),
        ]
    )
    has(ignored, key=f"{s.name}:noise", scope="eu", payload={})
    s.hatchet.runs.cancel(runs_of(s, cancelled)[0])

    def listed(**conditions: object) -> list[str]:
        return [event.id for event in s.events.list(**{"keys": [key, ignored.key], **conditions})]

    for event, status in ((first, "COMPLETED"), (failed, "FAILED"), (running, "RUNNING"), (cancelled, "CANCELLED")):
        [run_id] = runs_of(s, event)
        s.await_status(run_id, status)
        got = s.events.get(event.id)
        metadata = {**event.additional_metadata, "hatchet__event_id": event.id, "hatchet__event_key": key}
        has(got, id=event.id, key=key, payload=event.payload, additional_metadata=metadata)
        counts = {name: n for name, n in got.workflow_run_summary.to_dict().items() if n}
        same(counts, {status.lower().replace("completed", "succeeded"): 1})
        same([run.id for run in s.hatchet.runs.list(triggering_event_id=event.id)], [run_id])
        same(getattr(s.hatchet.metrics.get_task_metrics(triggering_event_id=event.id), status.lower()), 1)
    has(s.events.get(ignored.id), triggered_runs=[], scope="eu")

    newest_first = [event.id for event in (ignored, cancelled, running, failed, first)]
    same(listed(), newest_first)
    same(listed(offset=1, limit=2), newest_first[1:3])
    same(listed(workflow_ids=[s.flows.on_event.get_id()]), newest_first[1:])
    same(listed(workflow_run_statuses=["COMPLETED", "FAILED"]), [failed.id, first.id])
    same((listed(additional_metadata=team), listed(scopes=["eu"])), ([first.id], [ignored.id]))
    same(listed(event_ids=[running.id]), [running.id])
    same((listed(since=datetime.now(UTC) + HOUR), listed(until=datetime.now(UTC) - timedelta(minutes=10))), ([], []))
    raises(NotFoundError, lambda: s.events.get(str(uuid4())))


@checks("filters", "create", "get", "list", "update", "delete")
def filters(s: Scene) -> None:
    def starts_run(n: int, scope: str) -> bool:
        return runs_of(s, s.hatchet.events.push(f"{s.name}:scoped", {"n": n}, scope=scope)) != []

    workflows = [s.flows.filtered.get_id()]
    [declared] = s.filters.list(workflow_ids=workflows)
    has(declared, scope="declared", expression="true", is_declarative=True)
    made = s.filters.create(workflows[0], "input.n == payload.n", "eu", payload={"n": 1})
    has(made, workflow_id=workflows[0], expression="input.n == payload.n", scope="eu", payload={"n": 1})
    has(made, is_declarative=False)
    same((starts_run(1, "eu"), starts_run(2, "eu")), (True, False))
    same(s.filters.get(made.metadata.id), made)
    same(s.filters.list(workflow_ids=workflows, scopes=["eu"]), [made])
    same(s.filters.list(workflow_ids=workflows, offset=1, limit=1), s.filters.list(workflow_ids=workflows)[1:])

    changed = s.filters.update(made.metadata.id, scope="us", payload={"n": 2})
    has(changed, expression=made.expression, scope="us", payload={"n": 2})
    same((starts_run(2, "us"), starts_run(1, "eu")), (True, False))
    same(s.filters.delete(made.metadata.id), changed)
    raises(NotFoundError, lambda: s.filters.get(made.metadata.id))


@checks("webhooks", "create", "get", "list", "update", "delete")
def webhooks(s: Scene) -> None:
    secret, body = "0123456789abcdef", {"kind": "ping"}
    signature = hmac.new(secret.encode(), json.dumps(body).encode(), hashlib.sha256).hexdigest()
    kinds = {
        "BASIC": (
            WebhookBasicAuth(username="ada", password=secret),
            {"Authorization": "Basic " + base64.b64encode(f"ada:{secret}".encode()).decode()},
        ),
        "API_KEY": (WebhookAPIKeyAuth(header_name="x-key", api_key=secret), {"x-key": secret}),
        "HMAC": (
            WebhookHMACAuth(algorithm="SHA256", encoding="HEX", signature_header_name="x-sig", signing_secret=secret),
            {"x-sig": signature},
        ),
    }

    def receive(name: str, headers: dict[str, str]) -> Event:
        url = f"{s.hatchet.config.server_url}/api/v1/stable/tenants/{s.hatchet.tenant_id}/webhooks/{name}"
        with s.hatchet.webhooks.client() as client:
            response = client.call_api("POST", url, {"Content-Type": "application/json", **headers}, body)
            same(response.status, 200)
            return s.hatchet.events.get(json.loads(response.read())["event"]["metadata"]["id"])

    for kind, (auth, headers) in kinds.items():
        name = f"{s.name}-{kind.lower()}"
        made = s.webhooks.create("GENERIC", name, event_key_expression="input.kind", auth=auth, static_payload={"a": 1})
        has(made, name=name, source_name="GENERIC", auth_type=kind, event_key_expression="input.kind")
        has(made, static_payload={"a": 1}, scope_expression=None, return_event_as_response_payload=True)
        has(receive(name, headers), key="ping", payload={"kind": "ping", "a": 1}, triggering_webhook_name=name)
        same(s.webhooks.get(name), made)
        same(s.webhooks.list(webhook_names=[name], source_names=["GENERIC"]), [made])
        same(s.webhooks.list(source_names=["GITHUB"]), [])

        changed = s.webhooks.update(name, event_key_expression="'pong'", scope_expression="'eu'")
        has(changed, event_key_expression="'pong'", scope_expression="'eu'", static_payload={"a": 1})
        has(receive(name, headers), key="pong", scope="eu")
        same(s.webhooks.delete(name), changed)
        raises(NotFoundError, lambda name=name: s.webhooks.get(name))
