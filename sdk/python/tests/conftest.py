"""Runs each async test in an event loop of its own, and keeps the log lines of earlier tests out of its log."""

import asyncio
import inspect
import logging
from collections.abc import Iterator

import pytest
from limpet._wire import thread

pytest_plugins = ["pytest_limpet"]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rewrite-interface", action="store_true", help="write the public names to interface.txt")


@pytest.fixture
def caplog(caplog: pytest.LogCaptureFixture) -> Iterator[pytest.LogCaptureFixture]:
    """The library's thread outlives a test. Seconds after the test's node has stopped, its tasks warn of an outage."""
    earlier = asyncio.all_tasks(thread.wire_loop())

    class OwnLines(logging.Filter):
        def filter(self, record: logging.LogRecord) -> bool:
            return not (thread.is_in_loop(thread.wire_loop()) and asyncio.current_task() in earlier)

    with caplog.filtering(OwnLines()):
        yield caplog


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    if not inspect.iscoroutinefunction(pyfuncitem.obj):
        return None
    arguments = {name: pyfuncitem.funcargs[name] for name in inspect.signature(pyfuncitem.obj).parameters}
    asyncio.run(asyncio.wait_for(pyfuncitem.obj(**arguments), 120))
    return True
