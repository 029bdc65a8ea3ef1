"""The interface between instances and the SDK, which `limpet.testing` implements too."""

from contextlib import AbstractContextManager
from typing import Protocol

from hatchet_sdk import Context


class Task(Protocol):
    """One attempt of a call or of a free run."""

    key: str
    fence: int
    run_id: str
    is_last_attempt: bool

    @property
    def is_cancelled(self) -> bool: ...

    @property
    def context(self) -> Context: ...

    async def stream(self, text: str) -> None: ...

    def hook_scope(self) -> AbstractContextManager[None]:
        """Returns the context manager in which hooks run."""
