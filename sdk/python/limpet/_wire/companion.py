"""Keeps `limpet companion` running beside a worker. Go's internal/worker/companion describes its job and its lines.

A program may call `os.wait()` until it has no child left, so the companion detaches itself: the started process starts
the real companion, and ends. Where that is impossible or needless, it remains a child. In both cases, the companion has
ended when its output ends, and it is in the process group of the started process.

A worker with folders or ports can't work without its companion, which has the locks (`folders`), and the processes and
tunnels (`ports`). The lines about them can fill the pipe, so a further thread writes them.
"""

import asyncio
import contextlib
import contextvars
import json
import os
import queue
import signal
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

from limpet._base import _log
from limpet._base._program import find_program
from limpet._base._settings import Settings
from limpet._wire.folders import Folders
from limpet._wire.ports import Ports
from limpet._wire.requests import Line, Requests, Write
from limpet._wire.thread import submit, wire_loop

_NAME_SECONDS = 3
_DUTIES_SECONDS = 60
_STOP_SECONDS = 1
# After this many short lives in a row, each restart follows a pause.
_QUICK_RESTARTS = 5
_SHORT_LIFE_SECONDS = 1
_MIN_PAUSE_SECONDS = 0.05
_MAX_PAUSE_SECONDS = 30
_KILLED = -9
_FAILED = 1
_F_SETNOSIGPIPE = 73  # of macOS


class Disk(NamedTuple):
    path: str  # absolute
    is_hard: Mapping[str, bool]  # by the spaces of the classes with a folder


class Duties(NamedTuple):
    """The work for which a worker depends on its companion: a disk, ports, or both."""

    worker_name: str
    disk: Disk | None
    has_ports: bool
    is_only_job: bool  # true if the companion must not watch the worker


class Companion:
    """Only the wire thread calls the public methods. Another thread starts the process, and reads its lines."""

    def __init__(self, settings: Settings, incarnation: str, duties: Duties | None = None) -> None:
        self._requests = Requests()
        self.folders, self.ports = Folders(self._requests), Ports(self._requests)
        self._settings = settings
        self._duties = duties
        self._name = self._disk_id = ""
        self._has_accepted = False  # true once a companion has taken on all duties
        self._problem = ""  # why no companion has
        self._has_answered = asyncio.Event()  # also set if there is no companion
        self._is_started = False
        self._may_register = asyncio.Event()
        self._has_ended = asyncio.Event()
        self._must_stop = threading.Event()
        self._lock = threading.Lock()  # for the following fields
        self._process: subprocess.Popen[bytes] | None = None
        self._write: Callable[[Line], object] | None = None
        self._first_line: dict[str, object] = {
            "parent": os.getpid(),
            "addresses": settings.addresses,
            "token": settings.token,
            "incarnation": incarnation,
        }
        if duties:
            self._first_line |= {"disk_only": duties.is_only_job, "has_ports": duties.has_ports}
        if duties and (disk := duties.disk):
            classes = [{"space": space, "hard": is_hard} for space, is_hard in disk.is_hard.items()]
            self._first_line["disk"] = {"path": disk.path, "worker_name": duties.worker_name, "classes": classes}

    def start(self) -> None:
        try:
            env = {**os.environ, "GOMAXPROCS": "1"}
            if tls := self._settings.tls:
                files = {"ca": tls.ca_file, "cert": tls.cert_file, "key": tls.key_file}
                paths = {name: os.path.abspath(file) for name, file in files.items() if file}
                self._first_line["tls"] = {**paths, "server_name": tls.server_name}
                # A Python with its own OpenSSL, such as conda's, has its authorities where Go doesn't look.
                trusted = ssl.get_default_verify_paths()
                defaults = {"SSL_CERT_FILE": trusted.cafile, "SSL_CERT_DIR": trusted.capath}
                env |= {name: os.path.abspath(path) for name, path in defaults.items() if path}
            # The first process of a container inherits all orphans, and Windows has no wait for any child.
            if os.getpid() != 1 and sys.platform != "win32":
                env["LIMPET_COMPANION_DETACH_FROM"] = str(os.getpid())
            arguments = find_program(), env
            thread = threading.Thread(target=self._supervise, args=arguments, name="limpet-companion", daemon=True)
            contextvars.Context().run(thread.start)
        except (OSError, RuntimeError) as error:
            self._note_absence(error)
            self._has_answered.set()
        else:
            self._is_started = True
            wire_loop().call_later(_NAME_SECONDS, self._may_register.set)

    async def name(self) -> str:
        """Returns the name in gossip, or "" if there is no companion, or if it starts too slowly."""
        if self._is_started:
            await self._may_register.wait()
        return "" if self._duties and self._duties.is_only_job else self._name

    async def wait_for_duties(self) -> str:
        """Returns the ID of the disk, or "" without one. It raises `RuntimeError` if the companion can't do a duty."""
        assert self._duties
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._has_answered.wait(), _DUTIES_SECONDS)
        if not self._has_accepted:
            problem = self._problem or self._describe_absence(f"it hasn't answered within {_DUTIES_SECONDS} s")
            raise RuntimeError(f"the worker {self._duties.worker_name} {problem}")
        return self._disk_id

    def set_worker(self, worker_id: str, node: str) -> None:
        self._send({"worker": worker_id, "node": node})

    async def stop(self) -> None:
        """Lets the companion leave gossip, and waits for its end.

        While an abandoned method keeps its folder, the companion stays until that method or the process ends.
        Such a method doesn't keep its servers.
        """
        self.ports.close_all()
        if not self._is_started or self.folders.defer_until_closed(lambda: submit(self.stop())):
            return
        self._must_stop.set()
        self._send({"stop": True})
        killing = wire_loop().call_later(_STOP_SECONDS, self._kill)
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._has_ended.wait(), 2 * _STOP_SECONDS)
        killing.cancel()

    def _send(self, line: Mapping[str, object]) -> None:
        with self._lock:
            self._first_line |= line
            if self._write:
                self._write(line)

    def _kill(self) -> None:
        with self._lock, contextlib.suppress(OSError):  # the program may have changed its user
            if self._process and sys.platform == "win32":
                self._process.kill()
            elif self._process:
                os.killpg(self._process.pid, signal.SIGKILL)

    def _supervise(self, program: str, env: Mapping[str, str]) -> None:
        short_lives, pause = 0, 0.0
        try:
            while not self._must_stop.wait(pause):
                began, status = time.monotonic(), None
                try:
                    status = self._run_once(program, env)
                    reason = f"`{program} companion` has ended with status {status}"
                except Exception as error:  # an audit hook can forbid the start with any exception
                    reason = f"can't run {program}: {error}"
                if self._must_stop.is_set():
                    return
                if not (self._has_accepted if self._duties else self._name):
                    self._note_absence(reason)
                    return
                short_lives = short_lives + 1 if time.monotonic() - began < _SHORT_LIFE_SECONDS else 0
                if short_lives <= _QUICK_RESTARTS:
                    pause = 0
                elif status == _KILLED:
                    pause = _MIN_PAUSE_SECONDS
                else:
                    pause = min(max(2 * pause, _MIN_PAUSE_SECONDS), _MAX_PAUSE_SECONDS)
                    _log.warn_once(f"the companion keeps failing: {reason}")
        finally:
            self._requests.end()
            for event in self._may_register, self._has_answered, self._has_ended:
                wire_loop().call_soon_threadsafe(event.set)

    def _run_once(self, program: str, env: Mapping[str, str]) -> int:
        """Runs one companion, and returns its exit status. If it is detached, a silent end counts as a kill."""
        is_detached = has_failed = False
        with contextlib.ExitStack() as cleanup:
            stdin, to_child = (cleanup.enter_context(contextlib.closing(_Descriptor(end))) for end in os.pipe())
            from_child, stdout = (cleanup.enter_context(contextlib.closing(_Descriptor(end))) for end in os.pipe())
            process = subprocess.Popen(
                [program, "companion"],
                stdin=stdin.number,
                stdout=stdout.number,
                stderr=subprocess.DEVNULL,
                env=env,
                cwd=os.path.dirname(program),
                start_new_session=True,
                creationflags=getattr(subprocess, "DETACHED_PROCESS", 0),
            )
            stdin.close()
            stdout.close()
            try:
                enqueue = cleanup.enter_context(_write_in_thread(to_child)) if self._duties else None
                with self._lock:
                    self._process, self._write = process, enqueue or to_child.write_line
                    if self._must_stop.is_set():
                        return 0
                    if enqueue:
                        with self._requests.lock:
                            restored = {"folders": self.folders.describe(), "instances": self.ports.describe()}
                            self._requests.connect(self._first_line | restored, enqueue)
                    else:
                        to_child.write_line(self._first_line)
                for line in from_child.read_lines():
                    try:
                        message = dict(json.loads(line))
                    except (ValueError, TypeError):  # another program can print anything
                        has_failed = True
                        continue
                    if message.get("detached"):
                        is_detached = True
                        process.wait()  # at once, because a method's `os.wait()` would return this process
                    self._receive(message)
            finally:
                self._kill()
                with self._lock:
                    self._process = self._write = None  # another group can get the number
                process.wait()
        if is_detached:
            return _FAILED if has_failed else _KILLED
        return process.returncode

    def _receive(self, line: dict[str, Any]) -> None:
        if "resume" in line:
            with self._lock:
                self._first_line["resume"] = line["resume"]
        if line.keys() & {"name", "disk", "disk_error"}:
            self._name = str(line.get("name", ""))
            if self._duties:
                self._check_duties(self._duties, line)
            for event in self._may_register, self._has_answered:
                wire_loop().call_soon_threadsafe(event.set)
        if "warning" in line:
            _log.warn_once(f"companion: {line['warning']}")
        if "info" in line:
            _log.info(str(line["info"]))
        if answer := line.get("answer"):
            self._requests.finish(answer["id"], answer)
        if "lost" in line:
            self.folders.mark_lost(line["lost"])
            self.ports.mark_lost(line["lost"])
        if "ended" in line:
            self.ports.mark_ended(line["ended"])

    def _check_duties(self, duties: Duties, line: Line) -> None:
        disk, found, problem = duties.disk, line.get("disk") or "", ""
        if disk and not found:
            problem = f"can't use the disk {disk.path}: {line.get('disk_error')}"
        elif disk and self._has_accepted and found != self._disk_id:
            problem = f"can't use the disk {disk.path}: it has another ID now; restart the worker"
        if not self._has_accepted:
            self._disk_id, self._problem, self._has_accepted = found, problem, not problem
        elif problem:
            _log.warn_once(f"the restarted companion {problem}")

    def _describe_absence(self, reason: object) -> str:
        if self._duties and (disk := self._duties.disk):
            return f"can't use the disk {disk.path}: folders need `limpet companion`, but {reason}"
        return f"can't serve its ports: ports need `limpet companion`, but {reason}"

    def _note_absence(self, reason: object) -> None:
        if self._duties:
            self._problem = self._problem or self._describe_absence(reason)
        else:
            _log.info(f"the worker has no companion, so the cluster needs some seconds to notice a crash: {reason}")


class _Descriptor:
    """An end of a pipe. The program may close it and reuse its number, so each operation first checks the file."""

    def __init__(self, number: int) -> None:
        self.number = number
        self._file: os.stat_result | None = os.fstat(number)

    def read_lines(self) -> Iterator[bytes]:
        rest = b""
        with contextlib.suppress(OSError):
            while self._is_open() and (data := os.read(self.number, 1 << 16)):
                *lines, rest = (rest + data).split(b"\n")
                yield from lines

    def write_line(self, line: Mapping[str, object]) -> None:
        """Ignores a closed pipe. Only threads of the library may call it, because it blocks SIGPIPE in the thread."""
        data = json.dumps(line).encode() + b"\n"
        with contextlib.suppress(OSError):
            while data and self._is_open():
                if sys.platform == "darwin":  # it would send the signal to another thread
                    import fcntl

                    fcntl.fcntl(self.number, _F_SETNOSIGPIPE, 1)
                elif sys.platform != "win32":
                    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGPIPE])
                data = data[os.write(self.number, data) :]

    def close(self) -> None:
        if self._is_open():
            self._file = None
            os.close(self.number)

    def _is_open(self) -> bool:
        try:
            return self._file is not None and os.path.samestat(self._file, os.fstat(self.number))
        except OSError:
            return False


@contextlib.contextmanager
def _write_in_thread(pipe: _Descriptor) -> Iterator[Write]:
    """Yields a function that queues a line. The pipe's reader must have ended before the end of the block."""
    lines: queue.SimpleQueue[Line | Callable[[], object] | None] = queue.SimpleQueue()

    def write_all() -> None:
        while (line := lines.get()) is not None:
            if callable(line):
                line()
            else:
                pipe.write_line(line)

    thread = threading.Thread(target=write_all, name="limpet-companion-input", daemon=True)
    thread.start()
    try:
        yield lines.put
    finally:
        lines.put(None)
        thread.join(_STOP_SECONDS)
