"""Measures the duration of `import` and `cut-over`, and the peak memory of each command's largest process.

    python -m tests.exact.durations --engine mysql --rows 1000000 --before ../older-checkout

The source has one table like pgbench's accounts. Each turn gets a new deployment. This needs GNU time.
"""

import argparse
import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.exact.mysql_servers import PASSWORD, plain_mysql
from tests.harness.ports import free_ports
from tests.harness.postgres_sources import postgres_source, psql

_TABLE = "CREATE TABLE accounts (id int PRIMARY KEY, branch int, balance int, filler char(84))"
_FILL = "INSERT INTO accounts SELECT n, n % 100, 0, repeat('x', 84) FROM"


@contextmanager
def _postgres(rows):
    with postgres_source() as url:
        psql(url, f"{_TABLE}; {_FILL} generate_series(1, {rows}) AS n; VACUUM ANALYZE; CHECKPOINT")
        yield url


@contextmanager
def _mysql(rows):
    numbers = f"WITH RECURSIVE it (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM it WHERE n < {rows}) TABLE it"
    with plain_mysql() as source:
        source.reset()
        source.run(_TABLE, f"SET cte_max_recursion_depth = {rows}", f"{_FILL} ({numbers}) AS numbers")
        yield source.url


def _turn(checkout, url):
    def timed(*words):
        command = ["time", "--format=%e s, %M KiB", sys.executable, "-m", "sixfold", *words, "--dir", folder]
        variables = os.environ | {"PYTHONPATH": str(checkout), "SIXFOLD_SOURCE_PASSWORD": PASSWORD}
        done = subprocess.run(command, cwd=checkout, env=variables, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return f"{words[0]} {done.stderr.splitlines()[-1]}"

    with TemporaryDirectory(prefix="sixfold-exact-") as parent:
        Path(parent).chmod(0o755)  # root runs the engines as another user
        folder = f"{parent}/data"
        try:
            timed("up", "--detach", "--readers=0", f"--base-port={free_ports(100)}")
            return f"{timed('import', 'shop', '--from', url)}; {timed('cut-over', 'shop')}"
        finally:
            timed("down")


def main():
    sources = {"postgres": _postgres, "mysql": _mysql}
    parser = argparse.ArgumentParser(
        prog="python -m tests.exact.durations", description=__doc__.partition("\n")[0]
    )
    parser.add_argument("--engine", choices=sources, default="postgres")
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--before", type=Path, metavar="FOLDER", help="also measure this checkout of Sixfold")
    options = parser.parse_args()
    checkouts = [each.resolve() for each in (options.before, Path(__file__).parents[2]) if each]
    with sources[options.engine](options.rows) as url:
        for _ in range(options.rounds):
            for each in checkouts:
                print(f"{each}: {_turn(each, url)}", flush=True)
            checkouts.reverse()


if __name__ == "__main__":
    main()
