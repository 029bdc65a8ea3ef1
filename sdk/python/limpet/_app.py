"""The app, which collects stateful classes."""

import os
from collections.abc import Callable, Sequence
from typing import Any, TypeVar, cast, overload

from hatchet_sdk import Hatchet, WorkerLabel
from hatchet_sdk.runnables.workflow import BaseWorkflow

from limpet import _options
from limpet._call import Declaration, Transport, declaration_of
from limpet._declare import Class, find_methods
from limpet._errors import ClusterError
from limpet._stateful import Stateful
from limpet._transport import ClusterTransport
from limpet._worker import Lifespan, Worker

T = TypeVar("T")


class App:
    """A set of stateful classes. It needs no cluster and no token until it makes a call or creates a worker."""

    def __init__(self, hatchet: Hatchet | None = None) -> None:
        self._hatchet = hatchet
        self._classes: dict[str, Class] = {}
        self._transport: Transport | None = None

    @property
    def hatchet(self) -> Hatchet:
        """The client of the SDK. Unless the app was given one, it is created from the environment on first use."""
        if self._hatchet is None:
            try:
                self._hatchet = Hatchet()
            except ValueError:
                if "HATCHET_CLIENT_TOKEN" in os.environ:
                    raise
                raise ClusterError(
                    "HATCHET_CLIENT_TOKEN is not set. For `limpet dev`, run: set -a; . ./.limpet-dev/env; set +a"
                ) from None
        return self._hatchet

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
    ) -> type[T] | Callable[[type[T]], type[T]]:
        """Declares a class that has one instance for each key.

        `name` defaults to the name of the class in lower case. A worker holds up to `max_keys` instances. A key is
        saved and freed after `idle` without a call (15 minutes by default), and after `age` even if it is busy.
        """

        def declare(given: type[Any]) -> type[T]:
            owner, title = given, given.__name__
            if not issubclass(given, Stateful):
                names = {"__module__": given.__module__, "__qualname__": given.__qualname__, "__doc__": given.__doc__}
                owner = type(title, (given, Stateful), names)
            cls = Class(
                owner,
                _options.name(f"name of {title}", title.lower() if name is None else name),
                None if max_keys is None else _options.whole_number(f"max_keys of {title}", max_keys, 1, 1_000_000),
                None if idle is None else _options.duration(f"idle of {title}", idle, 7),
                None if age is None else _options.duration(f"age of {title}", age, 365),
                find_methods(owner, Stateful),
            )
            if cls.name in self._classes:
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
        workflows: Sequence[BaseWorkflow[Any]] = (),
        slots: int | None = None,
        durable_slots: int | None = None,
        labels: Sequence[WorkerLabel] = (),
        lifespan: Lifespan | None = None,
        drain_timeout: _options.Duration = "30s",
    ) -> Worker:
        """Returns a worker for `classes`, by default all classes of the app, and for ordinary `workflows`.

        `drain_timeout` limits the hand-over of the keys after SIGTERM. The other options are passed to the SDK.
        """
        return Worker(
            self.hatchet,
            name,
            classes=list(self._classes.values()) if classes is None else [declaration_of(c).cls for c in classes],
            workflows=workflows,
            slots=slots,
            durable_slots=durable_slots,
            labels=labels,
            lifespan=lifespan,
            drain_timeout=_options.duration("drain_timeout", drain_timeout, 1),
        )

    def _get_transport(self) -> Transport:
        if self._transport is None:
            self._transport = ClusterTransport(self.hatchet.config)
        return self._transport
