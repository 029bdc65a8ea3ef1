"""The addresses of a cluster's nodes, and the search for a node that answers."""

import asyncio
import contextlib
import json
import random
import socket
import ssl
import time
import urllib.request
from collections.abc import Iterable
from http.client import HTTPException

from limpet._base._settings import Settings, split_address
from limpet._errors import ClusterError
from limpet._wire.connection import Code, Connection, Endpoint, RpcError
from limpet._wire.thread import in_thread

# The next address is tried after this time, while the earlier tries go on.
_STAGGER_SECONDS = 0.2
_CONNECT_SECONDS = 5
# While other tries wait for an answer, a failed address is tried again after this time. It may be a restarting proxy.
_REPEAT_SECONDS = 0.5
# A node that has failed is tried last for this time.
_AVOID_SECONDS = 30


class Addresses:
    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._given = random.sample(settings.addresses, len(settings.addresses))  # so that clients use different nodes
        self._learned: list[str] = []
        self._failed_at: dict[Endpoint, float] = {}
        self._tls: ssl.SSLContext | None = None

    def learn(self, addresses: Iterable[str]) -> None:
        """Sets the addresses that the cluster has named. They come last, because they may be unreachable from here."""
        if not self._settings.is_under_agent:
            learned = [address for address in addresses if address and address not in self._given]
            self._learned = random.sample(learned, len(learned)) or self._learned

    def forget(self, endpoint: Endpoint) -> bool:
        """Removes a learned address. It returns False for a given one."""
        self._learned = [address for address in self._learned if address != endpoint.address]
        return endpoint.address not in self._given

    def mark_failed(self, endpoint: Endpoint) -> None:
        now = time.monotonic()
        self._failed_at = {known: at for known, at in self._failed_at.items() if now - at < _AVOID_SECONDS}
        self._failed_at[endpoint] = now

    async def connect(self) -> Connection:
        """Returns a connection to the first node that answers. It raises `RpcError` if there is none."""
        errors: dict[str, str] = {}
        tls = self._read_tls()
        endpoints = await self._resolve([*self._given, *self._learned], errors)
        endpoints.sort(key=lambda endpoint: self._failed_at.get(endpoint, 0))
        tries: set[asyncio.Task[Connection | None]] = set()
        repeats: set[asyncio.Task[Connection | None]] = set()  # they don't prolong the search
        has_asked_url = False

        async def repeat(endpoint: Endpoint) -> Connection | None:
            while True:
                await asyncio.sleep(_REPEAT_SECONDS)
                if connection := await self._open(endpoint, tls, errors):
                    return connection

        async def try_first(endpoint: Endpoint) -> Connection | None:
            if not (connection := await self._open(endpoint, tls, errors)):
                repeats.add(asyncio.create_task(repeat(endpoint)))
            return connection

        try:
            while endpoints or tries or not has_asked_url:
                if endpoints:
                    tries.add(asyncio.create_task(try_first(endpoints.pop(0))))
                elif not has_asked_url:
                    has_asked_url = True
                    tries.add(asyncio.create_task(self._ask_url(endpoints, errors)))
                pending = tries | repeats
                done, _ = await asyncio.wait(pending, timeout=_STAGGER_SECONDS, return_when=asyncio.FIRST_COMPLETED)
                for finished in done:
                    tries.discard(finished)
                    repeats.discard(finished)
                    if connection := finished.result():
                        return connection
        finally:
            for unused in tries | repeats:
                if not unused.cancel() and (spare := unused.result()):
                    spare.close("another node was faster")
        raise RpcError(Code.UNAVAILABLE, "; ".join(f"{address}: {error}" for address, error in errors.items()))

    def _read_tls(self) -> ssl.SSLContext | None:
        """Reads renewed files. While they are half written, the earlier ones apply."""
        try:
            self._tls = self._settings.tls.context(http2=True) if self._settings.tls else None
        except ClusterError:
            if self._tls is None:
                raise
        return self._tls

    async def _open(self, endpoint: Endpoint, tls: ssl.SSLContext | None, errors: dict[str, str]) -> Connection | None:
        server_name = self._settings.tls.server_name if self._settings.tls else ""
        try:
            async with asyncio.timeout(_CONNECT_SECONDS):
                return await Connection.open(endpoint, self._settings.token, tls, server_name)
        except ssl.SSLError as error:
            errors[endpoint.address] = f"{error}; check LIMPET_TLS, LIMPET_TLS_CA and LIMPET_TLS_SERVER_NAME"
        except ConnectionRefusedError:
            errors[endpoint.address] = "connection refused"
        except OSError as error:
            errors[endpoint.address] = str(error) or "no answer"
        self.mark_failed(endpoint)
        return None

    async def _resolve(self, addresses: list[str], errors: dict[str, str]) -> list[Endpoint]:
        async def resolve(address: str) -> list[Endpoint]:
            try:
                host, port = split_address(address)
                async with asyncio.timeout(_CONNECT_SECONDS):
                    found = await in_thread(lambda: socket.getaddrinfo(host, port, type=socket.SOCK_STREAM))
            except (OSError, ValueError) as error:
                errors[address] = str(error) or "no answer from DNS"
                return []
            return [Endpoint(address, host, str(item[4][0]), port) for item in random.sample(found, len(found))]

        return [endpoint for found in await asyncio.gather(*map(resolve, addresses)) for endpoint in found]

    async def _ask_url(self, endpoints: list[Endpoint], errors: dict[str, str]) -> None:
        """Adds the endpoints of nodes that only the HTTP address knows. A token names a single node."""
        known = {*self._given, *self._learned}
        if self._settings.url and not self._settings.is_under_agent:
            with contextlib.suppress(OSError, ClusterError, HTTPException, ValueError, LookupError, TypeError):
                self.learn(await in_thread(self._read_node_list))
        endpoints += await self._resolve([address for address in self._learned if address not in known], errors)

    def _read_node_list(self) -> list[str]:
        request = urllib.request.Request(f"{self._settings.url}/api/v1/nodes")
        request.add_unredirected_header("Authorization", f"Bearer {self._settings.token}")
        context = self._settings.tls.context(http2=False) if self._settings.tls else None
        with urllib.request.urlopen(request, timeout=2, context=context) as answer:
            return [str(address) for address in json.load(answer)["grpc"]]
