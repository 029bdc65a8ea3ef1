"""Gives each instance of a key a fence of its own, also if the key stays at this worker.

The write of a failed `save` can still reach the store, and passes its check as long as the key has the same fence.
Callers also recognize a new instance by its fence. So the worker asks the cluster for a higher fence before it loads
a key again. A key has a record from a failed `save` or a closed instance until it leaves.
"""

from dataclasses import dataclass

from limpet._task import Task


@dataclass
class _Record:
    first: int  # tasks that were assigned before a renewal have a fence from `first` to `current`
    current: int
    needs_renewal: bool = False


class Fences:
    def __init__(self) -> None:
        self._records: dict[str, _Record] = {}

    def by_key(self) -> dict[str, int]:
        return {key: record.current for key, record in self._records.items()}

    def of_task(self, task: Task) -> int:
        """Returns the fence of a task, or the fence that has replaced it in a renewal."""
        record = self._records.get(task.key)
        return record.current if record and record.first <= task.fence <= record.current else task.fence

    def note_closed(self, key: str, fence: int) -> None:
        """Notes that no further instance may have this fence."""
        if key not in self._records or self._records[key].current < fence:
            self._records[key] = _Record(fence, fence)
        if self._records[key].current == fence:
            self._records[key].needs_renewal = True

    def needs_renewal(self, task: Task) -> bool:
        record = self._records.get(task.key)
        return record is not None and record.needs_renewal and record.current == self.of_task(task)

    async def for_load(self, task: Task) -> int:
        """Returns the fence for a new instance. It renews a fence that an earlier instance has had."""
        if self.needs_renewal(task):
            record = self._records[task.key]
            record.current = await task.renew_fence(record.current)
            record.needs_renewal = False
            return record.current
        return self.of_task(task)

    def forget(self, key: str, fence: int) -> None:
        """Removes the record of a key that has left with this fence."""
        if key in self._records and self._records[key].current <= fence:
            del self._records[key]
