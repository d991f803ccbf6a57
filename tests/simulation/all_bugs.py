"""`make sim NAME=bugs`: checks that the simulations detect all injected bugs."""

import sys
from typing import Final

from tests.simulation import backup_bugs, bugs, failover_bugs, fork_bugs
from tests.simulation.mutation_runner import run_all_bugs

ALL_BUGS: Final = {
    **bugs.SIMULATIONS,
    **fork_bugs.SIMULATIONS,
    **failover_bugs.SIMULATIONS,
    **backup_bugs.SIMULATIONS,
}
"""Each bug, with the simulation that must detect it."""

if __name__ == "__main__":
    sys.exit(run_all_bugs(ALL_BUGS, "python -m tests.simulation.all_bugs"))
