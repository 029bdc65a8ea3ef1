"""The search for a node that answers."""

import asyncio
import socket

from limpet._base._settings import Settings
from limpet._wire.addresses import Addresses

EMPTY_SETTINGS_FRAME = bytes([0, 0, 0, 4, 0, 0, 0, 0, 0])


def test_restarted_proxy_is_found_while_another_address_gives_no_answer():
    accepted = []

    def accept(_, writer):
        accepted.append(writer)
        writer.close() if len(accepted) == 1 else writer.write(EMPTY_SETTINGS_FRAME)

    async def connect(mute):
        async with await asyncio.start_server(accept, "127.0.0.1", 0) as proxy:
            addresses = tuple(f"127.0.0.1:{one.getsockname()[1]}" for one in (proxy.sockets[0], mute))
            connection = await Addresses(Settings("token", addresses, "", None)).connect()
            connection.close("the test is over")
            accepted[-1].close()
            assert (connection.endpoint.address, len(accepted)) == (addresses[0], 2)

    with socket.create_server(("127.0.0.1", 0)) as mute:
        asyncio.run(connect(mute))
