"""Publishes messages with confirmations, and consumes them. With the argument "unnamed", the broker names the queue."""

import itertools

import pika

from trial import ARGUMENTS, HOST, PORT, USER, expect, run


def client():
    with pika.BlockingConnection(pika.ConnectionParameters(HOST, PORT)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        queue = channel.queue_declare("" if "unnamed" in ARGUMENTS else USER).method.queue
        for n in itertools.count(1):
            channel.basic_publish("", queue, f"job {n} of {USER}")
            method, _, body = next(channel.consume(queue))
            expect(body, f"job {n} of {USER}".encode())
            channel.basic_ack(method.delivery_tag)
            yield


run(client, [pika.exceptions.AMQPConnectionError])
