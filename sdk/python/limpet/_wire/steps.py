"""Loads and stores the steps of one attempt. It repeats each request until a node accepts or refuses it for good."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence

from limpet._base._step_name import quote_name
from limpet._errors import STATE_LIMIT, STEP_REFUSED, ClusterError, Refusal, StateError
from limpet._task import ChildKey, StepRecord, StepStatus
from limpet._wire.call_stream import Kind
from limpet._wire.connection import Code, RpcError
from limpet._wire.messages import Message, rpc
from limpet._wire.nodes import Nodes

_FIRST_PAUSE_SECONDS, _MAX_PAUSE_SECONDS = 0.1, 2
_REPORT_SECONDS = 2  # the completion of a call waits for the report of its unused steps
_STEP_FIELDS = ["count" if name == "number" else name for name in StepRecord._fields]


async def load_steps(nodes: Nodes, action: Message, *, only_check: bool) -> list[StepRecord] | None:
    """Returns the steps of all pages, or None if the attempt is over."""
    records: list[StepRecord] = []
    fields = {**attempt_of(action), "only_check": only_check, "with_errors": True, "after": 0}
    while True:
        try:
            page = await repeat_while_full(lambda: nodes.call("LoadSteps", patience=math.inf, **fields))
        except RpcError as error:
            raise ClusterError(f"can't load the steps of the call: {error}") from None
        if page.is_stale:
            return None
        if page.refusal:
            raise Refusal(page.refusal, STEP_REFUSED)
        records += map(read_step, page.steps)
        if not page.next:
            return records
        fields["after"] = page.next


async def load_child_keys(nodes: Nodes, action: Message) -> list[ChildKey] | None:
    """Returns the calls of all pages, or None if the attempt is over."""
    children: list[ChildKey] = []
    fields = {**attempt_of(action), "after": ""}
    while True:
        try:
            page = await repeat_while_full(lambda: nodes.call("LoadChildKeys", patience=math.inf, **fields))
        except RpcError as error:
            raise ClusterError(f"can't load the calls of earlier attempts: {error}") from None
        if page.is_stale:
            return None
        children += (
            ChildKey(one.workflow, one.key, one.run_id, one.is_continued, one.is_at_most_once) for one in page.children
        )
        if not page.next:
            return children
        fields["after"] = page.next


async def is_at_most_once(nodes: Nodes, workflow: str) -> bool:
    try:
        method = await repeat_while_full(lambda: nodes.call("GetMethod", patience=math.inf, workflow=workflow))
    except RpcError as error:
        raise ClusterError(f"can't load the options of {workflow}: {error}") from None
    return bool(method.is_at_most_once)


async def report_unused(nodes: Nodes, action: Message, steps: Sequence[tuple[str, int]]) -> None:
    fields = {**attempt_of(action), "steps": [{"name": name, "count": count} for name, count in steps]}
    await nodes.call("ReportUnusedSteps", patience=_REPORT_SECONDS, try_seconds=_REPORT_SECONDS, **fields)


def encode_put(nodes: Nodes, action: Message, record: StepRecord, late: dict[str, str] | None = None) -> bytes:
    """Returns a PutStepRequest. Any thread can call it."""
    step = {name: value for name, value in zip(_STEP_FIELDS, record, strict=True) if value}
    request: bytes = rpc("PutStep").request(step=step, late=late, **attempt_of(action)).SerializeToString()
    if len(request) > nodes.max_message:  # a node would refuse it with the same code as for a lack of memory
        problem = f"the step {quote_name(record.name)} has {len(request)} bytes, but max-message is {nodes.max_message}"
        raise StateError(f"{problem}: store large data elsewhere, and return a reference", STATE_LIMIT)
    return request


async def put_step(nodes: Nodes, name: str, request: bytes) -> Message:
    """Returns the PutStepResponse."""

    async def put() -> Message:
        return (await nodes.call_quickly("PutStep", Kind.STEP, request, patience=math.inf))[0]

    try:
        return await repeat_while_full(put)
    except RpcError as error:
        if error.code == Code.INVALID_ARGUMENT:
            raise StateError(
                f"the cluster has refused the step {quote_name(name)}: {error.detail}", STATE_LIMIT
            ) from None
        raise ClusterError(f"can't store the step {quote_name(name)}: {error}") from None


async def put_note(nodes: Nodes, action: Message, note: str) -> bool:
    """Returns False if the attempt is over."""
    try:
        answer = await repeat_while_full(
            lambda: nodes.call("PutNote", patience=math.inf, note=note, **attempt_of(action))
        )
    except RpcError as error:
        if error.code == Code.INVALID_ARGUMENT:
            raise StateError(f"the cluster has refused the key's note: {error.detail}", STATE_LIMIT) from None
        raise ClusterError(f"can't store the key's note: {error}") from None
    return not answer.is_stale


def read_step(step: Message) -> StepRecord:
    return StepRecord(
        step.name,
        step.count,
        StepStatus(step.status),
        step.value,
        step.error,
        step.streamed,
        order=step.order,
        is_kept=step.is_kept,
        is_at_most_once=step.is_at_most_once,
    )


def attempt_of(action: Message) -> dict[str, Message]:
    return {"task_run_id": action.task_run_external_id, "attempt": action.retry_count, "proof": action.job_run_id}


async def repeat_while_full(call: Callable[[], Awaitable[Message]]) -> Message:
    pause = _FIRST_PAUSE_SECONDS
    while True:
        try:
            return await call()
        except RpcError as error:
            if error.code != Code.RESOURCE_EXHAUSTED:
                raise
        await asyncio.sleep(pause)
        pause = min(2 * pause, _MAX_PAUSE_SECONDS)
