"""Adds numbers to a variable of bc, over a WebSocket."""

import asyncio
import itertools

import websockets

from trial import HOST, PORT, expect, run


async def connect():
    return await websockets.connect(f"ws://{HOST}:{PORT}/", open_timeout=None, ping_timeout=None)


def client():
    wait = asyncio.new_event_loop().run_until_complete
    socket = wait(connect())
    for n in itertools.count(1):
        wait(socket.send(f"(total += {n})"))
        expect(wait(socket.recv()), str(n * (n + 1) // 2))
        yield


run(client, [websockets.ConnectionClosed])
