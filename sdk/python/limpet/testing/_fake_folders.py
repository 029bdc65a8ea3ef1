"""The folders of a `FakeCluster`: temporary directories without locks, which last as long as the cluster's object."""

import shutil
import tempfile
import weakref
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path


class FakeDisk:
    def __init__(self) -> None:
        self._root: Path | None = None
        self._current: set[Path] = set()  # the folders of stored keys
        self._open: set[FakeFolder] = set()

    def open(self, current: Path | None, store: Callable[[Path], bool]) -> "FakeFolder":
        """Opens a key's folder, or a new one. `store` records a new folder, or returns False for an outdated load."""
        if self._root is None:
            self._root = Path(tempfile.mkdtemp(prefix="limpet-folders-")).resolve()
            weakref.finalize(self, shutil.rmtree, self._root, ignore_errors=True)
        self._open.add(
            folder := FakeFolder(self, current or Path(tempfile.mkdtemp(dir=self._root)), not current, store)
        )
        return folder

    def keep(self, path: Path) -> None:
        self._current.add(path)

    def delete(self, path: Path) -> None:
        """Removes the folder of a deleted key, after its instance is closed."""
        self._current.discard(path)
        self._remove_if_unused(path)

    def close(self, folder: "FakeFolder") -> None:
        self._open.discard(folder)
        self._remove_if_unused(folder.path)

    def close_all(self) -> None:
        for folder in list(self._open):
            self.close(folder)

    def _remove_if_unused(self, path: Path) -> None:
        if path not in self._current and all(folder.path != path for folder in self._open):
            shutil.rmtree(path, ignore_errors=True)


@dataclass(eq=False)
class FakeFolder:
    """Implements `LockedFolder`."""

    disk: FakeDisk
    path: Path
    is_new: bool
    store: Callable[[Path], bool]
    is_lost: bool = False
    id: int = 0

    async def mark_loaded(self) -> bool:
        if is_stored := self.store(self.path):
            self.disk.keep(self.path)
        return is_stored

    def close(self) -> None:
        self.disk.close(self)
