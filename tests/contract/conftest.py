"""Runs each scenario for the worker of each language, and for the callers of the other two."""

import contextlib

import pytest
from driver import LANGUAGES, Bed
from limpet.testing import DevCluster


def pytest_addoption(parser):
    parser.addoption("--worker", action="append", choices=LANGUAGES, help="test only the worker of this language")


def pytest_configure(config):
    config.addinivalue_line("markers", "slow: a scenario that waits for long, and belongs to the tests of a release")
    config.addinivalue_line("markers", "slow_link: a scenario of a release that tests all languages side by side")
    config.addinivalue_line("markers", "last_release: a scenario that needs the programs of the last release")
    config.addinivalue_line("markers", "languages: a scenario only for the workers of the given languages")


def pytest_generate_tests(metafunc):
    """Sets `language`, which is the language of the worker, and `other`, which is that of the caller."""
    languages = metafunc.config.getoption("worker") or LANGUAGES
    if "other" in metafunc.fixturenames:
        pairs = [(language, other) for language in languages for other in LANGUAGES if other != language]
        metafunc.parametrize(("language", "other"), pairs)
    elif "language" in metafunc.fixturenames:
        metafunc.parametrize("language", languages)


def pytest_collection_modifyitems(items):
    def applies(item):
        marker = item.get_closest_marker("languages")
        return marker is None or item.callspec.params["language"] in marker.args

    items[:] = filter(applies, items)


@pytest.fixture(scope="session")
def new_bed(tmp_path_factory):
    @contextlib.contextmanager
    def start(**options):
        with DevCluster(**options) as cluster, contextlib.ExitStack() as cleanup:
            yield Bed(cluster, tmp_path_factory.mktemp("store"), cleanup)

    return start


@pytest.fixture(scope="session")
def bed(new_bed):
    with new_bed() as started:
        yield started


@pytest.fixture
def key(bed, language):
    return bed.key(language)


@pytest.fixture
def caller(bed, other):
    return bed.caller(other)


@pytest.fixture
def next_language(language):
    return LANGUAGES[(LANGUAGES.index(language) + 1) % len(LANGUAGES)]


@pytest.fixture
def one_caller(bed, next_language):
    """The caller for scenarios in which only the worker matters."""
    return bed.caller(next_language)
