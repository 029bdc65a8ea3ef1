"""`Folder`, with which a stored class declares a directory for each key."""

from datetime import timedelta
from pathlib import Path
from typing import Any, Literal, NoReturn, Self

from limpet._base import _options
from limpet._declare import FolderOptions, KeyMember, find_members
from limpet._stored import Stored

_DEFAULT_WAIT = timedelta(seconds=40)  # outlasts a drain, so that a restart of the worker loses nothing
_MAX_WAIT_HOURS = 24


class Folder(KeyMember):
    """A directory for each key of a `Stored` class, on the worker's `disk`: `folder = limpet.Folder(sticky="SOFT")`.

    It has the files that the key's previous instance left there. Otherwise, it is empty, and `is_new` is true. A failed
    call rolls back `state`, but not files. If the first `load` of a folder fails, the folder is discarded.

    `sticky="SOFT"` is for files that can be made again. If no worker of the disk can take the key, a call waits for
    `wait` (40 seconds by default), and then gets a new folder elsewhere. `sticky="HARD"` is for files that exist only
    there: calls wait for the disk until their `start_timeout`.
    """

    _example_arguments = 'sticky="SOFT"'
    _opened: tuple[Path, bool] | None = None  # set in the copies that `__get__` returns

    def __init__(self, *, sticky: Literal["SOFT", "HARD"], wait: _options.Duration | None = None) -> None:
        is_hard = _options.choice("sticky of a Folder", sticky, ("SOFT", "HARD")) == "HARD"
        if is_hard and wait is not None:
            raise ValueError(
                f"wait of a Folder is {wait!r}: must not be set with sticky='HARD', "
                "whose calls wait until their start_timeout"
            )
        duration = _options.short_delay("wait of a Folder", _DEFAULT_WAIT if wait is None else wait, _MAX_WAIT_HOURS)
        self._options = FolderOptions(is_hard, timedelta() if is_hard else duration)

    @property
    def path(self) -> Path:
        """The absolute path of the directory. Only this instance uses it, from `__init__` until `close` returns."""
        return self._get_opened()[0]

    @property
    def is_new(self) -> bool:
        """True if the directory was empty and new when this instance got it. It stays true until the next `load`."""
        return self._get_opened()[1]

    def _get_opened(self) -> tuple[Path, bool]:
        if self._opened is None:
            raise AttributeError(
                "this Folder belongs to no key: declare it in the body of a limpet.Stored class, "
                "and use it through self in a method or hook"
            )
        return self._opened

    def _belongs_to_key(self) -> bool:
        return self._opened is not None

    def __get__(self, instance: object, owner: type[Any] | None = None) -> Self:
        if not isinstance(instance, Stored):
            return self
        bound = object.__new__(type(self))
        vars(bound).update(vars(self), _opened=vars(instance).get("_limpet_folder"))
        return bound

    def __set__(self, instance: object, value: NoReturn) -> None:
        raise AttributeError("can't assign to a Folder: the worker chooses its path")

    def __repr__(self) -> str:
        return f"<Folder {self._opened[0]}>" if self._opened else "<Folder>"


def find_folder(owner: type[Any]) -> FolderOptions | None:
    """Checks the folder of a class, which can be inherited, and returns its options."""
    folders = find_members(owner, Folder)
    names = list(folders)
    if not names:
        return None
    if not issubclass(owner, Stored):
        raise TypeError(
            f"{owner.__name__}.{names[0]} is a Folder, but the class stores nothing: inherit from limpet.Stored"
        )
    if len(names) > 1:
        raise TypeError(
            f"{owner.__name__} has the folders {' and '.join(names)}, but the limit is one: use subdirectories"
        )
    return folders[names[0]]._options
