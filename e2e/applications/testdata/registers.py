"""Writes the holding registers of a Modbus server in turn, and polls all of them."""

import itertools

from pymodbus.client import ModbusTcpClient
from pymodbus.exceptions import ConnectionException, ModbusIOException

from trial import HOST, NUMBER, PORT, expect, run


def checked(response):
    if isinstance(response, ModbusIOException):  # pymodbus returns it
        raise response
    expect(response.isError(), False)
    return response


def client():
    device = ModbusTcpClient(HOST, PORT, timeout=3600)
    first, registers = 100 * (NUMBER - 1), [0] * 100
    for i in itertools.count(1):
        registers[i % 100] = i
        checked(device.write_register(first + i % 100, i, slave=1))
        expect(checked(device.read_holding_registers(first, 100, slave=1)).registers, registers)
        yield


run(client, [ConnectionException, ModbusIOException])
