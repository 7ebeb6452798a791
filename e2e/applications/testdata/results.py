"""Sends laboratory results as HL7 messages over MLLP, and checks their acknowledgements."""

import asyncio
import itertools

import hl7.mllp

from trial import HOST, PORT, USER, expect, run


def client():
    wait = asyncio.new_event_loop().run_until_complete
    reader, writer = wait(hl7.mllp.open_hl7_connection(HOST, PORT))
    for i in itertools.count(1):
        header = f"MSH|^~\\&|LAB|WARD|HIS|MAIN|20260101120000||ORU^R01|{i}|P|2.4"
        writer.writemessage(hl7.parse(f"{header}\rPID|||{i}||TEST^{USER}\rOBX|1|NM|GLU||{i % 200}|mg/dl"))
        acknowledgement = wait(reader.readmessage())
        expect((acknowledgement["MSA.1"], acknowledgement["MSA.2"]), ("AA", str(i)))
        yield


run(client)
