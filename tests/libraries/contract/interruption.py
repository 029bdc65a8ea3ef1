"""Ends an attempt as a lost worker does. conftest.py has the fixtures `interruption` and `kill`."""

from driver import unique_class, wait_until


class Interruption:
    """Ends the first attempt of a key's call at its `hold`, without a failure of the method."""

    def __init__(self, bed, language, caller, kills):
        self._bed, self._language, self._caller, self._kills = bed, language, caller, kills
        if not kills:
            bed.shared_worker(language, "stored")
        self.key = bed.key_of(unique_class("stored") if kills else f"stored{language}")

    def run(self, *steps):
        """Returns the ID of the run when it has completed. The steps must end with DONE."""
        return self._kill(steps) if self._kills else self._cancel(steps)

    def _start(self, steps):
        run = self._caller.ask("start", self.key.request("run", *steps))
        self.key.wait_for("in")
        return run

    def _wait_for_line(self):
        def has_line():
            self._caller.let_time_pass()
            return (self._caller.ask("state", self.key.request("run")) or {}).get("lines")

        wait_until(has_line, "the state had a line")

    def _kill(self, steps):
        with self._bed.worker(self._language, self.key.cls) as first:
            run = self._start(steps)
            first.kill()
        self.key.file("go").touch()
        with self._bed.worker(self._language, self.key.cls):
            self._wait_for_line()
        return run

    def _cancel(self, steps):
        self._caller.ask("cancel", run=(run := self._start(steps)))
        self._caller.lines(self.key, "run")  # waits until the attempt has ended
        self.key.file("go").touch()
        self._bed.cluster.run("run", "retry", "--force", run)  # the call that has waited is a later one
        self._wait_for_line()
        return run
