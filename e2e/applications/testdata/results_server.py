"""Acknowledges each HL7 message, with this server's time and a random control id."""

import asyncio
import contextlib

import hl7.mllp


async def receive(reader, writer):
    with contextlib.closing(writer), contextlib.suppress(EOFError, ConnectionError):
        while True:
            message = await reader.readmessage()
            writer.writemessage(message.create_ack())
            await writer.drain()


async def serve():
    server = await hl7.mllp.start_hl7_server(receive, "0.0.0.0", 2575)
    await server.serve_forever()


asyncio.run(serve())
