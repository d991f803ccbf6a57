"""Options and waits for the tests of auto-pause."""

from tests.harness.waiting import wait_until

SOON = ("--min-acu", "0", "--pause-after", "1s")


def instance_pids(status):
    return [each["pid"] for each in status["processes"] if each["role"] == "instance" and each["pid"]]


def until_paused(cluster):
    def is_paused():
        status = cluster.status()
        return status["paused"] and not instance_pids(status)

    wait_until(is_paused, "the pause")
