"""Turns a class into the workflows and the label that the cluster needs for sticky keys."""

import contextlib
import inspect
import random
import uuid
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

from hatchet_sdk import ConcurrencyStrategy, Context, Hatchet, NonRetryableError, WorkerLabel, Workflow
from hatchet_sdk.runnables import contextvars as sdk_context

from limpet._declare import Class, Method
from limpet._instances import FREE_RETRIES, Instances

# The SDK deprecates this call in favour of topics. But only this text belongs to an attempt, and reaches HTTP callers.
_put_stream = inspect.unwrap(Context.aio_put_stream)

# Begins the SDK's action key while a hook runs, and in the background tasks that the hook starts.
HOOK_ACTION_PREFIX = "limpet-hook/"


class SdkTask:
    """Implements `Task` with the context of the SDK."""

    def __init__(self, context: Context, key: str | None, fence: str | None) -> None:
        if key is None or fence is None:
            raise NonRetryableError("the task has no fence: a class needs a Limpet cluster, and the key strategy HARD")
        self.context = context
        self.key = key
        self.fence = int(fence)
        self.run_id = context.workflow_run_id
        self.is_last_attempt = context.attempt_number >= context.max_attempts

    @property
    def is_cancelled(self) -> bool:
        return self.context.is_cancelled

    async def stream(self, text: str) -> None:
        # A chunk doesn't name its attempt, so the cluster would add late text to the stream of the next attempt.
        if not self.is_cancelled:
            await _put_stream(self.context, text)

    @contextlib.contextmanager
    def hook_scope(self) -> Iterator[None]:
        """Numbers the child runs of a hook apart from the child runs of the method.

        The cluster recognizes a child by its number, and only some attempts run `load`. With shared numbers, the
        method would get the children of `load` in the next attempt.
        """
        action = f"{HOOK_ACTION_PREFIX}{uuid.uuid4()}"
        sdk_context.workflow_spawn_indices[action] = random.SystemRandom().randrange(2**20, 2**30)
        token = sdk_context.ctx_action_key.set(action)
        try:
            yield
        finally:
            sdk_context.ctx_action_key.reset(token)
            del sdk_context.workflow_spawn_indices[action]


def key_space(hatchet: Hatchet, cls: Class) -> str:
    return hatchet.config.apply_namespace(cls.name)


def _without_namespace(hatchet: Hatchet, name: str) -> str:
    """The SDK adds its namespace to every workflow that it registers, but not to a called name that begins with it."""
    return name.removeprefix(hatchet.config.namespace)


def label(hatchet: Hatchet, cls: Class) -> WorkerLabel:
    space = key_space(hatchet, cls)
    options = [f"max={cls.max_keys}"] if cls.max_keys else []
    options += [f"{name}={d.total_seconds():.0f}s" for name, d in [("idle", cls.idle), ("age", cls.age)] if d]
    return WorkerLabel(key=f"limpet.key.{space}", value=" ".join([*options, f"free={space}-free", "state=memory"]))


def method_workflow(hatchet: Hatchet, cls: Class, method: Method, instances: Instances) -> Workflow[dict[str, Any]]:
    one_at_a_time = ConcurrencyStrategy(
        name=f"limpet.key.{key_space(hatchet, cls)}",
        is_tenant_scoped=True,
        expression="input.key",
        max_runs=1,
        strategy="GROUP_ROUND_ROBIN",
    )
    workflow = hatchet.workflow(
        name=_without_namespace(hatchet, cls.workflow_name(method)),
        description=method.description,
        input_validator=dict[str, Any],
        concurrency=one_at_a_time,
    )

    @workflow.task(name=method.name.lower(), retries=method.options.retries, execution_timeout=method.options.timeout)
    async def call(run_input: dict[str, Any], context: Context) -> dict[str, Any]:
        if not run_input:  # The SDK replaces an input that it can't parse, and the method would get its default.
            raise NonRetryableError(
                f"the SDK can't read the input of {method.title}: it must not contain a lone surrogate such as "
                "\\ud83d, or be nested very deeply; the worker's log has the cause"
            )
        metadata = context.additional_metadata
        task = SdkTask(context, metadata.get("limpet.pin.key"), metadata.get("limpet.pin.fence"))
        return {"output": await instances.call(method, run_input, task)}

    return workflow


def free_workflow(hatchet: Hatchet, cls: Class, instances: Instances) -> Workflow[dict[str, Any]]:
    workflow = hatchet.workflow(name=_without_namespace(hatchet, f"{cls.name}-free"), input_validator=dict[str, Any])

    @workflow.task(
        name="free",
        retries=FREE_RETRIES,
        backoff_factor=1,  # one second between attempts
        execution_timeout=timedelta(minutes=10),
        schedule_timeout=timedelta(hours=24),
    )
    async def free(run_input: dict[str, Any], context: Context) -> None:
        await instances.free(SdkTask(context, run_input.get("key"), run_input.get("fence")))

    return workflow
