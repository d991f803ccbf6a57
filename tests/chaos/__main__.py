"""`python -m tests.chaos --minutes 2 --seed 7`: injects faults into real processes and network interfaces under load.

Then all faults are undone, and the database is compared with the clients' history. Needs root, `ip` and `tc`.
"""

import argparse
import sys
from functools import partial
from typing import Final

from cluster.engine import EngineName
from tests.harness.chaos.faults import ALONE, FAULTS
from tests.harness.chaos.namespace_cluster import REPLACE_AFTER_S, Cluster
from tests.harness.chaos.runner import read_options, run_chaos
from tests.harness.many_groups import add_many_groups_option
from tests.harness.small_cache import add_small_cache_option

_OUTPUTS: Final = {EngineName.POSTGRES: "build/chaos", EngineName.MYSQL: "build/chaos-mysql"}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos", description=__doc__)
    add_small_cache_option(parser)
    add_many_groups_option(parser)
    options = read_options(parser, FAULTS)
    make = partial(
        Cluster,
        replace_after_s=REPLACE_AFTER_S,
        engine=options.engine,
        small_buffers=True,
        small_cache=options.small_cache,
        many_groups=options.many_groups,
    )
    return run_chaos(make, FAULTS, ALONE, options, _OUTPUTS)


if __name__ == "__main__":
    sys.exit(main())
