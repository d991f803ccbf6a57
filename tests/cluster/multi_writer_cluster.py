"""A real cluster with three writers, their faults, and the comparison of all members."""

import os
import signal
import subprocess
from contextlib import contextmanager, suppress
from functools import partial
from itertools import cycle

import pymysql

from clients.deployment.control_client import ControlClient
from cluster.engine import EngineName
from runtime.network.addresses import host_and_port
from tests.harness.dialects import contents, damage, differences
from tests.harness.engine_processes import mysqld
from tests.harness.ledger import Ledger, Load, until_acknowledged
from tests.harness.real_cluster import Cluster

MEMBERS = ("db1", "db2", "db3")
_READ_ONLY = 1290


class MultiWriterCluster(Cluster):
    """A MySQL cluster with three writers, and the ledger of its clients."""

    def __init__(self, folder):
        super().__init__(folder, engine=EngineName.MYSQL)
        self.ledger = Ledger(self.connect, several_writers=True)

    def set_up(self):
        self.up("--writers", "3", "--set", self.dialect.LITTLE_MEMORY)
        self.ledger.set_up()
        self.fresh("db2").execute("CREATE TABLE note (id int AUTO_INCREMENT PRIMARY KEY, text text)")

    def at(self, id):
        return self.connect(self.spec().process(id).sql)

    def fresh(self, id):
        """A session that sees all that any member has acknowledged."""
        connection = self.at(id)
        connection.execute("SET group_replication_consistency = 'BEFORE'")
        return connection

    def write(self, id, text=""):
        with self.fresh(id) as connection:
            connection.execute("INSERT INTO note (text) VALUES (%s)", (text or id,))

    def refuses_writes(self, id):
        try:
            with self.at(id) as connection:
                connection.execute("DELETE FROM note WHERE id = 0")
        except pymysql.Error as error:
            return error.args[0] == _READ_ONLY
        return False

    @contextmanager
    def loaded(self, rng, rest_s):
        """A client at each member, and one at the endpoint of all. A client that loses its server takes the next."""
        addresses = cycle([self.spec().endpoint, *(self.spec().process(id).sql for id in MEMBERS)])
        self.ledger.connect = lambda: self.connect(next(addresses))
        load = Load(self.ledger, rng, rest_s)
        until_acknowledged(self.ledger, 30)
        yield
        load.stop()

    def problems(self):
        """Return the inconsistencies of all members. No client may write meanwhile."""
        found = []
        for id in MEMBERS:
            self.ledger.connect = connect = partial(self.fresh, id)
            verdict = self.ledger.verify()
            with self.fresh(MEMBERS[0]) as first, connect() as own:
                lines = [*differences(contents(first), contents(own)), *damage(partial(self.at, id))]
            found += [f"{id}: {line}" for line in (*lines, *([] if verdict else [verdict]))]
        return found

    def writing(self):
        """The members that the endpoint leads to."""
        with ControlClient(self.spec().control.address) as control:
            return {each.id for each in control.endpoints().targets if each.serves and each.cluster == "main"}

    def until_all_write(self):
        self.until(lambda: self.writing() == set(MEMBERS))

    def until_expelled(self, victim):
        def is_out():
            reports = (each.get("member") for each in self.status()["instances"] if each["id"] != victim)
            return all(each and each["state"] == "online" and victim not in each["sees"] for each in reports)

        self.until(is_out)

    def mysqld(self, id):
        (pid,) = mysqld(self.pids()[id])
        return pid

    @contextmanager
    def engine_paused(self, id):
        os.kill(pid := self.mysqld(id), signal.SIGSTOP)
        try:
            yield
        finally:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)

    @contextmanager
    def cut_off(self, id):
        """Drop the member's packets to and from the other members. It still reaches clients, storage and control plane.

        All members share one address, so no member can open a new connection meanwhile. Only in a network of its own.
        """
        ports = {name: host_and_port(address)[1] for name, address in self.spec().group_addresses.items()}
        own, pid = [ports[id]], self.mysqld(id)
        for line in _run("ss", "--no-header", "--tcp", "--numeric", "--processes").splitlines():
            local, peer = (int(address.rpartition(":")[2]) for address in line.split()[3:5])
            if peer in ports.values() and f"pid={pid}," in line:
                own.append(local)
        _run("tc", "qdisc", "add", "dev", "lo", "clsact")
        try:
            _run(
                "tc",
                "filter",
                "add",
                "dev",
                "lo",
                "ingress",
                "bpf",
                "da",
                "bytecode",
                _dropping(own, ports.values()),
            )
            yield
        finally:
            _run("tc", "qdisc", "del", "dev", "lo", "clsact")


def _run(*words):
    return subprocess.run(words, check=True, capture_output=True, text=True).stdout


def _dropping(ports, closed):
    """A packet filter (tests/harness/chaos/packet_filter.py) that drops TCP from and to `ports`, and new connections to `closed`."""
    half, byte, equal, give = 0x28, 0x30, 0x15, 0x06
    source, target, flags, syn, drop, leave = 34, 36, 47, 0x02, 2, 0xFFFFFFFF

    def if_among(offset, values):
        tests = [step for value in values for step in ((equal, 0, 1, value), (give, 0, 0, drop))]
        return [(half, 0, 0, offset), *tests]

    unless_new = [(byte, 0, 0, flags), (equal, 1, 0, syn), (give, 0, 0, leave)]
    program = [*if_among(source, ports), *if_among(target, ports), *unless_new, *if_among(target, closed)]
    program.append((give, 0, 0, leave))
    return ",".join([str(len(program)), *(" ".join(map(str, each)) for each in program)])
