"""A bed in which the fake cluster of one library replaces the nodes and the worker.

The probe's mode "fake" is a caller with further operations. Each uses only the public interface of the fake:

    begin      starts a new fake for "classes"            advance    moves the clock by "duration"
    stop       lets the worker save its keys, and end     now        returns the clock's time in Unix seconds
    kill       kills the worker; another one takes over   timers     returns the timers of a key, like `Bed.timers`
    repeat     calls, and kills the worker at the result  set_state  replaces the state of a key with "argument"
    release    lets a key leave the worker                remove     deletes a key
    call_as    calls as the "user" of a ticket

The operation kill_after_step prepares a kill at the step with "name" and "count", or at the next step if the name is
empty. If "stored" is false, the worker dies before the step's outcome is stored.
"""

import contextlib
import os

from differences import FAKE_IGNORES_RELEASE
from driver import WAIT_SECONDS, Bed, Caller, probe
from limpet._base._settings import read_claims

SHARED_CLASSES = "", "stored", "live", "storedlive", "storedguarded"


class FakeProbe(Caller):
    """The caller and the worker of a fake. All scenarios of a language use one process."""

    def __init__(self, language, store):
        self.language, self.store, self.log = language, store, store / "log"
        with self.log.open("w") as log:
            super().__init__(language, {"PATH": os.environ["PATH"], "STORE": str(store)}, mode="fake", stderr=log)

    def ask(self, op, request=None, **more):
        """Many scenarios let a key leave with the option release. If the fake ignores it, this releases the key."""
        answer = super().ask(op, request, **more)
        if op == "call" and more.get("release") and self.language in FAKE_IGNORES_RELEASE:
            super().ask("release", request)
        return answer

    def let_time_pass(self):
        self.ask("advance", duration="1s")


class FakeWorker:
    def __init__(self, fake):
        self._probe, self._log_start = fake, fake.log.stat().st_size

    def output(self):
        return self._probe.log.read_bytes()[self._log_start :].decode()

    def kill(self):
        self._probe.ask("kill")

    def stop(self):
        """Returns the exit status that a worker's process would have. The fake accepts no further calls."""
        return 1 if self._probe.send("stop").exception(WAIT_SECONDS) else 0


class FakeBed:
    """Has those methods of `Bed` that need no nodes, and a clock. Each scenario gets a new fake."""

    has_nodes = False
    key, key_of, set_state = Bed.key, Bed.key_of, Bed.set_state

    def __init__(self, fake):
        self.store, self._probe, self._worker = fake.store, fake, FakeWorker(fake)
        self._classes = [prefix + fake.language for prefix in SHARED_CLASSES]
        fake.ask("begin", classes=self._classes)

    def caller(self, language):
        assert language == self._probe.language
        return self._probe

    def shared_worker(self, language, prefix=""):
        self.worker(language, prefix + language)
        return self._worker

    def worker(self, language, cls, *, drain_seconds=None, command=None):
        """A further class needs a new fake, because Go's gets all its classes at the start."""
        assert command in (None, probe(language))
        if cls not in self._classes:
            self._classes.append(cls)
            self.caller(language).ask("begin", classes=self._classes)
        return contextlib.nullcontext(self._worker)

    def differs(self, row):
        return self._probe.language in row

    def release(self, key):
        """Waits until the key has left, and returns the error of its save, if any."""
        return self._probe.send("release", key.request("run")).exception(WAIT_SECONDS)

    def delete(self, key):
        return self._probe.send("remove", key.request("run")).exception(WAIT_SECONDS)

    def import_keys(self, *lines):
        for line in lines:
            self._probe.ask("set_state", {"class": line["class"], "key": line["key"], "argument": line["state"]})

    def timers(self, key):
        return self._probe.ask("timers", key.request("run"))

    def post_with_ticket(self, ticket, key, method, *steps):
        self._probe.ask("call_as", key.request(method, *steps), user=read_claims(ticket)["user"])
        return 200

    def kill_after_step(self, name="", count=1, *, stored=True):
        self._probe.ask("kill_after_step", name=name, count=count, stored=stored)

    def now(self):
        return self._probe.ask("now")

    def advance(self, duration):
        self._probe.ask("advance", duration=duration)
