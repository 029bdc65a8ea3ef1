"""Hides the differences between the Python SDKs 1 and 2, so that the tests run with the installed version."""

from importlib.metadata import version
from typing import Any

import hatchet_sdk as sdk

IS_SDK_1 = version("hatchet-sdk").startswith("1.")

# The name of the SDK in results, steps and directories.
SDK_NAME = "python-1" if IS_SDK_1 else "python"

NonRetryableError = sdk.NonRetryableException if IS_SDK_1 else sdk.NonRetryableError
SOFT = sdk.StickyStrategy.SOFT if IS_SDK_1 else "SOFT"
HARD = sdk.StickyStrategy.HARD if IS_SDK_1 else "HARD"
SECOND = sdk.RateLimitDuration.SECOND if IS_SDK_1 else "SECOND"

# The method of DispatcherClient that sends reports, and the attribute of an action with the ID of its task run.
SEND_REPORT = "send_step_action_event" if IS_SDK_1 else "send_task_action_event"
TASK_RUN_ID = "step_run_id" if IS_SDK_1 else "task_run_external_id"


def concurrency(strategy: str, **fields: Any) -> Any:
    """Returns a concurrency limit."""
    if IS_SDK_1:
        return sdk.ConcurrencyExpression(limit_strategy=sdk.ConcurrencyLimitStrategy[strategy], **fields)
    return sdk.ConcurrencyStrategy(strategy=strategy, **fields)


def worker_labels(values: dict[str, str]) -> Any:
    return values if IS_SDK_1 else [sdk.WorkerLabel(key=key, value=value) for key, value in values.items()]


def events(hatchet: sdk.Hatchet) -> Any:
    return hatchet.event if IS_SDK_1 else hatchet.events


def crons(hatchet: sdk.Hatchet) -> Any:
    return hatchet.cron if IS_SDK_1 else hatchet.crons


def rows(answer: Any) -> list[Any]:
    """Returns the objects in the answer of a `list` method."""
    return (answer.rows or []) if IS_SDK_1 else answer


def event_id(pushed: Any) -> str:
    return pushed.event_id if IS_SDK_1 else pushed.id


def cron_id(cron: Any) -> str:
    return cron.metadata.id if IS_SDK_1 else cron.id


def workflow_id(workflow: Any) -> str:
    return workflow.id if IS_SDK_1 else workflow.get_id()


def hmac_auth(**fields: str) -> Any:
    """Returns the parameter `auth` of a webhook whose messages are signed."""
    return sdk.features.webhooks.V1WebhookHMACAuth(**fields) if IS_SDK_1 else sdk.WebhookHMACAuth(**fields)


async def wait_for_event(ctx: sdk.DurableContext, key: str, **options: Any) -> dict[str, Any]:
    """Returns the payload of the event."""
    result = await ctx.aio_wait_for_event(key, **options)
    return result if IS_SDK_1 else result.payload


async def wait_for_group(ctx: sdk.DurableContext, key: str, group: sdk.OrGroup) -> list[dict[str, Any] | None]:
    """Waits for sleeps or the event with the key. Returns the payload of each matched event, and None for a sleep."""
    if IS_SDK_1:
        matches = (await ctx.aio_wait_for(key, group))["CREATE"]
        return [found[0] if name == key else None for name, found in matches.items()]
    return [getattr(match.result, "payload", None) for match in await ctx.aio_wait_for(group)]
