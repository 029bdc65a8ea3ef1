"""The app, which collects stateful classes."""

import os
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal, TypeVar, cast, get_args, overload

from limpet._adapter import _sdk
from limpet._base import _options
from limpet._base._settings import Settings, read_environment
from limpet._call import Declaration, Transport, declaration_of
from limpet._class_body import check_shared_objects
from limpet._cluster._transport import ClusterTransport
from limpet._declare import Class, LoadMethod, Saves, check_class_members, find_methods
from limpet._folder import find_folder
from limpet._port import find_ports
from limpet._resource import find_resource
from limpet._state._state_type import StateType
from limpet._stateful import Stateful
from limpet._stored import Stored, find_state_annotation
from limpet._stored_list import find_lists
from limpet._worker import Label, Lifespan, Worker

if TYPE_CHECKING:
    from hatchet_sdk import Hatchet
    from hatchet_sdk.runnables.workflow import BaseWorkflow

T = TypeVar("T")
OnStop = Literal["hand_over", "keep_until_idle"]


class Target:
    """The cluster of an app. Its parts are created on first use."""

    def __init__(self, settings: Settings | None = None, hatchet: "Hatchet | None" = None) -> None:
        self._settings = settings
        self._hatchet = hatchet
        self._transports: list[Transport] = []

    def settings(self) -> Settings:
        if self._settings is None and self._hatchet is not None:
            self._settings = _sdk.adapter().settings_of(self._hatchet, is_under_agent="LIMPET_AGENT" in os.environ)
        self._settings = self._settings or read_environment()
        return self._settings

    def hatchet(self) -> "Hatchet":
        if self._hatchet is None:
            self._hatchet = cast("Hatchet", _sdk.adapter().create_client(self.settings()))
        return self._hatchet

    def transport(self) -> Transport:
        if not self._transports:  # if threads race, all of them use the first
            self._transports.append(ClusterTransport(self.settings(), self.hatchet))
        return self._transports[0]


class App:
    """A set of stateful classes. It needs no cluster and no token until it makes a call or creates a worker.

    It finds its cluster in the environment, or uses the settings of a given client of the published SDK.
    """

    def __init__(self, hatchet: "Hatchet | None" = None) -> None:
        self._target = Target(hatchet=hatchet)
        self._classes: dict[str, Class] = {}
        self._fake: Transport | None = None

    @property
    def hatchet(self) -> "Hatchet":
        """A client of the published SDK, for ordinary workflows: the given one, or one that is created on first use."""
        client = self._target.hatchet()
        _sdk.adapter().enter_current_scope()
        return client

    @overload
    def stateful(self, decorated: type[T], /) -> type[T]: ...

    @overload
    def stateful(
        self,
        /,
        *,
        name: str | None = None,
        max_keys: int | None = None,
        idle: _options.Duration | None = None,
        age: _options.Duration | None = None,
        saves: Saves | None = None,
        fenced: bool = False,
        keep: _options.Duration | None = None,
        record: bool = True,
        evict: bool = True,
        on_stop: OnStop = "hand_over",
        version: int = 0,
    ) -> Callable[[type[T]], type[T]]: ...

    def stateful(
        self,
        decorated: type[T] | None = None,
        /,
        *,
        name: str | None = None,
        max_keys: int | None = None,
        idle: _options.Duration | None = None,
        age: _options.Duration | None = None,
        saves: Saves | None = None,
        fenced: bool = False,
        keep: _options.Duration | None = None,
        record: bool = True,
        evict: bool = True,
        on_stop: OnStop = "hand_over",
        version: int = 0,
    ) -> type[T] | Callable[[type[T]], type[T]]:
        """Declares a class that has one instance for each key.

        `name` defaults to the name of the class in lower case. A worker holds up to `max_keys` instances. A key is
        saved and freed after `idle` without a call (15 minutes by default), and after `age` even if it is busy.

        A class with the hook `save` says when it runs. `saves="after_each_call"` gives `save=True` to each method that
        isn't shared. With `saves="on_leave"`, it runs when the key leaves, so a crash loses confirmed calls.

        `fenced` declares that the store refuses a `save` after a `load` with a higher fence. A stopping worker then
        saves its instances even if it can't reach the cluster.

        `keep` is for a `Stored` class: a key is deleted this long after its latest completed call, by default never.
        With `record=False`, the history of runs keeps no arguments, results, errors, text and logs of the calls.

        With `evict=False`, a full worker keeps its keys until they are idle, and new keys wait. With
        `on_stop="keep_until_idle"`, a stopping worker gets no new keys, and serves its own until they are idle or its
        `drain_timeout` is about to end. No key goes to a worker while a live one has the class in a higher `version`.
        """

        def declare(given: type[Any]) -> type[T]:
            owner, title = given, given.__name__
            if not issubclass(given, Stateful):
                names = {"__module__": given.__module__, "__qualname__": given.__qualname__, "__doc__": given.__doc__}
                owner = type(title, (given, Stateful), names)
            is_stored = issubclass(owner, Stored)
            if keep is not None and not is_stored:
                raise ValueError(
                    f"keep of {title} is {keep!r}, but the class stores nothing: inherit from limpet.Stored"
                )
            if fenced is True and is_stored:
                raise ValueError(f"fenced of {title} is True: remove it, because the cluster stores the class's state")
            if saves is not None:
                _options.choice(f"saves of {title}", saves, get_args(Saves))
            check_class_members(owner)
            check_shared_objects(owner)
            ports = find_ports(owner)
            cls = Class(
                owner,
                _options.name(f"name of {title}", title.lower() if name is None else name),
                None if max_keys is None else _options.whole_number(f"max_keys of {title}", max_keys, 1, 1_000_000),
                None if idle is None else _options.duration(f"idle of {title}", idle, 7),
                None if age is None else _options.duration(f"age of {title}", age, 365),
                _options.boolean(f"fenced of {title}", fenced),
                find_methods(
                    owner, Stored if is_stored else Stateful, is_stored=is_stored, has_ports=bool(ports), saves=saves
                ),
                StateType(title, find_state_annotation(owner)) if is_stored else None,
                None if keep is None else _options.duration(f"keep of {title}", keep, _options.MAX_STORED_DAYS),
                _options.boolean(f"record of {title}", record),
                _options.boolean(f"evict of {title}", evict),
                _options.choice(f"on_stop of {title}", on_stop, get_args(OnStop)) == "keep_until_idle",
                _options.whole_number(f"version of {title}", version, 0, 2**31 - 1),
                find_lists(owner),
                find_folder(owner),
                ports,
                LoadMethod(owner) if ports else None,
                find_resource(owner),
            )
            # A notebook defines a class again when its cell runs again.
            if (earlier := self._classes.get(cls.name)) and not _is_redefinition(earlier.type, owner):
                raise ValueError(f"name of {title} is {cls.name!r}: must differ from the other classes of the app")
            self._classes[cls.name] = cls
            owner._limpet_declaration = Declaration(cls, self._get_transport)
            return cast(type[T], owner)

        if decorated is not None and not isinstance(decorated, type):
            raise TypeError(f"the argument of stateful is {decorated!r}: options need their names, such as name=")
        return declare if decorated is None else declare(decorated)

    def worker(
        self,
        name: str,
        *,
        classes: Sequence[type[Any]] | None = None,
        workflows: Sequence["BaseWorkflow[Any]"] = (),
        slots: int | None = None,
        durable_slots: int | None = None,
        labels: Sequence[Label] = (),
        lifespan: Lifespan | None = None,
        drain_timeout: _options.Duration = "30s",
        disk: str | os.PathLike[str] | None = None,
        resources: Mapping[str, float] | None = None,
    ) -> Worker:
        """Returns a worker for `classes`, by default all classes of the app, and for ordinary `workflows`.

        `drain_timeout` limits the hand-over of the keys after SIGTERM. `slots` limits the calls that run at once,
        100 by default. `lifespan` is an async generator that runs before and after the worker.

        `disk` is the directory for the folders of keys, by default `LIMPET_DISK`. Only classes with a `Folder` need it.
        `resources` has the worker's total of each `Resource` that its classes declare, such as `{"gpu": 24}`.
        """
        return Worker(
            self._target.settings(),
            self._target.hatchet,
            name,
            classes=list(self._classes.values()) if classes is None else [declaration_of(c).cls for c in classes],
            workflows=workflows,
            slots=slots,
            durable_slots=durable_slots,
            labels=labels,
            lifespan=lifespan,
            drain_timeout=_options.duration("drain_timeout", drain_timeout, 1),
            disk=disk,
            resources=resources,
        )

    def _get_transport(self) -> Transport:
        return self._fake or self._target.transport()


def _is_redefinition(old: type[Any], new: type[Any]) -> bool:
    is_interactive = new.__module__ == "__main__" or not hasattr(sys.modules.get(new.__module__), "__file__")
    return is_interactive and (old.__module__, old.__qualname__) == (new.__module__, new.__qualname__)
