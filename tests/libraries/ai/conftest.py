"""Runs the async tests that have the mark `anyio` in asyncio."""

import os

import pytest

os.environ["PYDANTIC_AI_REQUIRE_CONFORMANCE_EXTRAS"] = "1"  # a case of Pydantic AI's suite must not be skipped


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "cluster: the test starts real nodes")


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"
