"""The copies of stored errors, with the real errors of HTTP clients."""

import asyncio
import dataclasses
import http.server
import json
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from datetime import timedelta
from typing import Any, ClassVar

import aiohttp
import httpx
import limpet
import pytest
import requests
from limpet._instances._step_error import encode_error, rebuild_error
from scripted import keys_of

HEADERS = {"Authorization": "Bearer secret-api-key"}
ADVICE = "catch the error inside the step's function"


class Declining(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.path != "/hang-up":
            self.send_error(402)

    def log_message(self, *_: Any) -> None:
        pass


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with http.server.HTTPServer(("127.0.0.1", 0), Declining) as server, pytest.MonkeyPatch.context() as patch:
        patch.setenv("no_proxy", "*")
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


def with_httpx(url: str) -> None:
    httpx.get(url, headers=HEADERS).raise_for_status()


def with_requests(url: str) -> None:
    requests.get(url, headers=HEADERS).raise_for_status()


def with_urllib(url: str) -> None:
    urllib.request.urlopen(urllib.request.Request(url, headers=HEADERS))


async def with_aiohttp(url: str) -> None:
    async with aiohttp.ClientSession(raise_for_status=True) as session:
        await session.get(url, headers=HEADERS)


CLIENTS = [
    (with_httpx, "", httpx.HTTPStatusError, ["response", "request"], []),
    (with_httpx, "hang-up", httpx.RemoteProtocolError, ["request"], []),
    (with_requests, "", requests.HTTPError, ["response", "request"], []),
    (with_requests, "hang-up", requests.ConnectionError, ["request"], ["response"]),
    (with_urllib, "", urllib.error.HTTPError, ["headers", "read", "fp"], ["code", "reason"]),
    (with_aiohttp, "", aiohttp.ClientResponseError, ["request_info", "headers"], ["status", "message"]),
]


@pytest.mark.parametrize(("get", "path", "cls", "lost", "kept"), CLIENTS)
async def test_first_attempt_warns_and_the_copy_explains(
    url: str, get: Any, path: str, cls: Any, lost: list[str], kept: list[str], caplog: pytest.LogCaptureFixture
) -> None:
    errors, warnings = [], []

    async def method(_: Any) -> None:
        with pytest.raises(cls) as caught:
            await limpet.step("pay", get, url + path, at_most_once=True)
        errors.append(caught.value)
        warnings.append(len(caplog.messages))
        await limpet.step("end", asyncio.sleep, 0)

    async with keys_of(dict) as keys:
        keys.cluster.kill_worker_after_step("end")
        await keys.run(method)
        [(_, run, _)] = keys.cluster._runs.values()
    original, copy = errors
    assert warnings == [1, 1] and "'pay'" in caplog.text and ADVICE in caplog.text
    assert "secret" not in repr(run.steps.load()) + caplog.text
    assert (str(copy), type(copy).__name__) == (str(original), type(original).__name__)
    assert [getattr(copy, name) for name in kept] == [getattr(original, name) for name in kept]
    for name in lost:
        assert hasattr(original, name) and not hasattr(copy, name)
        with pytest.raises(AttributeError, match=f"{name!r}.*stored error.*{ADVICE}"):
            getattr(copy, name)


@pytest.mark.parametrize(("get", "path", "cls"), [client[:3] for client in CLIENTS])
async def test_ordinary_step_stores_no_inexact_error(
    url: str, get: Any, path: str, cls: Any, caplog: pytest.LogCaptureFixture
) -> None:
    async def method(_: Any) -> None:
        with pytest.raises(cls):
            await limpet.step("card", get, url + path)
        assert caplog.messages == []  # the method could still retry the step
        await limpet.step("wallet", asyncio.sleep, 0)

    async with keys_of(dict) as keys:
        await keys.run(method)
        [(_, run, _)] = keys.cluster._runs.values()
    assert run.steps.errors == {} and ["'card'" in line and ADVICE in line for line in caplog.messages] == [True]


def test_stored_error_of_urllib_without_its_missing_parts_raises_no_key_error() -> None:
    stored = json.loads(encode_error(urllib.error.HTTPError("url", 402, "no", {}, None)).json)
    del stored["python"]["missing"]
    with pytest.raises(AttributeError, match=ADVICE):
        rebuild_error(json.dumps(stored), "").read()


class Detailed(Exception):
    def __init__(self, **attributes: Any) -> None:
        vars(self).update(attributes)


class Slotted(Exception):
    __slots__ = ["status"]

    def __init__(self) -> None:
        self.status = 402


@dataclasses.dataclass(frozen=True)
class Frozen(Exception):
    status: int


def with_context(error: Exception) -> Exception:
    error.__cause__ = error.__context__ = OSError(object())
    error.add_note("a note")
    return error


class Registered(Exception):
    """As in some API clients, each subclass registers itself for its status."""

    by_status: ClassVar[dict[int, type[Exception]]] = {}
    status = 0

    def __init_subclass__(cls) -> None:
        cls.by_status[cls.status] = cls

    def __init__(self, message: str) -> None:
        self._message = message

    def __str__(self) -> str:
        return self._message


class NotFound(Registered):
    status = 404


def local_error() -> Exception:
    class Local(Exception):
        pass

    return Local()


@pytest.mark.parametrize(
    ("error", "missing"),
    [
        (with_context(ValueError("no", 5)), ""),
        (TimeoutError(), ""),
        (FileNotFoundError(2, "No such file", "a.txt"), ""),
        (json.JSONDecodeError("bad", "{", 1), ""),
        (limpet.AppError("sold_out", "no"), ""),
        (limpet.CallError("run", "FAILED", "no"), ""),
        (limpet.RetryAfterError("later", after=timedelta(seconds=7)), ""),
        (limpet.StateError("full", "limpet.state_limit"), ""),
        (Frozen(402), ""),
        (Detailed(body={"codes": [1, None]}), ""),
        (Detailed(status=402, pair=(1, 2)), "pair"),
        (Detailed(_token="secret"), "_token"),
        (Detailed(body="x" * 60_000), "body"),
        (Slotted(), "status"),
        (KeyError((1, 2)), "args"),
        (ValueError("x" * 200_000), "args, its exact message"),
        (local_error(), "its class"),
        (ExceptionGroup("two", [ValueError()]), "its class, message, exceptions, args"),
    ],
)
def test_copy_is_exact_or_names_what_it_lacks(error: Exception, missing: str) -> None:
    encoded = encode_error(error)
    assert encoded.missing == missing and "secret" not in encoded.json
    assert (type(rebuild_error(encoded.json, encoded.reason)) is type(error)) == (not missing)


@pytest.mark.parametrize("at_most_once", [False, True])
async def test_copy_does_not_enter_a_registry_of_subclasses(at_most_once: bool) -> None:
    async def fetch(message: str) -> None:
        raise Registered.by_status[404](message)

    async def fetch_twice(_: object) -> list[str]:
        messages = []
        for message in "first", "second":
            try:
                await limpet.step("fetch", fetch, message, at_most_once=at_most_once)
            except NotFound as error:
                messages.append(str(error))
        return messages

    async with keys_of(dict) as keys:
        assert await keys.run(fetch_twice) == ["first", "second"]
    assert Registered.by_status == {404: NotFound}
