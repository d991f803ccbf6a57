"""Builds the command line of each process of a data directory."""

import argparse
import sys
from collections.abc import Callable
from pathlib import Path

from cluster.deployment_spec import MODULES, DeploymentSpec, ProcessSpec
from cluster.engine import EngineName
from cluster.routing.ports import CONTROL_METRICS_PORT, CONTROL_PORT, GATEWAY_METRICS_PORT
from runtime.aws.signature import KEY_FILE
from runtime.data_directory import DataDirectory
from runtime.installation import module_name

CommandLine = Callable[[DataDirectory, DeploymentSpec, ProcessSpec], list[str]]


def agent_command_line(folder: DataDirectory, spec: DeploymentSpec) -> list[str]:
    return _base_command(folder, "launcher.machine", spec.agent)


def _base_command(folder: DataDirectory, module: str, id: str) -> list[str]:
    # -P: do not import from the current directory.
    return [sys.executable, "-P", "-m", module_name(module), "--id", id, "--dir", str(folder.data_dir(id))]


def argument_parser(module: str, description: str | None) -> argparse.ArgumentParser:
    """Return a parser for the arguments with which every command line begins."""
    parser = argparse.ArgumentParser(prog=f"python -m {module}", description=description)
    parser.add_argument("--id", required=True)
    parser.add_argument("--dir", required=True, type=Path, help="its own directory in the data directory")
    return parser


def command_line(folder: DataDirectory, spec: DeploymentSpec, process: ProcessSpec) -> list[str]:
    """Return a process's command line. It contains the name and directory by which pids.py recognises it."""
    words, machine = _base_command(folder, MODULES[process.role], process.id), spec.machine
    control = ["--control", folder.control_address(spec)]
    listening = ["--listen", process.address, "--metrics", process.metrics]
    if folder.is_encrypted and process.role in ("control", "storage", "instance", "api"):
        words += ["--encryption", str(folder.encryption_file)]
    elif process.encrypted:
        words += ["--encryption", str(folder.cluster_key_file)]
    elif not machine and process.role in ("control", "storage"):
        words += ["--cluster-key", str(folder.cluster_key_file)]
    if not machine and folder.id_file.exists():
        words += ["--deployment", folder.deployment_id()]
    match process.role:
        case "endpoints":
            words += [*control, *(["--host", machine.host] if machine else [])]
            host = process.address.rpartition(":")[0]
            words += ["--metrics", f"{host}:{spec.base_port + GATEWAY_METRICS_PORT}"]
        case "api":
            words += ["--listen", process.address, *control]
        case "etcd":
            words += control
        case "storage":
            words += [*listening, "--az", process.az]
        case "instance":
            words += [*listening, "--az", process.az, *control, *_instance_words(folder, spec, process)]
        case "control":
            if machine:  # cluster.json of the first machine still has the addresses of loopback
                own, metrics = (
                    machine.at(spec.base_port + it) for it in (CONTROL_PORT, CONTROL_METRICS_PORT)
                )
                listening = ["--listen", own, "--metrics", metrics]
            words += [*listening, "--machine", str(folder.path)]
    return [*words, *(["--tls", str(folder.tls_dir)] if machine else []), *process.options]


def _instance_words(folder: DataDirectory, spec: DeploymentSpec, process: ProcessSpec) -> list[str]:
    words = ["--key-file", str(folder.data_dir("api") / KEY_FILE), "--sql", process.sql]
    if spec.machine:
        words += ["--password-file", str(folder.password_file), "--keep-password"]
    elif endpoint := spec.endpoint_of(process.cluster):
        words += ["--endpoint", endpoint]
    if not spec.machine and folder.password_file.exists():  # a secondary of a region on several machines
        words += ["--password-file", str(folder.password_file)]
    if not spec.machine:
        words += ["--rotated-password-file", str(folder.password_file)]
    words += ["--volume", process.cluster]
    if spec.local_cache_mib is not None:
        words += ["--local-cache-mib", str(spec.local_cache_mib)]
    if cache_dir := folder.cache_dir(spec, process.id):
        words += ["--cache-dir", str(cache_dir)]
    if spec.read_zones:
        words += ["--read-zones", spec.read_zones]
    return [*words, *_engine_words(folder, spec, process.engine)]


def _engine_words(folder: DataDirectory, spec: DeploymentSpec, engine: EngineName) -> list[str]:
    if engine is EngineName.MYSQL:
        words = ["--engine", str(engine), *(["--mysql", spec.mysql] if spec.mysql else [])]
    else:
        words = ["--postgres", spec.postgres] if spec.postgres else []
    if engine is spec.engine:
        words += ["--locale", spec.locale] if spec.locale else []
        words += ["--settings-from", str(folder.spec_file)] if spec.settings else []
    return words
