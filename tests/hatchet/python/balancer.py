"""A load balancer for TCP, for tests that must choose the node which a program with one address uses first."""

import contextlib
import socket
import threading
from collections.abc import Sequence


class Balancer:
    """Passes each connection on to the first of the ports on loopback that accepts it."""

    def __init__(self, ports: Sequence[int]) -> None:
        self._ports = ports
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)  # ends the call of accept
        self._listener.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._forward, args=(self._listener.accept()[0],), daemon=True).start()

    def _forward(self, client: socket.socket) -> None:
        with client:
            for port in self._ports:
                with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)) as node:
                    upstream = threading.Thread(target=_copy, args=(client, node), daemon=True)
                    upstream.start()
                    _copy(node, client)
                    upstream.join()
                    return


def _copy(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(1 << 16):
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)
