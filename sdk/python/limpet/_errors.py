"""The exceptions of the library."""

from typing import Literal


class CallError(Exception):
    """The run of a call has failed or was cancelled. `reason` is the error of its last attempt.

    If a durable task awaits a method directly, `run_id` is empty, because the SDK doesn't reveal it.
    """

    def __init__(self, run_id: str, status: Literal["FAILED", "CANCELLED"], reason: str) -> None:
        super().__init__(run_id, status, reason)
        self.run_id = run_id
        self.status = status
        self.reason = reason

    def __str__(self) -> str:
        run = f"run {self.run_id}" if self.run_id else "the run"
        return f"{run} was cancelled" if self.status == "CANCELLED" else f"{run} failed: {self.reason}"


class ClusterError(Exception):
    """The cluster has refused a request, or can't be reached."""


class HookError(Exception):
    """`load` or `save` has raised the exception in `__cause__`."""
