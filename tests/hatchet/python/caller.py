"""Makes calls of the Python SDK for the driver. Caller in tests/hatchet/driver/testbed.py describes the protocol.

Each method of Operations is an operation. The callers of the other SDKs have the same ones, as far as tests use them.
"""

import asyncio
import inspect
import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from typing import Any, ClassVar

from declare import Json, error_text, hatchet, workflows
from hatchet_sdk.connection import new_conn
from hatchet_sdk.contracts.dispatcher_pb2 import WorkerRegisterRequest
from hatchet_sdk.contracts.dispatcher_pb2_grpc import DispatcherStub
from hatchet_sdk.exceptions import IdempotencyCollisionError
from hatchet_sdk.utils.api_auth import create_authorization_header
from versions import SECOND, cron_id, crons, event_id, events, hmac_auth, rows, workflow_id


class Operations:
    refs: ClassVar[dict[str, Any]] = {}

    def ping(self) -> None:
        pass

    async def trigger(self, workflow: str, input: Json | None = None, metadata: Json | None = None) -> str:
        """Returns the id of the new run, or of the run that has the same idempotency key."""
        flow = workflows.get(workflow) or hatchet.workflow(name=workflow, input_validator=Json)
        try:
            ref = await flow.aio_run(input, wait_for_result=False, additional_metadata=metadata)
        except IdempotencyCollisionError as err:
            return err.existing_run_external_id
        self.refs[ref.workflow_run_id] = ref
        return ref.workflow_run_id

    async def result(self, run: str) -> Json:
        """Waits for the end of a run, and returns its outputs by task."""
        return await (self.refs.pop(run, None) or hatchet.runs.get_run_ref(run)).aio_result()

    def get_metadata(self, run: str) -> Json:
        return hatchet.runs.get(run).run.additional_metadata

    def put_rate_limit(self, key: str, limit: int) -> None:
        hatchet.rate_limits.put(key, limit, duration=SECOND)

    def create_filter(self, workflow: str, scope: str, expression: str, payload: Json) -> None:
        hatchet.filters.create(workflow_id(workflows[workflow]), expression, scope, payload=payload)

    def list_filters(self, scope: str = "") -> list[Json]:
        """Returns the payloads of the filters."""
        return [one.payload for one in rows(hatchet.filters.list(scopes=[scope] if scope else None))]

    async def push(self, key: str, payload: Json, scope: str) -> str:
        return event_id(await events(hatchet).aio_push(key, payload, scope=scope))

    def list_event_runs(self, event: str, expected: int) -> list[str]:
        """Returns the runs of an event. Only an SDK that must search for them waits until it has found `expected`."""
        return [run.workflow_run_id for run in events(hatchet).get(event).triggered_runs or []]

    def create_cron(self, workflow: str, name: str, expression: str, metadata: Json) -> None:
        crons(hatchet).create(workflow, name, expression, input={}, additional_metadata=metadata)

    def list_crons(self, name: str | None = None) -> list[str]:
        return [cron_id(cron) for cron in rows(crons(hatchet).list(cron_name=name))]

    def delete_cron(self, id: str) -> None:
        crons(hatchet).delete(id)

    def schedule(self, workflow: str, at_ms: int, metadata: Json) -> None:
        at = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=at_ms)
        hatchet.scheduled.create(workflow, at, input={}, additional_metadata=metadata)

    def has_webhook(self, name: str) -> bool:
        return bool(rows(hatchet.webhooks.list(webhook_names=[name])))

    def create_webhook(self, name: str, expression: str, header: str, secret: str) -> None:
        auth = hmac_auth(algorithm="SHA256", encoding="HEX", signature_header_name=header, signing_secret=secret)
        hatchet.webhooks.create("GITHUB", name, event_key_expression=expression, auth=auth)

    async def register_webhook_worker(self, id: str) -> None:
        """Makes the registration call of a webhook worker over the SDK's gRPC channel."""
        request = WorkerRegisterRequest(worker_name="webhook", actions=["kid:kid"], slots=1, webhook_id=id)
        async with new_conn(hatchet.config, True) as channel:
            await DispatcherStub(channel).Register(request, metadata=create_authorization_header(hatchet.config.token))


async def answer(request: Json, answers: Any) -> None:
    operation, args = getattr(Operations(), request["op"]), request["args"]
    try:
        call = operation(**args) if inspect.iscoroutinefunction(operation) else asyncio.to_thread(operation, **args)
        outcome = {"value": await call}
    except Exception as err:
        outcome = {"error": error_text(err)}
    print(json.dumps({"id": request["id"], **outcome}), file=answers, flush=True)


async def serve() -> None:
    loop, requests = asyncio.get_running_loop(), asyncio.StreamReader()
    loop.set_default_executor(ThreadPoolExecutor(32))  # a call that waits for a node must not delay the others
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(requests), sys.stdin)
    with open(int(os.environ["ANSWERS_FD"]), "w") as answers:
        async with asyncio.TaskGroup() as tasks:
            async for line in requests:
                tasks.create_task(answer(json.loads(line), answers))


if __name__ == "__main__":
    asyncio.run(serve())
