"""The time that an attempt spends on the parts of a call. The report of its end carries it to the cluster."""

from time import perf_counter_ns


class Stopwatch:
    """Adds up the time inside its `with` blocks, which must not overlap."""

    __slots__ = ("_began", "microseconds")

    def __init__(self) -> None:
        self.microseconds = 0  # at least 1 after a block

    def __enter__(self) -> None:
        self._began = perf_counter_ns()

    def __exit__(self, *error: object) -> None:
        self.microseconds += (perf_counter_ns() - self._began) // 1000 or 1


class CallTimes:
    """The message CallTimes in api/limpet/v1/stored.proto defines the parts."""

    __slots__ = ("has_loaded", "load", "method", "save")

    def __init__(self) -> None:
        self.load, self.method, self.save = Stopwatch(), Stopwatch(), Stopwatch()
        self.has_loaded = False

    def note_failure(self) -> None:
        """Ensures that a failure after a successful load has a time for the method, which may not have ended or begun.

        Without that time, the cluster assumes a failed load, and frees the resource of an instance that is in memory.
        """
        if self.has_loaded:
            self.method.microseconds = self.method.microseconds or 1

    def as_header(self) -> str:
        return f"{self.load.microseconds},{self.method.microseconds},{self.save.microseconds}"
