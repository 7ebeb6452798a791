package applications

import "sttcp/e2e/harness/lab"

var deviceRows = []row{
	{
		name: "MQTT", server: "Mosquitto", client: "Paho",
		use:  "A publisher sends numbered readings with QoS 1. A subscriber on another connection must get each one once, and in order.",
		note: "one leg",
		limits: "Two legs do not work. Each broker sends last wills, and ends sessions and messages, by its own timers, so a " +
			"pause of a few seconds makes two brokers differ. Retained messages and persistent sessions exist only at the " +
			"broker that got them.",
		config:   "applications/mqtt.yaml",
		settings: "listener 1883\nallow_anonymous true", settingsIn: "`mosquitto.conf`",
		killed: reconnect, serviced: reconnect, gatewayLost: survives,
		script: "readings.py",
		start:  startMosquitto, service: serviceAtOnce,
	},
	{
		name: "Modbus TCP", server: "pymodbus", client: "pymodbus",
		use: "The client writes one holding register after the other, and polls all of them. In a rolling restart, the test " +
			"copies the registers while the gateway holds all requests (a freeze).",
		note: "no registers that change by themselves",
		limits: "Both servers execute every write, so they must not drive the same actuator. Registers that change by " +
			"themselves, such as measurements and clocks, differ between the servers, after which the gateway no longer fails " +
			"over to the backup. For such devices use `legs: 1` and `stateful: false`.",
		config: "applications/modbus.yaml",
		killed: survives, serviced: survives, gatewayLost: survives,
		shared: sharing{
			script: "shared.py modbus",
			use:    "Each client counts in its own register, and reads the registers of all clients.",
		},
		script: "registers.py",
		start:  startPython("registers_server.py"), service: serviceStateful(restoreModbus),
	},
	{
		name: "HL7", server: "python-hl7", client: "python-hl7",
		use:  "The client sends laboratory results over MLLP, and checks that each acknowledgement names its message.",
		note: "both receivers get each message",
		limits: "Both receivers get every message. If they write to one database, it must ignore a control id (MSH-10) that " +
			"it already has; otherwise use `legs: 1`. A receiver that has missed a message gets no clients until you " +
			"have copied its data. The " +
			"gateway cannot add a restarted receiver to a connection that has used batches, MLLP release 2, or two " +
			"acknowledgements for one message.",
		config: "applications/hl7.yaml",
		killed: survives, serviced: survives, gatewayLost: survives,
		shared: sharing{script: "shared.py hl7", keys: []string{serialize}, use: "The clients send results at the same time."},
		script: "results.py",
		start:  startPython("results_server.py"), service: serviceStateful(restoreNothing),
	},
}

// startPython returns a function that starts a server in testdata.
func startPython(script string) func(*trial, *lab.Host) {
	return func(t *trial, h *lab.Host) { t.startScript(h, t.port(), `exec /usr/bin/python3 "$TESTDATA"/`+script) }
}

func startMosquitto(t *trial, h *lab.Host) {
	t.startScript(h, t.port(), `printf 'user root\n%s\n' "$SETTINGS" >mosquitto.conf; exec mosquitto -c mosquitto.conf`)
}

func restoreModbus(t *trial, server, other *lab.Host, freeze func()) {
	const copyRegisters = `import sys
from pymodbus.client import ModbusTcpClient
source, target = (ModbusTcpClient(host, timeout=60) for host in sys.argv[1:])
assert not target.write_registers(0, source.read_holding_registers(0, 100, slave=1).registers, slave=1).isError()`
	t.row.start(t, server)
	freeze()
	t.run(server, "/usr/bin/python3", "-c", copyRegisters, other.Addr4().String(), server.Addr4().String())
}
