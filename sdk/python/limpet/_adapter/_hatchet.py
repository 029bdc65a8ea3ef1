"""The adapter for Hatchet's SDK. No other file knows the SDK's insides, and `_sdk` loads this one only when needed.

It gives methods the SDK's context, makes them the parents of the runs that they start with the SDK, and passes the
assignments of ordinary workflows to the SDK's executor. So a worker has one ID and one connection for both.
"""

import asyncio
import contextlib
import inspect
import ipaddress
import json
import uuid
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any
from weakref import WeakKeyDictionary

import grpc  # type: ignore[import-untyped, unused-ignore]
import hatchet_sdk as sdk
from hatchet_sdk import NonRetryableError as NonRetryableError
from hatchet_sdk import RetryAfterError as RetryAfterError
from hatchet_sdk.runnables import contextvars as variables
from hatchet_sdk.runnables.action import Action, ActionPayload, ActionType, BatchItemData, BatchStartPayload
from hatchet_sdk.runnables.workflow import BaseWorkflow
from hatchet_sdk.utils.slots import resolve_worker_slot_config
from hatchet_sdk.worker.runner.runner import Runner

from limpet._base import _log, _settings
from limpet._base._settings import Health, Settings, Tls
from limpet._call import Request
from limpet._errors import CallError, ClusterError, guess_error
from limpet._task import Scope, current_scope
from limpet._wire import link as wire
from limpet._wire.assignment import Assignment
from limpet._wire.messages import Message

_VARIABLES = "action_key additional_metadata durable_context hatchet_context task_retry_count task_run_external_id"
for _owner, _names in [
    (variables, [f"ctx_{name}" for name in [*_VARIABLES.split(), "worker_id", "workflow_run_id"]]),
    (variables, ["workflow_spawn_indices"]),
    (BaseWorkflow, ["_to_proto", "_create_action_name"]),
    (sdk.Context, ["_set_cancellation_flag", "_increment_stream_index"]),
    (Runner, ["run", "evict_all_waiting_durable_runs"]),
]:
    if _missing := [name for name in _names if not hasattr(_owner, name)]:
        raise ImportError(f"{_owner!r} lacks {', '.join(_missing)}")


def _choose_arguments(constructor: Any, offered: str) -> list[str]:
    """Returns the offered arguments that a constructor accepts. It raises `ImportError` if it requires others."""
    signature = inspect.signature(constructor)
    accepted = [name for name in offered.split() if name in signature.parameters]
    try:
        signature.bind(**dict.fromkeys(accepted))
    except TypeError as error:
        raise ImportError(f"{constructor!r} is {error}") from None
    return accepted


# These checks run at the import, so that a worker fails at its start, and not in each call.
_RUNNER_ARGUMENTS = _choose_arguments(
    Runner,
    "action_registry event_queue config slots durable_slots labels lifespan_context log_sender engine_version",
)
_CONTEXT_ARGUMENTS = _choose_arguments(
    sdk.Context,
    "action dispatcher_client admin_client event_client durable_event_listener runs_client lifespan_context "
    "log_sender max_attempts task_name workflow_name worker_labels payload_encryptor",
)

# A node reports this version of the protocol. The SDK's executor chooses its features by it.
_ENGINE_VERSION = "v0.200.0"


def create_client(settings: Settings) -> sdk.Hatchet:
    """Returns a client for the cluster of the settings. The SDK reads its other options from the environment."""
    tls, first = settings.tls or Tls(), settings.addresses[0]
    strategy: Any = "none" if settings.tls is None else "mtls" if tls.cert_file and tls.ca_file else "tls"
    config = sdk.ClientConfig(
        token=settings.token,
        tenant_id=_settings.read_claims(settings.token).get("sub", ""),
        host_port=_grpc_target(settings.addresses),
        server_url=settings.url,
        tls_config=sdk.ClientTLSConfig(
            strategy=strategy,
            root_ca_file=tls.ca_file or None,
            cert_file=tls.cert_file or None,
            key_file=tls.key_file or tls.cert_file or None,
            server_name=tls.server_name or _settings.split_address(first)[0],
        ),
    )
    return sdk.Hatchet(config)


def _grpc_target(addresses: Sequence[str]) -> str:
    """Returns the addresses in gRPC's form, which has lists only for IP addresses of one family."""
    with contextlib.suppress(ValueError):
        families = {ipaddress.ip_address(_settings.split_address(address)[0]).version for address in addresses}
        if len(addresses) > 1 and len(families) == 1:
            return f"ipv{families.pop()}:{','.join(addresses)}"
    return addresses[0]


def settings_of(client: sdk.Hatchet, *, is_under_agent: bool) -> Settings:
    if not isinstance(client, sdk.Hatchet):
        raise TypeError(f"hatchet is {client!r:.100}: must be a Hatchet client")
    config = client.config
    tls, health = config.tls_config, config.healthcheck
    files = tls.root_ca_file or "", tls.cert_file or "", tls.key_file or ""
    blocked_seconds = health.event_loop_block_threshold.total_seconds()
    return Settings(
        token=config.token,
        addresses=_settings.parse_addresses(config.host_port),
        url=config.server_url.rstrip("/"),
        tls=None if tls.strategy == "none" else Tls(*files, tls.server_name),
        namespace=config.namespace,
        is_under_agent=is_under_agent,
        labels=config.worker_preset_labels,
        health=Health(health.bind_address or "", health.port, blocked_seconds) if health.enabled else None,
        max_tasks=config.terminate_worker_after_num_tasks,
        captured_logger=None if config.disable_log_capture else config.logger,
    )


def slots_for(
    workflows: list[Any], slots: int | None, durable_slots: int | None, of_classes: Mapping[str, int]
) -> dict[str, int]:
    for workflow in workflows:
        if not isinstance(workflow, BaseWorkflow) or not workflow.tasks:
            raise TypeError(
                f"workflows contains {workflow!r:.100}: must be a workflow with tasks, or a standalone task"
            )
    return {**of_classes, **resolve_worker_slot_config(None, slots, durable_slots, workflows)}


# Calls from the SDK's tasks


def enter_current_scope() -> None:
    """Makes the running method the parent of the SDK's runs, also if the method has only now imported the SDK."""
    if (scope := current_scope()) and scope.is_open and scope.task:
        scope.task.enter(scope)


# The lowest position that the next call of an attempt can have.
_next_position: WeakKeyDictionary[sdk.Context, int] = WeakKeyDictionary()


def current_task() -> tuple[str, str, int] | None:
    """Returns the run and the task run of the SDK's current task, and takes the position of its next child."""
    action, context = variables.ctx_action_key.get(), variables.ctx_hatchet_context.get()
    if action is None or context is None:
        return None
    # A background task can outlive its task, and the SDK then counts from 0 again. Such a call must not get the run
    # of an earlier call.
    position = max(_take_position(action), _next_position.get(context, 0))
    _next_position[context] = position + 1
    return context.workflow_run_id, context.task_run_id, position


def current_attempt(worker_id: str) -> tuple[str, int] | None:
    """Returns the task run and the attempt of the SDK's current task, if the given worker executes it."""
    task_run_id = variables.ctx_task_run_external_id.get()
    if task_run_id is None or variables.ctx_worker_id.get() != worker_id:
        return None
    return task_run_id, variables.ctx_task_retry_count.get() or 0


def _take_position(action: str) -> int:
    variables.workflow_spawn_indices[action] += 1
    return variables.workflow_spawn_indices[action] - 1


def is_in_durable_task() -> bool:
    return variables.ctx_durable_context.get() is not None


async def call_as_step(client: sdk.Hatchet, request: Request) -> Any:
    with _translate_errors():  # a durable task gets the output of a run's only task without the task's name
        return await _stub(client, request).aio_run(_step_input(request), additional_metadata=request.metadata)


async def start_as_step(client: sdk.Hatchet, request: Request) -> str:
    with _translate_errors():
        run = await _stub(client, request).aio_run(
            _step_input(request), wait_for_result=False, additional_metadata=request.metadata
        )
    return run.workflow_run_id


def _step_input(request: Request) -> dict[str, Any]:
    """A step must have the same input in every attempt, also after an upgrade. So it has no hints."""
    if request.idempotency_key:
        raise ValueError("idempotency_key is set: a call in a durable task is a step, which runs once anyway")
    return {name: value for name, value in request.input.items() if name != "hints"}


# A client works in only one event loop, and each new workflow builds a pydantic schema.
_stubs: WeakKeyDictionary[asyncio.AbstractEventLoop, dict[tuple[str, str], Any]] = WeakKeyDictionary()


def _stub(client: sdk.Hatchet, request: Request) -> sdk.Workflow[dict[str, Any]]:
    name, known = request.cls.workflow_name(request.method), _stubs.setdefault(asyncio.get_running_loop(), {})
    key = client.config.token, client.config.apply_namespace(name)
    if key not in known:
        known[key] = sdk.Hatchet(client.config).workflow(name=name, input_validator=dict[str, Any])
    stub: sdk.Workflow[dict[str, Any]] = known[key]
    return stub


@contextlib.contextmanager
def _translate_errors() -> Iterator[None]:
    try:
        yield
    except sdk.CancelledRunError as error:
        raise CallError(error.workflow_run_id, "CANCELLED", "") from None
    except (sdk.FailedTaskRunExceptionGroup, sdk.TaskRunError) as error:
        first = error if isinstance(error, sdk.TaskRunError) else error.exceptions[0]
        text = first.exc if first.exc_type == "HatchetError" else f"{first.exc_type}: {first.exc}\n{first.trace}"
        raise guess_error("", text.removesuffix("\n")) from first
    except grpc.RpcError as error:
        raise ClusterError(f"{error.code().name}: {error.details()}") from error


class Bridge:
    """Connects one worker with the SDK's executor. It replaces the SDK's queue of reports and its log sender."""

    def __init__(
        self,
        client: sdk.Hatchet,
        link: wire.Link,
        labels: Mapping[str, str | int],
        lifespan: Any,
        slots: Mapping[str, int],
    ) -> None:
        self._link = link
        self._tasks: dict[str, Any] = {}  # by action
        self._count_task: Callable[[int], object] = lambda _: None
        self._started = 0
        self._options: dict[str, Any] = {
            "action_registry": self._tasks,
            "event_queue": self,
            "config": client.config,
            "slots": sum(slots.values()),
            "durable_slots": slots.get("durable", 0),
            "labels": [sdk.WorkerLabel(key=key, value=value) for key, value in labels.items()],
            "lifespan_context": lifespan,
            "log_sender": self,
            "engine_version": _ENGINE_VERSION,
        }
        self._runner = self._create_runner()

    def _create_runner(self) -> Runner:
        return Runner(**{name: self._options[name] for name in _RUNNER_ARGUMENTS})

    def add_workflows(
        self, workflows: Sequence[Any], actions: list[str], count_task: Callable[[int], object]
    ) -> list[bytes]:
        """Appends the actions of the workflows to `actions`, and returns the encoded definitions."""
        for workflow in workflows:
            for task in workflow.tasks:
                if (action := workflow._create_action_name(task)) in actions:
                    raise ValueError(f"two tasks have the action {action!r}: rename one of them")
                actions.append(action)
                self._tasks[action] = task
        self._count_task = count_task
        self._runner = self._create_runner()
        return [workflow._to_proto().SerializeToString() for workflow in workflows]

    def execute(self, action: Message) -> None:
        try:
            converted = self._convert(action, needs_input=action.action_type == wire.START)
        except ValueError as error:  # the SDK's own worker would run the task with an empty input
            reason = f"the SDK can't read the input, or the output of a parent; each must be a JSON object: {error}"
            self._link.send_later(self._link.report(action, wire.FAILED, reason, should_not_retry=True))
            return
        self._runner.run(converted)
        if action.action_type != wire.CANCEL:
            self._started += 1
            self._count_task(self._started)

    def used_slots(self) -> dict[str, int]:
        contexts = list(self._runner.contexts.values())
        durable = sum(isinstance(context, sdk.DurableContext) for context in contexts)
        return {"default": len(contexts) - durable, "durable": durable}

    async def evict_waiting_tasks(self) -> None:
        await self._runner.evict_all_waiting_durable_runs()

    async def stop(self) -> None:
        """Cancels the tasks that have outlasted the drain."""
        for context in self._runner.contexts.values():
            context._set_cancellation_flag()
        for task in self._runner.tasks.values():
            task.cancel()
        if self._runner.durable_eviction_manager:
            self._runner.durable_eviction_manager.stop()
        if self._runner.durable_event_listener:
            await self._runner.durable_event_listener.stop()
        await asyncio.gather(*self._runner.running_tasks, return_exceptions=True)

    def create_context(self, assignment: Assignment, workflow: str, retries: int) -> sdk.Context:
        action, runner = assignment.action, self._runner
        values: dict[str, Any] = {
            "action": self._convert(action),
            "dispatcher_client": runner.dispatcher_client,
            "admin_client": runner.admin_client,
            "event_client": runner.event_client,
            "durable_event_listener": None,
            "runs_client": runner.runs_client,
            "lifespan_context": runner.lifespan_context,
            "log_sender": runner.log_sender,
            "max_attempts": retries + 1,
            "task_name": action.task_name,
            "workflow_name": workflow,
            "worker_labels": runner.worker_labels,
            "payload_encryptor": None,  # as for a workflow without encrypt_payloads
        }
        context = sdk.Context(**{name: values[name] for name in _CONTEXT_ARGUMENTS})
        vars(context)["_increment_stream_index"] = assignment.next_index  # put_stream shares the text
        if assignment.is_cancelled:
            context._set_cancellation_flag()
        return context

    def mark_cancelled(self, context: sdk.Context) -> None:
        context._set_cancellation_flag()

    def enter(self, context: sdk.Context, assignment: Assignment, scope: Scope) -> None:
        """Sets the variables by which the SDK finds the current task, and shares the numbers of children with it."""
        if not scope.sdk_action:
            scope.sdk_action = action = f"limpet/{uuid.uuid4()}"
            variables.workflow_spawn_indices[action] = (first := scope.first_child_index) + scope.next_position()
            scope.next_position = lambda: _take_position(action) - first
            # Background work keeps the scope. If its numbers began again, it would get the children of the method.
            weakref.finalize(scope, variables.workflow_spawn_indices.pop, action, None)
        variables.ctx_action_key.set(scope.sdk_action)
        variables.ctx_hatchet_context.set(context)
        variables.ctx_workflow_run_id.set(assignment.action.workflow_run_id)
        variables.ctx_task_run_external_id.set(assignment.action.task_run_external_id)
        variables.ctx_worker_id.set(self._link.worker_id)
        variables.ctx_task_retry_count.set(context.retry_count)
        variables.ctx_additional_metadata.set(context.additional_metadata)

    def put(self, event: Any) -> None:
        """Sends a report of the executor. The worker has already reported the start of a single task."""
        link, action = self._link, event.action
        if hasattr(event, "items"):
            items = [
                {
                    "task_run_external_id": item.task_run_external_id,
                    "event_payload": item.payload,
                    "retry_count": action.retry_count,
                    "should_not_retry": item.should_not_retry,
                    "retry_after_ms": item.retry_after_ms,
                }
                for item in event.items
            ]
            fields = {"job_id": action.job_id, "batch_id": action.batch_id, "event_type": event.type, "items": items}
            link.post(lambda: link.send_later(self._report_batch(fields)))
        elif event.type != wire.STARTED:
            payload = (event.payload or "").encode(errors="replace").decode()
            fields = {"should_not_retry": event.should_not_retry, "retry_after_ms": event.retry_after_ms}
            link.post(lambda: link.send_later(link.report(action, event.type, payload, **fields)))

    def publish(self, record: Any) -> None:
        """Stores a line of `Context.log`."""
        self._link.log(record.task_run_external_id, record.task_retry_count, record.level.value, record.message)

    async def _report_batch(self, fields: dict[str, Any]) -> None:
        try:
            await self._link.call("SendBatchActionEvent", float("inf"), **fields)
        except ClusterError as error:
            _log.warning(f"the cluster has refused a report about a batch: {error}")

    def _convert(self, action: Message, *, needs_input: bool = False) -> Action:
        kind = {wire.START: ActionType.START_STEP_RUN, wire.CANCEL: ActionType.CANCEL_STEP_RUN}.get(
            action.action_type, ActionType.START_BATCH
        )
        same_names = (field.name for field in action.DESCRIPTOR.fields if field.name in Action.model_fields)
        fields = {name: getattr(action, name) for name in same_names}
        fields |= {
            "worker_id": self._link.worker_id,
            "action_type": kind,
            "action_payload": ActionPayload(),
            "additional_metadata": json.loads(action.additional_metadata or "{}"),
            "durable_task_invocation_count": action.durable_task_invocation_count or None,
            "batch_id": action.batchId or None,
            "batch_key": action.batchKey or None,
        }
        if action.HasField("batchStartPayload"):
            start = action.batchStartPayload
            began = start.triggerTime.seconds + start.triggerTime.nanos / 1e9
            fields["batch_start"] = BatchStartPayload.model_validate(
                {"expected_size": start.expectedSize, "trigger_reason": start.triggerReason, "trigger_time": began}
            )
        try:
            if kind == ActionType.START_BATCH:
                members = json.loads(action.action_payload).items()
                fields["batch_items"] = {key: BatchItemData.model_validate(item) for key, item in members}
            elif action.action_payload:
                fields["action_payload"] = ActionPayload.model_validate_json(action.action_payload)
        except ValueError as error:
            if needs_input:
                raise
            _log.error(f"the SDK can't read the input of the run {action.workflow_run_id}: {error}")
        return Action(**fields)
