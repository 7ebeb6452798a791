"""Puts jobs into a tube of beanstalkd with Pheanstalk, reserves each job, and deletes it by its number."""

import itertools
from subprocess import PIPE, Popen

from trial import HOST, USER, expect_read, run

WORKER = r"""
require 'Pheanstalk/autoload.php';
$queue = Pheanstalk\Pheanstalk::create($argv[1])->useTube($argv[2])->watchOnly($argv[2]);
while ($line = fgets(STDIN)) {
    $queue->put($line);
    $job = $queue->reserve();
    $queue->delete($job);
    echo $job->getData();
}
"""


def client():
    with Popen(["php", "-r", WORKER, HOST, USER], stdin=PIPE, stdout=PIPE) as worker:
        for n in itertools.count(1):
            job = f"job {n} of {USER}\n".encode()
            worker.stdin.write(job)
            worker.stdin.flush()
            expect_read(worker.stdout, job)
            yield


run(client)
