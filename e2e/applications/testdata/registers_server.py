"""A Modbus TCP server whose registers begin with 0."""

from pymodbus.datastore import ModbusServerContext, ModbusSlaveContext
from pymodbus.server import StartTcpServer

StartTcpServer(context=ModbusServerContext(ModbusSlaveContext()), address=("0.0.0.0", 502), allow_reuse_address=True)
