"""A worker's /health and /metrics, with the answers and the names of the published SDK's health server."""

import asyncio
import contextlib
import json
import threading
import time
from collections.abc import AsyncIterator, Callable, Mapping
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from limpet._base import _log
from limpet._base._settings import Health

_TICK_SECONDS = 0.5

# Returns STARTING, HEALTHY or UNHEALTHY, the numbers "used" and "limit" for each type of slots, and the number of
# instances that were dropped unsaved.
Inspect = Callable[[], tuple[str, Mapping[str, Mapping[str, int]], int]]


@contextlib.asynccontextmanager
async def serve_health(settings: Health, inspect: Inspect) -> AsyncIterator[None]:
    """Answers in a thread, so that it can report a blocked event loop."""
    last_tick = time.monotonic()

    async def tick() -> None:
        nonlocal last_tick
        while True:
            last_tick = time.monotonic()
            await asyncio.sleep(_TICK_SECONDS)

    class Handler(BaseHTTPRequestHandler):
        timeout = 10

        def do_GET(self) -> None:
            status, slots, unsaved = inspect()
            lag = max(0, time.monotonic() - last_tick - _TICK_SECONDS)
            status = "UNHEALTHY" if lag > settings.max_blocked_seconds else status
            match self.path.partition("?")[0]:
                case "/health":
                    body = json.dumps({"status": status, "slots": slots}).encode()
                    self._answer(200 if status == "HEALTHY" else 503, "application/json", body)
                case "/metrics":
                    self._answer(200, "text/plain", _metrics(status == "HEALTHY", lag, slots, unsaved))
                case _:
                    self.send_error(404)

        def log_message(self, format: str, *args: Any) -> None:
            pass

        def _answer(self, status: int, content_type: str, body: bytes) -> None:
            self.send_response(status)
            self.send_header("Content-Type", content_type)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    with contextlib.ExitStack() as cleanup:
        try:
            server = cleanup.enter_context(ThreadingHTTPServer((settings.host, settings.port), Handler))
        except OSError as error:  # several workers of a machine can have the same settings
            _log.error(f"the health server can't listen on the port {settings.port}: {error}")
        else:
            threading.Thread(target=server.serve_forever, args=[0.1], name="limpet-health", daemon=True).start()
            cleanup.callback(server.shutdown)
            cleanup.callback(asyncio.create_task(tick()).cancel)
        yield


def _metrics(is_healthy: bool, lag: float, slots: Mapping[str, Mapping[str, int]], unsaved: int) -> bytes:
    from prometheus_client import generate_latest

    lines = []
    for name, values in {
        "listener_health": {"": float(is_healthy)},
        "event_loop_lag_seconds": {"": lag},
        "used_slots": {f'{{slot_pool="{pool}"}}': float(numbers["used"]) for pool, numbers in slots.items()},
        "slot_limit": {f'{{slot_pool="{pool}"}}': float(numbers["limit"]) for pool, numbers in slots.items()},
    }.items():
        lines.append(f"# TYPE hatchet_worker_{name} gauge\n")
        lines += [f"hatchet_worker_{name}{labels} {value}\n" for labels, value in values.items()]
    lines.append("# TYPE limpet_worker_unsaved_instances_total counter\n")
    lines.append(f"limpet_worker_unsaved_instances_total {unsaved}\n")
    return generate_latest() + "".join(lines).encode()
