"""The exceptions of the library."""

from typing import Literal


class CallError(Exception):
    """The run of a call has failed or was cancelled. `reason` is the error of its last attempt."""

    def __init__(self, run_id: str, status: Literal["FAILED", "CANCELLED"], reason: str) -> None:
        super().__init__(run_id, status, reason)
        self.run_id = run_id
        self.status = status
        self.reason = reason

    def __str__(self) -> str:
        if self.status == "CANCELLED":
            return f"run {self.run_id} was cancelled"
        return f"run {self.run_id} failed: {self.reason}"


class ClusterError(Exception):
    """The cluster has refused a request, or can't be reached."""


class HookError(Exception):
    """`load` or `save` has raised the exception in `__cause__`."""
