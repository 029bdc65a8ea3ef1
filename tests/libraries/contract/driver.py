"""Starts the probes of the three libraries, and lets scenarios talk to them.

A probe is one small program with three modes:

    probe worker CLASS DRAIN_SECONDS   serves a class whose methods execute a list of steps; see `step`
    probe caller                       reads one request from each line of its input, and prints one answer for each
    probe fake                         is a caller whose library's fake cluster executes the calls; see fake_bed.py

The store of the class is the directory in STORE. Each hook appends its name to KEY.events. The file KEY.fail-HOOK makes
a hook fail: always if it is empty, or else once for each of its words, which are "error", "final" (it allows no retry),
"app" (an AppError) and "crash" (like this step). The hook waits while KEY.hold-HOOK exists. The next load or save
executes the steps in KEY.load-steps or KEY.save-steps. If KEY.log exists, each hook logs "in HOOK".

A class whose name begins with "fenced" has that option, and its store checks the fence in KEY.fence. If KEY.late-save
exists, the next save fails, and its write reaches the store when KEY.deliver exists. Then it creates KEY.delivered.

A class whose name begins with "stored" is a stored class, unless the variable NOT_STORED is set. With "unrecorded" in
its name, it has record=False, unless Python's probe has the variable RECORDED.
It has keep 30d, idle 2h and age 3d. Its state is {"lines": [], LANGUAGE: 0, "nested":
{LANGUAGE: ""}, LANGUAGE_blobs: []}, so each probe knows only the fields of its own language. Its hooks load, rollback
and close append to KEY.events, and the first two write the lines that they see to KEY.seen.
Its methods return {"lines": ...}: run, camelCase, retried (1 retry), short (timeout
1s), paused (2 retries, backoff 2s) and hasty (start timeout 1s). The caller's operation "state" returns the state of a
key or null, and "keys" lists the keys of a class, optionally with prefix, after and limit. "delete" deletes a key,
and returns whether it had data. With "twice" in the name of the class, the state also has the list "other".
With "bare", the class has no hooks, and only the method run. It adds the text of each step to the lines, with a colon
and the number of the call in its instance.

The operation "watch" opens a watcher with after and with_calls, and returns a number. With this number in "watcher",
"next" returns an update with the fields of Python's `Update`, and "unwatch" closes the watcher. The operation "ticket"
returns a ticket for user, methods and watch, optionally with ttl, requests_per_second and max_argument_bytes.

The variable HATCHET_CLIENT_NAMESPACE sets the namespace of a worker or caller. Go's probe adds it to the names itself.

A class with "live" in its name, plain or stored, has room for three keys and two more methods like run: peek (shared)
and once (at_most_once). Its worker has 2 slots, and lacks once if the variable WITHOUT_ONCE is set. With
WITHOUT_OPTIONS, both are ordinary methods. The variable CLASS_VERSION sets its version, and its results also have
"version". With "noevict" in the name, it has evict=False and room for one key. With "keeps", it has
on_stop="keep_until_idle" and idle 3s. The caller's operation "instance" is addressed like "result", and returns
{"id": ..., "is_new": ...} or null. Its operation "stream" returns a JSON value as {"value": ...}, a restart as null,
and the notice of dropped text as {"dropped": true, "text": ""}. The first chunk creates KEY.read.

The operation "calls" returns the unfinished calls of a key, with the fields of Python's `limpet.list_calls` and with
"created" in Unix seconds. "attach" accepts latest_attempt.

A stored class with "live" in its name has the stored lists "lines" and "notes", whose items are texts. The caller's
operation "list" reads the list "name", optionally with start and limit, and returns items, length and generation.
The type of the third list, "checked", accepts only a text, and only while no file TEXT.unfit exists. With or_json, the
operation returns any other item as "json POSITION JSON".

A stored class with "guarded" in its name also has the method ring. It is like run, and has the option timer_only unless
the variable WITHOUT_OPTIONS is set.

A stored class with "folder" in its name has a SOFT folder.

A class with "ports" in its name has the ports web and own. It is plain, or stored with a folder. With "portsidle", it
has idle 2s, and with "public", web has that address. The caller's operation "url" returns the address for port and
user, and "ticket" also accepts ports.

A class with "sized" in its name has the resource gpu. If it is stored, each key needs 14. Otherwise it has room for ten
keys, and its function creates KEY.asked and returns the number in KEY.amount, or fails with "no size" without that
file. If the variable GPU is set, the worker has this total and one slot. Commas in CLASS separate several classes.
"""

import contextlib
import itertools
import json
import os
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
import uuid
from concurrent.futures import Future
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from urllib.parse import quote

import limpet
from limpet._base._settings import read_claims
from limpet.testing._dev_cluster import _HTTP_PORT_OFFSET

ROOT = Path(__file__).parents[3]
LANGUAGES = ("python", "typescript", "go")
# No scenario may depend on the default timeout of a method, which is a minute.
WAIT_SECONDS = 45
EVENT_STREAM = {"Accept": "text/event-stream"}


def probe(language):
    """Returns the command of a probe."""
    return {
        "python": ["env", f"PYTHONPATH={ROOT / 'sdk/python'}", sys.executable, str(Path(__file__).parent / "probe.py")],
        "typescript": ["node", str(ROOT / "sdk/typescript/test/programs/probe.mjs")],
        "go": [os.environ.get("LIMPET_GO_PROBE", str(ROOT / ".cache/probe"))],
    }[language]


def step(do, text="", call=None, steps=()):
    """Returns a step of a method.

    add TEXT        appends a line to the state          fail TEXT      raises an ordinary error
    stream TEXT     streams the text                     fail-once      raises it in the first attempt
    count N         streams the numbers below N          refuse TEXT    raises an AppError with the code sold_out
    flood N         streams N MiB                        exit           does what ends a program of the language
    split TEXT      streams single bytes or code units   nan, large     put NaN or 5 MB into the result
    mark NAME       creates the file KEY.NAME            block SECONDS  blocks the event loop and the interpreter
    wait NAME       waits for that file, or cancellation stall NAME     waits for it, and ignores cancellation
    call            awaits a call, and keeps its lines   start          starts a call, and doesn't wait
    start-wait      starts a call, and then awaits it    later NAME     streams and calls when that file exists
    value JSON      streams the value                    user           appends "user=NAME" to KEY.events
    log N           logs "line 0" and so on              run-id         streams the ID of the run
    fail-final TEXT raises an error that allows no retry crash TEXT     raises SystemExit, throws text, or panics
    outlast         waits for cancellation, and goes on

    A stored class has add, stream, value, user, mark, wait, outlast, fail, fail-once, refuse, crash, call and start,
    and these steps:

    grow N          appends a line of N bytes            timer "NAME AFTER"  sets a timer for the call
    own N           sets the language's two fields       cancel-timer NAME   removes it
    note TEXT       appends the text to KEY.events       destroy             deletes the key
    publish JSON    publishes the value                  cursor              puts the cursor into the result
    edit TEXT       replaces the first line              remove N            removes the line at this index
    blob HEX        appends binary data to the blobs     timer-at "NAME DATE"  sets a timer for a date in ISO 8601
    invert N        inverts the blob at this index       blobs               puts the blobs into the result, in hex
    constant        sets the lines to a global ["start"] twice               assigns the lines to the field "other"
    retry-after N   asks for a retry in N seconds        unordered           calls "add once" with unordered "tags"
    include NAME    executes the steps in KEY.NAME-steps, if it exists, and removes that file
    charge          appends "id=CALL_ID" to KEY.events, and awaits a call with this ID as its idempotency key

    A class with a folder has three more steps:

    write NAME      creates an empty file in the folder  path                appends the folder's path to "values"
    files           appends "new" if the folder is new, or else "kept", and then the sorted names of its files

    A class with ports has four more steps. With a folder, it has the first two, and the folder is the default of cwd.

    serve JSON      starts the process of the port web, with "arguments", "env" and optionally "cwd" and "wait"
    output          replaces KEY.output with that port's output
    connect         connects to that port, and appends "connected" to KEY.events
    listen          answers requests at the port own with "KEY FENCE", in the worker's process, until close

    A class with a resource has the step "amount", which appends the instance's amount to "values", as text.

    TypeScript's blobs are alternately a Buffer and a Uint8Array. TypeScript and Go invert a blob in place.

    All classes have the following steps for the scenarios of `limpet.step`. They append texts to the list "values" of
    the result, which may be missing while it is empty. Inner steps, which are in `steps`, fill a result of their own.

    step NAME       calls limpet.step with a function that executes the inner steps and returns their result, and
                    appends the values of the result that limpet.step returns
    step-once NAME  does the same with at_most_once. The members "retry" and "independent" of any such step are options
    draw WORD       appends the word to KEY.events, and the value WORD + N if the word is now N times in that file
    big N           appends a value of N bytes
    numbers N       appends the numbers below N
    sizes           executes the inner steps, and appends the length of each of their values
    chunk N         streams one chunk of N bytes
    handle          keeps the handle of the call, or Go's context
    handle-step NAME  is like step, but uses the handle that the key has kept
    read            appends the lines of a stored class's state
    step-id         appends "id=STEP_ID" to KEY.events
    try             executes the inner steps, and appends their values. After an error, it appends only "interrupted
                    NAME STEP_ID", "refused CODE MESSAGE" for an AppError, or "error MESSAGE". It lets cancellation pass
    together        executes each inner step concurrently, and then appends their values in the order of the steps
    detach NAME     executes the inner steps in the background, and creates KEY.NAME when they have ended in any way
    fallback        executes the first inner step. After an error, it executes the others, and appends their values
    finally         executes the first inner step, and then the others, also after an error or a cancellation
    ask             awaits the call, and appends the values of its result
    report          appends "values=A,B" to KEY.events, with the values so far
    sleep MS        waits for these milliseconds, or for cancellation
    fail-rich TEXT  raises an error whose member "response" is an object of a library, which contains "sk_secret"

    The steps "yielding NAME" and "yielding-once NAME" loop over a yielding step, and append each item. Its function
    executes the inner steps one by one, and yields their values, or NaN for "nan". The member "body" maps an item to
    the steps that the loop then executes with the same result. Among them, "break" leaves the loop. Python closes the
    iterator only if the text of "break" is "close".

    The step "within MS" cancels its only inner step after these milliseconds. TypeScript can't cancel a step.

    Only Python and TypeScript have the next two. Go has no races of steps, and its context is its handle.

    race HOW        executes each inner step concurrently, and appends the values of the first one that ends. Python
                    uses asyncio.wait if HOW is "wait", and else asyncio.as_completed
    queue NAME      takes the handle of the call, adds a job to the process's only queue, creates KEY.queued, and waits.
                    Jobs run one at a time, in the context of the job before them. The job appends "call=CALL_ID" and
                    "user=NAME" to KEY.events, and executes the inner steps with the handle: in its step NAME with
                    at_most_once, or with its method run if NAME is empty

    The step "list" uses a stored list. Its text is "LIST OPERATION ARGUMENTS", with both spaces even if there are no
    arguments. The operations in the second group append to "values".

    append TEXT       appends the text, which can contain spaces
    fill COUNT SIZE   extends the list once by COUNT items: their positions, padded at the end with "x" to SIZE bytes
    move              extends the list by the lines of the state, and empties these lines
    clear             clears the list
    truncate LENGTH   keeps the first items
    note              appends "length=LENGTH" to KEY.events

    length            the length, as text
    pop               the item that it removes, or "empty"
    last N            the last N items
    read START LIMIT  these items
    each              all items of an iteration. After the first item, it executes the inner steps with the same result

    json-last, json-read and json-each read through `or_json`, and append an unfit item as "json POSITION JSON".
    """
    return {"do": do, "text": text, **({"call": call} if call else {}), **({"steps": list(steps)} if steps else {})}


def wait_until(condition, goal):
    deadline = time.monotonic() + WAIT_SECONDS
    while not (found := condition()):
        assert time.monotonic() < deadline, f"{WAIT_SECONDS} s have passed before {goal}"
        time.sleep(0.02)
    return found


@dataclass
class Key:
    """A key of a probe's class, and its files in the store."""

    store: Path
    cls: str
    key: str

    def request(self, method, *steps):
        return {"class": self.cls, "key": self.key, "method": method, "argument": list(steps)}

    def file(self, name):
        return self.store / f"{self.key.replace('/', '_')}.{name}"

    def events(self):
        return self.file("events").read_text().split() if self.file("events").exists() else []

    def share_events_with(self, other):
        """Makes the hooks of this new key append to the events of `other`, which shows the order across both keys."""
        self.file("events").symlink_to(other.file("events"))

    def stored(self):
        return json.loads(self.file("json").read_text())["lines"]

    def seen_by_hook(self):
        return json.loads(self.file("seen").read_text())

    def set_steps(self, name, *steps):
        self.file(f"{name}-steps").write_text(json.dumps(steps))

    def wait_for(self, name):
        wait_until(self.file(name).exists, f"the file {name} existed")

    def wait_for_event(self, event):
        wait_until(lambda: event in self.events(), f"the hook {event} ran")


class Failure(Exception):
    """An error of a library. Its kind is "call" for a failed call, and "other" for all other errors."""

    def __init__(self, error):
        super().__init__(error)
        self.kind, self.reason, self.code = error["kind"], error["reason"], error.get("code")
        self.status, self.type = error.get("status"), error.get("type")


class Caller:
    """The caller of a probe. Its requests run concurrently."""

    def __init__(self, language, env, *, command=None, mode="caller", **options):
        self._ids, self._answers, self._writing = itertools.count(), {}, threading.Lock()
        command = [*(command or probe(language)), mode]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.process = subprocess.Popen(command, env=env, text=True, **pipes, **options)
        threading.Thread(target=self._read, daemon=True).start()

    def send(self, op, request=None, **more):
        number = next(self._ids)
        answer = self._answers[number] = Future()
        with self._writing:
            print(json.dumps({"id": number, "op": op, **(request or {}), **more}), file=self.process.stdin, flush=True)
        return answer

    def ask(self, op, request=None, **more):
        return self.send(op, request, **more).result(WAIT_SECONDS)

    def lines(self, key, method, *steps, **options):
        return self.ask("call", key.request(method, *steps), **options)["lines"]

    def failure(self, op, request=None, **more):
        error = self.send(op, request, **more).exception(WAIT_SECONDS)
        assert error, "the request has succeeded"
        return error

    @contextlib.contextmanager
    def watch(self, key, *, after="", calls=False):
        """Yields an endless iterator over the updates of a key."""
        watcher = self.ask("watch", key.request("run"), after=after, with_calls=calls)
        yield (self.ask("next", watcher=watcher) for _ in itertools.count())
        self.ask("unwatch", watcher=watcher)

    def let_time_pass(self):
        """Is called while a scenario waits for a timer. The clock of real nodes runs by itself."""

    def close(self):
        """Ends the input. The process must then exit by itself."""
        self.process.stdin.close()
        try:
            assert self.process.wait(WAIT_SECONDS) == 0
        finally:
            self.process.kill()

    def _read(self):
        with self.process.stdout:
            for line in self.process.stdout:
                answer = json.loads(line)
                future = self._answers.pop(answer["id"])
                if "error" in answer:
                    future.set_exception(Failure(answer["error"]))
                else:
                    future.set_result(answer.get("value"))


class Bed:
    """A cluster with a store, and the probes that use them."""

    has_nodes = True

    def __init__(self, cluster, store, cleanup):
        self.cluster, self.store, self._cleanup = cluster, store, cleanup
        self.env = {"STORE": str(store)}
        self._callers, self._workers, self._namespaces = {}, {}, {}

    def in_namespace(self, name):
        """Returns a bed with the same cluster and store, whose workers and callers have a namespace."""
        if name not in self._namespaces:
            self._namespaces[name] = Bed(self.cluster, self.store, self._cleanup)
            self._namespaces[name].env["HATCHET_CLIENT_NAMESPACE"] = name
        return self._namespaces[name]

    def caller(self, language):
        """Returns the shared caller of a language."""
        if language not in self._callers:
            self._callers[language] = self.new_caller(language)
        return self._callers[language]

    def new_caller(self, language, env=None, **options):
        variables = {"PATH": os.environ["PATH"], **self.env, **(self.cluster.env if env is None else env)}
        caller = Caller(language, variables, **options)
        self._cleanup.callback(caller.close)
        return caller

    def shared_worker(self, language, prefix=""):
        """Returns the worker of the class whose name is the prefix and the language."""
        if (cls := prefix + language) not in self._workers:
            self._workers[cls] = self._cleanup.enter_context(self.worker(language, cls))
        return self._workers[cls]

    def key(self, language, key=None):
        """Returns a new key at the shared worker of a language."""
        self.shared_worker(language)
        return self.key_of(language, key)

    def key_of(self, cls, key=None):
        return Key(self.store, cls, key or uuid.uuid4().hex[:12])

    def worker(self, language, cls, *, drain_seconds=40, command=None, env=None):
        """Returns the context manager of a worker with room for three keys."""
        command = [*(command or probe(language)), "worker", cls, str(drain_seconds)]
        return self.cluster.worker(limpet.App(), command=command, env={**self.env, **(env or {})})

    def differs(self, row):
        """Reports whether this bed is one of the fakes in a row of differences.py."""
        return False

    def release(self, key):
        return self._error_of("key", "release", f"{key.cls}/{key.key}")

    def delete(self, key):
        return self._error_of("key", "delete", f"{key.cls}/{key.key}", "--yes")

    def import_keys(self, *lines):
        (file := self.store / "keys.jsonl").write_text("".join(json.dumps(line) + "\n" for line in lines))
        self.cluster.run("key", "import", "--replace", "--force", str(file))

    def set_state(self, key, state):
        self.import_keys({"class": key.cls, "key": key.key, "state": state})

    def timers(self, key):
        """Returns the timers of a key by name, with method, argument, failures, and the next try as "due"."""
        timers = self.ask("key", "get", f"{key.cls}/{key.key}")["stored"].get("timers", [])
        return {timer["name"]: timer | {"due": to_seconds(timer.get("retry") or timer["due"])} for timer in timers}

    def ask(self, *arguments):
        return json.loads(self.cluster.run(*arguments, "-o", "json"))

    def http(self, verb, path, body=None, headers=None):
        """Returns the status and the JSON of an answer. The body is text."""
        with self._open(verb, path, body, headers) as answer:
            return answer.status, json.load(answer)

    def post(self, key, method, body, headers=None):
        return self.http("POST", _path_of(key, method), body, headers)

    def post_with_ticket(self, ticket, key, method, *steps):
        """Calls a method at the port for browsers, and returns the status."""
        return self._status_with_ticket(ticket, "POST", _path_of(key, method), json.dumps(steps))

    def start_with_ticket(self, ticket, key, method, *steps):
        """Starts a call at the port for browsers, and returns its run."""
        with self._open("POST", _path_of(key, method) + "?wait=0s", json.dumps(steps), ticket=ticket) as answer:
            return json.load(answer)["run_id"]

    def get_with_ticket(self, ticket, path):
        with self._open("GET", path, ticket=ticket) as answer:
            return answer.status, json.load(answer)

    def open_events(self, path, ticket=None):
        """Opens a stream, and returns an iterator over the name and the data of its server-sent events."""
        return _read_events(self._open("GET", path, None, EVENT_STREAM, ticket))

    def watch_with_ticket(self, ticket, key):
        """Opens a stream at the port for browsers, and returns its status."""
        return self._status_with_ticket(ticket, "GET", f"watch/{key.cls}/{quote(key.key)}", None)

    def metrics(self, node):
        """Returns the metrics of a node as text. The nodes are numbered from 1."""
        addresses = self.cluster.env["HATCHET_CLIENT_HOST_PORT"].removeprefix("ipv4:").split(",")
        host, grpc_port = addresses[node - 1].split(":")
        with _open("GET", f"http://{host}:{int(grpc_port) + _HTTP_PORT_OFFSET}/metrics", self.cluster.token) as answer:
            return answer.read().decode()

    def post_for_events(self, key, method, steps):
        """Calls a method, and returns the name and the data of each server-sent event."""
        return list(_read_events(self._open("POST", _path_of(key, method), json.dumps(steps), EVENT_STREAM)))

    def _error_of(self, *arguments):
        """Runs a command, and returns its error or None."""
        try:
            self.cluster.run(*arguments)
        except limpet.ClusterError as error:
            return error
        return None

    def _open(self, verb, path, body=None, headers=None, ticket=None):
        """With a ticket, the request goes to the port for browsers."""
        url = read_claims(ticket)["url"] if ticket else self.cluster.url
        return _open(verb, f"{url}/api/v1/{path}", ticket or self.cluster.token, body, headers)

    def _status_with_ticket(self, ticket, verb, path, body):
        with self._open(verb, path, body, ticket=ticket) as answer:
            return answer.status


def _open(verb, url, token, body=None, headers=None):
    headers = {"Authorization": f"Bearer {token}", **(headers or {})}
    request = urllib.request.Request(url, body and body.encode(), headers, method=verb)
    try:
        return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=WAIT_SECONDS)
    except urllib.error.HTTPError as error:
        return error


def _read_events(answer):
    with answer:
        for line in answer:
            field, _, value = line.decode().removesuffix("\n").partition(": ")
            if field == "event":
                name = value
            elif field == "data":
                yield name, json.loads(value)


def _path_of(key, method):
    return f"call/{key.cls}/{quote(key.key)}/{method}"


def to_seconds(date):
    return datetime.fromisoformat(date).timestamp()


def unique_class(prefix="c"):
    return f"{prefix}{uuid.uuid4().hex[:8]}"


def unsaved_line(worker, key):
    """Returns the only line in which a worker has logged that it dropped a key unsaved."""
    [line] = [line for line in worker.output().splitlines() if key.key in line and "without being saved" in line]
    return line
