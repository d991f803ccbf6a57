"""`sixfold up` and `down`: start and stop a deployment."""

import os
from dataclasses import replace
from typing import Annotated

import typer

from clients.deployment.access import connect
from clients.deployment.cluster_status import status_of
from cluster.states import MachineState
from proto.control_pb2 import ShutdownReply, ShutdownRequest
from runtime.data_directory import DataDirectory
from sixfold.cluster_steps.capacity import NO_CAPACITY_OPTIONS, CapacityOptions, capacity_request
from sixfold.cluster_steps.urls import urls_after_start
from sixfold.display.output import console, json_result, print_json, print_warnings, text_output
from sixfold.display.status import status_object
from sixfold.engines import AuroraDefaults, EngineOption, EngineVersion
from sixfold.local.launch import run
from sixfold.local.master_key import (
    NO_KEY,
    KeyOptions,
    check_may_listen,
    key_source,
    use_master_key,
)
from sixfold.local.options import (
    Api,
    BasePort,
    CacheDir,
    Copies,
    Detach,
    Dns,
    MySql,
    Postgres,
    Set,
    engine_options,
)
from sixfold.local.settings import requiring_passwords
from sixfold.local.starting import check_exists
from sixfold.local.stop import running, stop
from sixfold.local.up_options import (
    KEY_VARIABLE,
    AllowHttp,
    AllowWeakAccessKey,
    AwsFallback,
    ChosenAccessKey,
    Existing,
    Listen,
    LocalCache,
    Locale,
    Readers,
    ReadZones,
    RequirePasswords,
    SegmentSize,
    Writers,
    Zone,
    check_first_capacity,
    check_json_detaches,
    with_listen_address,
)
from sixfold.options import DEFAULT_DIR, AsJson, Database, Dir
from sixfold.parsing.locales import parse_locale


def up(
    dir: Dir = DEFAULT_DIR,
    engine: EngineOption = None,
    engine_version: EngineVersion = None,
    aurora_defaults: AuroraDefaults = False,
    readers: Readers = 0,
    writers: Writers = None,
    detach: Detach = False,
    existing: Existing = False,
    copies: Copies = None,
    segment_size: SegmentSize = None,
    set: Set = None,
    require_passwords: RequirePasswords = False,
    postgres: Postgres = None,
    mysql: MySql = None,
    locale: Locale = None,
    local_cache: LocalCache = None,
    cache_dir: CacheDir = None,
    read_zones: ReadZones = None,
    base_port: BasePort = None,
    api: Api = None,
    dns: Dns = None,
    aws_fallback: AwsFallback = None,
    access_key: ChosenAccessKey = None,
    allow_weak_access_key: AllowWeakAccessKey = False,
    allow_http: AllowHttp = None,
    listen: Listen = None,
    az: Zone = None,
    master_key: KeyOptions = NO_KEY,
    capacity_options: CapacityOptions = NO_CAPACITY_OPTIONS,
    database: Database = None,
    as_json: AsJson = False,
) -> None:
    """Start a deployment: six storage nodes in three zones, a control plane and a writer.

    The engine is downloaded on first use, and is fixed for the data directory.
    With --listen, other machines can join. On a machine that has joined, this
    command starts that machine. It creates the database of --database if that
    is missing.

    Example:
        sixfold up --detach --readers 1
    """
    os.environ.pop(KEY_VARIABLE, None)  # the engines must not inherit it
    check_json_detaches(as_json=as_json, detach=detach)
    folder = DataDirectory(dir)
    if existing:
        check_exists(folder)
    settings = replace(
        engine_options(set, postgres, mysql),
        engine=engine,
        engine_version=engine_version,
        aurora_defaults=aurora_defaults,
        copies=copies,
        segment_size=segment_size,
        base_port=base_port,
        readers=readers,
        writers=writers,
        locale=locale and parse_locale(locale),
        local_cache_mib=local_cache,
        cache_dir=cache_dir,
        read_zones=read_zones,
        api=api,
        dns=dns,
        aws_fallback=aws_fallback,
        access_key=access_key,
        allows_weak_key=allow_weak_access_key,
        allows_http=allow_http,
        az=az,
    )
    settings = with_listen_address(settings, listen)
    if require_passwords:
        settings = requiring_passwords(folder, settings)
    capacity = capacity_request(capacity_options)
    check_first_capacity(capacity, folder, writers or 1)
    check_may_listen(folder, settings.listen)
    use_master_key(folder, key_source(*master_key))
    with text_output(as_json=as_json):
        run(dir, settings, detach=detach, capacity=capacity, database=database)
    if as_json:
        status = status_of(folder, brief=False)
        with connect(dir) as client:
            print_json(status_object(status) | urls_after_start(client, status, database))


def down(
    dir: Dir = DEFAULT_DIR,
    everywhere: Annotated[
        bool, typer.Option("--all", help="Also stop the deployment's other machines.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Stop the deployment, or only this machine if there are several. The data is kept.

    Example:
        sixfold down
    """
    data_dir = DataDirectory(dir)
    with json_result(as_json, stopped=[]) as result:
        if not data_dir.exists():
            console.out(f"There is no deployment in {data_dir.path}, so nothing was stopped.")
            return
        spec = data_dir.load()
        result["stopped"] = alive = running(data_dir, spec)
        warnings = _stop_all_machines(data_dir) if spec.machine and everywhere else []
        if alive:
            warnings += stop(data_dir, spec)
            console.out(f"Stopped {', '.join(alive)}.")
        else:
            console.out(f"The deployment in {data_dir.path} is not running.")
        if warnings:
            result["warnings"] = warnings


def _stop_all_machines(data_dir: DataDirectory) -> list[str]:
    """Print and return the warnings of their shutdowns."""
    with connect(data_dir.path) as client:
        machines = client.status().machines
        warnings = list(client.ask_with_shutdown(ShutdownRequest(), ShutdownReply).warnings)
    for each in machines:
        state = (
            "is unreachable: if it is running, stop it on that machine"
            if each.state == MachineState.SILENT
            else "stops"
        )
        console.out(f"{each.name} {state}.")
    print_warnings(warnings)
    return warnings
