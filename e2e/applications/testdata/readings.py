"""Publishes numbered readings by MQTT on one connection, and receives them on another one."""

import itertools

from paho.mqtt import client as mqtt

from trial import HOST, PORT, USER, expect, run


def check(error):
    if error:
        raise ConnectionError(mqtt.error_string(error))


def work_until(connection, is_done):
    while not is_done():
        check(connection.loop())


def connect(name):
    connection = mqtt.Client(f"{name}-{USER}")
    connection.connect(HOST, PORT, keepalive=3600)
    work_until(connection, connection.is_connected)
    return connection


def subscribe(display, qos):
    """Returns the list to which the connection adds its messages."""
    subscriptions, readings = [], []
    display.on_subscribe = lambda *_: subscriptions.append(True)
    display.on_message = lambda _, __, message: readings.append((message.topic, message.payload))
    display.subscribe("plant/#", qos=qos)
    work_until(display, lambda: subscriptions)
    return readings


def publish(sensor, reading):
    sent = sensor.publish("plant/pump", reading, qos=1)
    check(sent.rc)
    work_until(sensor, sent.is_published)


def client():
    sensor, display = connect("sensor"), connect("display")
    readings = subscribe(display, qos=1)
    for i in itertools.count(1):
        publish(sensor, i)
        work_until(display, lambda: readings)
        expect(readings, [("plant/pump", b"%d" % i)])
        readings.clear()
        yield


if __name__ == "__main__":
    run(client)
