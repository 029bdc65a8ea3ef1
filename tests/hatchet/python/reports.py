"""Records which reports of a worker were acknowledged, and which completion reports the SDK dropped.

When a report fails with UNAVAILABLE, the SDK replaces its gRPC channel, in both versions. This cancels all reports on
the old channel. The SDK doesn't repeat them and logs nothing. So if a node fails, its workers may lose completion
reports that no node has received, and the tasks end with their execution timeout. If the reports of the start are lost
too, the task is sent again. With these records, a test can distinguish reports that the SDK lost from reports that the
server lost. The behavior of the SDK doesn't change.
"""

import asyncio
from typing import Any

from hatchet_sdk.clients.dispatcher.dispatcher import DispatcherClient
from hatchet_sdk.contracts.dispatcher_pb2 import STEP_EVENT_TYPE_COMPLETED, STEP_EVENT_TYPE_STARTED

from evidence import Recorder
from versions import SEND_REPORT, TASK_RUN_ID


def watch_reports(recorder: Recorder) -> None:
    """Starts recording. Call it in the process that sends the reports, before it sends the first one."""
    send = getattr(DispatcherClient, SEND_REPORT)

    async def watched(self: DispatcherClient, action: Any, event_type: Any, *rest: Any) -> Any:
        def note(event: str) -> None:
            what = (action.worker_id, getattr(action, TASK_RUN_ID), action.workflow_run_id, action.job_name)
            if event_type == STEP_EVENT_TYPE_COMPLETED:
                recorder.write(event, *what, action.retry_count)
            elif event_type == STEP_EVENT_TYPE_STARTED and event == "acknowledged":
                recorder.write("start-acknowledged", *what, action.retry_count)

        try:
            answer = await send(self, action, event_type, *rest)
        except asyncio.CancelledError:
            note("dropped")
            raise
        note("dropped" if answer is None else "acknowledged")
        return answer

    setattr(DispatcherClient, SEND_REPORT, watched)
