"""The library inside a user's process: threads, event loops, forks, signals and logging."""

import asyncio
import subprocess
import sys
import textwrap
import threading
from concurrent.futures import ThreadPoolExecutor

import limpet
import pytest

app = limpet.App()
barrier = threading.Barrier(50)


@app.stateful()
class Counter(limpet.Stateful):
    count = 0

    async def add(self) -> int:
        self.count += 1
        await self.stream(str(self.count))
        return self.count

    async def meet(self) -> None:
        await limpet.to_thread(barrier.wait, 30)

    async def block(self) -> int:
        return limpet.blocking.call(Counter.key("other").add)


@pytest.fixture
def worker(limpet_cluster):
    with limpet_cluster.connect(app):
        yield app.worker("embedded")


async def test_threads_with_and_without_event_loops_call_at_once(worker):
    def call(number):
        add = Counter.key("threads").add
        return asyncio.run(add()) if number % 2 else limpet.blocking.call(add)

    async with worker:
        with ThreadPoolExecutor(8) as pool:
            counts = await asyncio.to_thread(lambda: sorted(pool.map(call, range(100))))
    assert counts == list(range(1, 101))


async def test_blocking_call_can_be_read_and_attached(worker):
    def use():
        started = limpet.blocking.start(Counter.key("blocking").add)
        attached = limpet.blocking.attach(Counter.key("blocking").add, started.run_id)
        return [chunk.text for chunk in started], attached.result()

    async with worker:
        assert await asyncio.to_thread(use) == (["1"], 1)
        with pytest.raises(limpet.CallError, match="use await instead"):
            await Counter.key("blocking").block()


async def test_threads_of_many_keys_do_not_wait_for_each_other(worker):
    async with worker:
        await asyncio.gather(*(Counter.key(number).meet() for number in range(barrier.parties)))
    assert not barrier.broken


PROGRAM = """
import asyncio, atexit, decimal, logging, os, sys
import limpet

app = limpet.App()

@app.stateful(name={name!r}, saves="on_leave")
class Program(limpet.Stateful):
    async def run(self, text: str) -> str:
{method}

    async def save(self) -> None:
        print("saved")

decimal.getcontext().prec = 4

async def main():
    async with app.worker("program"):
{main}

asyncio.run(main())
"""


@pytest.fixture
def run(limpet_cluster, request, tmp_path):
    def run_program(method, main, status=0):
        bodies = {"method": method, "main": main}
        bodies = {part: textwrap.indent(textwrap.dedent(text), " " * 8) for part, text in bodies.items()}
        (tmp_path / "program.py").write_text(PROGRAM.format(name=request.node.name[:40], **bodies))
        done = subprocess.run([sys.executable, tmp_path / "program.py"], capture_output=True, text=True, timeout=60)
        assert done.returncode == status, done.stderr
        return done

    return run_program


def test_program_with_only_classes_does_not_load_or_mention_the_sdk(run):
    done = run(
        "raise ValueError(text)",
        """
        await asyncio.gather(Program.key("k").run("no"), return_exceptions=True)
        print([name for name in sys.modules if "hatchet" in name])
        """,
    )
    assert "\n[]\n" in done.stdout and "ValueError: no" in done.stderr
    assert "hatchet" not in (done.stdout + done.stderr).lower()


def test_forked_process_calls_after_its_parent_has_called(run):
    done = run(
        "return text",
        """
        print(await Program.key("k").run("parent"), flush=True)
        def fork():
            if not (child := os.fork()):
                print(limpet.blocking.call(Program.key("k").run, "child"), flush=True)
                os._exit(0)
            return os.waitpid(child, 0)[1]
        print(await asyncio.to_thread(fork), await Program.key("k").run("again"))
        """,
    )
    assert "parent\nchild\n0 again\n" in done.stdout


def test_line_of_logging_is_printed_and_stored_with_its_run(run, limpet_cluster):
    done = run(
        """
        logging.error("about %s", text)
        return self.run_id
        """,
        'print("run", await Program.key("k").run("lamps"))',
    )
    assert "about lamps" in done.stderr
    assert "about lamps" in limpet_cluster.run("run", "logs", done.stdout.split("run ")[1].split()[0])


def test_method_has_the_context_variables_of_the_program(run):
    assert "\n0.3333\n" in run("return str(decimal.Decimal(1) / 3)", 'print(await Program.key("k").run(""))').stdout


def test_exit_in_a_task_of_a_method_hands_the_keys_over_first(run):
    method = """
        async def leave():
            sys.exit(2)
        await asyncio.gather(leave())
        """
    assert "\nsaved\n" in run(method, 'await Program.key("k").run("")', status=2).stdout


def test_first_call_can_come_after_the_main_thread_has_returned(run):
    main = """
        # the worker has started the thread of the connections, but the caller has no connection yet
        atexit.register(lambda: print("started", limpet.blocking.start(Program.key("k").run, "").run_id))
        """
    assert "\nstarted " in run("return text", main).stdout
