"""Which clients an instance lets its engine serve."""

from db_instance.engines.admission import ClientAdmission


class _Accepted:
    """A connection from another machine, which only network namespaces could provide."""

    def __init__(self, host):
        self.getpeername, self.getsockname = lambda: (host, 40000), lambda: ("10.0.0.1", 5481)


async def test_allowed_networks_and_the_machines_are_admitted():
    admission = ClientAdmission()

    def admitted():
        hosts = ("10.0.0.1", "10.0.0.2", "10.0.0.9", "10.1.2.3", "::ffff:10.1.2.3")
        return [admission.check(_Accepted(host), 0) for host in hosts]

    assert all(admitted())
    admission.allow(("10.1.0.0/16",), ["10.0.0.2"])
    assert admitted() == [True, True, False, True, True]
    admission.allow((), [])
    assert all(admitted())
