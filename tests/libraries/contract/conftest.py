"""Runs each scenario for the worker of each language, and for the callers of the other two.

With --fakes, it runs each scenario with the fake cluster of each library, which is both the worker and the caller.
"""

import contextlib
import functools

import pytest
from driver import LANGUAGES, Bed
from fake_bed import FakeBed, FakeProbe
from interruption import Interruption
from limpet.testing import DevCluster


def pytest_addoption(parser):
    parser.addoption("--worker", action="append", choices=LANGUAGES, help="test only the worker of this language")
    parser.addoption("--fakes", action="store_true", help="test the fake clusters instead of real nodes")


def pytest_configure(config):
    config.addinivalue_line("markers", "slow: a scenario that waits for long with real nodes, and belongs to a release")
    config.addinivalue_line("markers", "slow_with_fakes: a scenario that waits for long even with a fake's clock")
    config.addinivalue_line("markers", "slow_link: a scenario of a release that tests all languages side by side")
    config.addinivalue_line("markers", "previous_release: a scenario that needs the programs of the previous release")
    config.addinivalue_line("markers", "languages: a scenario only for the workers of the given languages")
    config.addinivalue_line("markers", "needs_nodes: a scenario that makes no sense with a fake cluster")
    config.addinivalue_line("markers", "needs_fake: a scenario that moves the clock, or uses other tools of a fake")


def callers_of(config, language):
    """Returns the languages of a worker's callers, beginning with the next one in `LANGUAGES`."""
    place = LANGUAGES.index(language)
    return [language] if config.getoption("fakes") else [*LANGUAGES[place + 1 :], *LANGUAGES[:place]]


def pytest_generate_tests(metafunc):
    """Sets `language`, which is the language of the worker, and `other`, which is that of the caller."""
    languages = metafunc.config.getoption("worker") or LANGUAGES
    if "other" in metafunc.fixturenames:
        pairs = [(language, other) for language in languages for other in callers_of(metafunc.config, language)]
        metafunc.parametrize(("language", "other"), pairs)
    elif "language" in metafunc.fixturenames:
        metafunc.parametrize("language", languages)


def pytest_collection_modifyitems(config, items):
    def applies(item):
        needs_nodes = item.get_closest_marker("needs_nodes") or "new_bed" in item.fixturenames
        if needs_nodes if config.getoption("fakes") else item.get_closest_marker("needs_fake"):
            return False
        marker = item.get_closest_marker("languages")
        return marker is None or item.callspec.params["language"] in marker.args

    config.hook.pytest_deselected(items=[item for item in items if not applies(item)])
    items[:] = filter(applies, items)


@pytest.fixture(scope="session")
def new_bed(tmp_path_factory):
    @contextlib.contextmanager
    def start(*, park_after="100ms", **options):
        cluster = DevCluster(**options)
        cluster._lab_flags = [f"--lab-park-after={park_after}"]
        with cluster, contextlib.ExitStack() as cleanup:
            # The libraries themselves must leave a failed node, so they don't get the address of the load balancer.
            cluster.env["HATCHET_CLIENT_HOST_PORT"] = "ipv4:" + (cluster.data_dir / "addr").read_text().strip()
            yield Bed(cluster, tmp_path_factory.mktemp("store"), cleanup)

    return start


@pytest.fixture(scope="session")
def real_bed(new_bed):
    with new_bed() as started:
        yield started


@pytest.fixture(scope="session")
def fake_probe_of(tmp_path_factory):
    with contextlib.ExitStack() as cleanup:

        @functools.cache
        def start(language):
            return cleanup.enter_context(contextlib.closing(FakeProbe(language, tmp_path_factory.mktemp("store"))))

        yield start


@pytest.fixture
def bed(request, fake_probe_of):
    if request.config.getoption("fakes"):
        return FakeBed(fake_probe_of(request.getfixturevalue("language")))
    return request.getfixturevalue("real_bed")


@pytest.fixture
def key(bed, language):
    return bed.key(language)


@pytest.fixture
def caller(bed, other):
    return bed.caller(other)


@pytest.fixture
def next_language(pytestconfig, language):
    return callers_of(pytestconfig, language)[0]


@pytest.fixture
def one_caller(bed, next_language):
    """The caller for scenarios in which only the worker matters."""
    return bed.caller(next_language)


@pytest.fixture
def kill(bed, language, one_caller):
    return Interruption(bed, language, one_caller, kills=True)


@pytest.fixture(
    params=[pytest.param("killed", marks=pytest.mark.slow), pytest.param("cancelled", marks=pytest.mark.needs_nodes)]
)
def interruption(request, bed, language, one_caller):
    return Interruption(bed, language, one_caller, kills=request.param == "killed")
