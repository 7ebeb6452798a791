"""Publishes numbered messages with NATS's C library, and receives them by a subscription."""

import itertools
from ctypes import CDLL, byref, c_char_p, c_int64, c_void_p

from trial import HOST, PORT, USER, expect, run

nats = CDLL("libnats.so")
nats.natsMsg_GetData.restype = nats.natsStatus_GetText.restype = c_char_p


def check(status):
    if status:
        raise ConnectionError(nats.natsStatus_GetText(status))


def client():
    connection, subscription, message = c_void_p(), c_void_p(), c_void_p()
    subject = f"orders.{USER}".encode()
    check(nats.natsConnection_ConnectTo(byref(connection), f"nats://{HOST}:{PORT}".encode()))
    check(nats.natsConnection_SubscribeSync(byref(subscription), connection, subject))
    for n in itertools.count(1):
        check(nats.natsConnection_PublishString(connection, subject, b"order %d" % n))
        check(nats.natsSubscription_NextMsg(byref(message), subscription, c_int64(3_600_000)))
        expect(nats.natsMsg_GetData(message), b"order %d" % n)
        yield


run(client)
