"""Prints files with CUPS, and looks each job up by its number. The printer is stopped, so the jobs stay in its queue."""

import itertools

import cups

from trial import HOST, PORT, USER, expect, run


def client():
    cups.setUser(USER)
    cups.setServer(HOST)
    server = cups.Connection(HOST, PORT)
    for n in itertools.count(1):
        job = server.printFile("office", __file__, f"letter {n} of {USER}", {})
        found = server.getJobAttributes(job, ["job-id", "job-state", "time-at-creation"])
        expect((found["job-id"], found["job-state"]), (job, cups.IPP_JOB_PENDING))
        expect(server.getJobs(my_jobs=True, requested_attributes=["job-id", "job-name"])[job]["job-name"], f"letter {n} of {USER}")
        yield


run(client)
