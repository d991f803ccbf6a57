"""What Terraform has created on an earlier release needs no change after an upgrade of Sixfold."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.aws.terraform import Terraform
from tests.harness.old_releases import build_c_modules, is_in_history, source_of
from tests.harness.real_cluster import Cluster


@pytest.mark.nightly
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("release", ["9c14e26", "8da9920"])
def test_the_examples_of_a_release_have_an_empty_plan_after_the_upgrade(release, moto, tmp_path):
    if not is_in_history(release):
        pytest.skip(f"the git history lacks the commit {release}: run `git fetch --unshallow`")
    build_c_modules(code := source_of(release, tmp_path))
    cluster = Cluster(tmp_path)

    def run_old(*words):
        environment = {**os.environ, "PYTHONPATH": str(code), "SIXFOLD_CONTROL": ""}
        subprocess.run([sys.executable, "-m", "sixfold", *words], cwd=tmp_path, env=environment, check=True)

    def applied(example):
        terraform = Terraform(cluster, tmp_path / example.parent.name, example.read_text())
        terraform.set(password="a password")
        terraform.apply()
        return terraform

    try:
        run_old("up", "--detach", "--base-port", str(cluster.port), "--aws-fallback", moto)
        with ThreadPoolExecutor() as threads:  # the provider's waits overlap
            examples = list(threads.map(applied, code.glob("examples/terraform/**/main.tf")))
        assert len(examples) == 3
        run_old("down")
        cluster.must("up", "--detach")
        for each in examples:
            each.run("plan", "-detailed-exitcode")
    finally:
        cluster.down()
