"""The HTTP routes of Limpet for which the SDK has no calls."""

import asyncio
import contextlib
import functools
import json
import ssl
import time
from collections.abc import AsyncGenerator, AsyncIterator
from typing import Any

import aiohttp
from hatchet_sdk import ClientConfig

from limpet._errors import ClusterError

_STALE_KEYS_PER_REQUEST = 1000
# How long a reader of streamed text tries to reach a node.
_RESUME_SECONDS = 60


class UnavailableError(ClusterError):
    """The request may succeed if it is repeated."""


class Api:
    """Each request opens a new connection, so a name or a load balancer can lead it to any node that is up."""

    def __init__(self, config: ClientConfig) -> None:
        self._config = config

    async def hand_over(self, worker_id: str, deadline_seconds: int) -> dict[str, Any]:
        """Starts a drain that moves all keys, unless one is going on, and returns its progress."""
        return await self._post(f"workers/{worker_id}/hand-over", {"deadline": f"{deadline_seconds}s"})

    async def stale_keys(self, worker_id: str, space: str, fences: dict[str, int]) -> list[str]:
        """Returns the keys that are no longer bound to the worker with the given fence."""
        keys = [{"space": space, "key": key, "fence": str(fence)} for key, fence in fences.items()]
        stale: list[str] = []
        for first in range(0, len(keys), _STALE_KEYS_PER_REQUEST):
            body = {"keys": keys[first : first + _STALE_KEYS_PER_REQUEST]}
            answer = await self._post(f"workers/{worker_id}/stale-keys", body)
            stale += [item["key"] for item in answer.get("keys") or []]
        return stale

    async def follow(self, run_id: str) -> AsyncGenerator[tuple[str, Any], None]:
        """Yields the names and data of a run's events until the run ends, and resumes a stream that breaks."""
        headers = {"Accept": "text/event-stream"}
        timeout = aiohttp.ClientTimeout(sock_connect=2, sock_read=45)
        give_up_at: float | None = None
        while True:
            try:
                async with self._request("GET", f"calls/{run_id}", timeout, headers) as response:
                    give_up_at = None
                    async for event in _parse_events(response.content.iter_any()):
                        if event.get("event") in ("result", "error"):  # error replaces a result that is too large
                            return
                        if "id" in event:
                            headers["Last-Event-ID"] = event["id"]
                        if "data" in event:
                            yield event.get("event", ""), json.loads(event["data"])
            except UnavailableError:
                give_up_at = give_up_at or time.monotonic() + _RESUME_SECONDS
                if time.monotonic() > give_up_at:
                    raise
            await asyncio.sleep(0.25)

    async def _post(self, path: str, body: object) -> dict[str, Any]:
        async with self._request("POST", path, aiohttp.ClientTimeout(total=5, sock_connect=2), {}, body) as response:
            answer: dict[str, Any] = await response.json()
            return answer

    @contextlib.asynccontextmanager
    async def _request(
        self, method: str, path: str, timeout: aiohttp.ClientTimeout, headers: dict[str, str], body: object = None
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        url = f"{self._config.server_url.rstrip('/')}/api/v1/{path}"
        headers = {**headers, "Authorization": f"Bearer {self._config.token}"}
        try:
            async with (
                aiohttp.ClientSession(timeout=timeout) as session,
                session.request(method, url, headers=headers, json=body, ssl=self._tls) as response,
            ):
                if response.status != 200:
                    is_temporary = response.status in (408, 429) or response.status >= 500
                    message = f"{method} {url}: HTTP {response.status}: {(await response.text()).strip()[:500]}"
                    raise (UnavailableError if is_temporary else ClusterError)(message)
                yield response
        except aiohttp.ClientConnectorCertificateError as error:
            raise ClusterError(f"{method} {url}: {error}") from error
        except (aiohttp.ClientError, TimeoutError) as error:
            raise UnavailableError(f"{method} {url}: {str(error) or type(error).__name__}") from error

    @functools.cached_property
    def _tls(self) -> ssl.SSLContext | bool:
        if not self._config.server_url.startswith("https:"):
            return True  # aiohttp's default
        settings = self._config.tls_config
        context = ssl.create_default_context(cafile=settings.root_ca_file)
        if settings.cert_file:
            context.load_cert_chain(settings.cert_file, settings.key_file)
        return context


async def _parse_events(blocks: AsyncIterator[bytes]) -> AsyncIterator[dict[str, str]]:
    """Yields the fields of complete server-sent events. aiohttp's own reader of lines refuses long ones."""
    event: dict[str, str] = {}
    rest = b""
    async for block in blocks:
        *lines, rest = (rest + block).split(b"\n")
        for line in lines:
            name, _, value = line.decode().removesuffix("\r").partition(":")
            if name:
                event[name] = value.removeprefix(" ")
            elif not line.strip():
                yield event
                event = {}
