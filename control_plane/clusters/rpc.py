"""The RPC handlers of proto/clusters.proto. A change runs to completion even if its caller disconnects."""

import os
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from types import MappingProxyType
from typing import Final

from clients.capacity import capacity_from
from clients.instance import clone_login_from, import_from, import_message, software_from
from cluster.capacity import check_capacity
from cluster.engine import EngineName, parse_engine_name
from cluster.engines.software import Software, check_software, parse_version
from cluster.routing.endpoint import WRITER_ENDPOINT, Endpoint, parse_balancing_policy
from cluster.security.passwords import SALT_BYTES
from cluster.settings.parameters import (
    LOG_END,
    NO_PARAMETERS,
    ClusterParameters,
    new_admin,
    validate_settings,
)
from cluster.writer_term import WriterTerm
from control_plane.auth.authentication import current_principal
from control_plane.clusters import capacity_rules
from control_plane.clusters.backup_clones import BackupClones
from control_plane.clusters.controller import ClusterController
from control_plane.clusters.encryption import prepare_cluster_key
from control_plane.clusters.lifecycle import Clusters
from control_plane.clusters.renaming import Renamer
from control_plane.clusters.report import describe_all, describe_parameters
from control_plane.clusters.settings import change_settings
from control_plane.clusters.software import fetch_everywhere
from control_plane.clusters.volume_rpc import backtrack_reply, bound_of, moment_of
from control_plane.clusters.warnings import WarningCollector
from control_plane.machines.operations import ClusterStartOptions, start_instance
from control_plane.machines.registry import MachineRegistry
from control_plane.metadata.metadata import Metadata
from control_plane.probes.node_poller import NodePoller
from control_plane.probes.rpc_clients import RpcClients
from control_plane.routing.custom_endpoints import check_custom, check_not_cluster_endpoint, put_custom
from control_plane.state import rules
from control_plane.state.api_records import put_api_records
from control_plane.state.clusters import aurora, clone_tokens, clones, cluster_specs, operations
from control_plane.state.clusters.global_clusters import assign_global_hosts, global_endpoints
from control_plane.state.clusters.imports import set_import
from control_plane.state.clusters.isolation import isolate_copy
from control_plane.state.clusters.proxies import proxy_users
from control_plane.state.clusters.s3_access import note_roles
from control_plane.state.clusters.software import request_software
from control_plane.state.clusters.upgrades import is_upgrading
from control_plane.state.models.core import ApiRecord, Instance
from control_plane.state.models.history import ActualWindow
from control_plane.state.state import Rule, State
from control_plane.state.subscriptions import start_subscriptions
from control_plane.state.volumes.fork_points import RestorePoint
from proto import clusters_pb2 as pb
from proto.control_pb2 import AddInstanceReply, BacktrackReply, ForkVolumeReply, Moment
from proto.instance_pb2 import FetchReply
from runtime.clock import Clock
from runtime.network.addresses import host_and_port
from runtime.uninterrupted import uninterrupted
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME, VolumeId
from volume.limits import TIER_DEFAULT

_KEEP_WAL: Final = {"wal_keep_size": "128MB"}


class ClusterHandlers:
    """The RPC handlers for clusters, snapshots, instances, custom endpoints, API records and events."""

    def __init__(
        self,
        metadata: Metadata,
        poller: NodePoller,
        clusters: Clusters,
        controller: ClusterController,
        machines: MachineRegistry,
        clock: Clock,
        windows: Mapping[VolumeId, ActualWindow] = MappingProxyType({}),
    ) -> None:
        self._windows = windows
        self._metadata = metadata
        self._poller = poller
        self._clusters = clusters
        self._controller = controller
        self._machines = machines
        self._clock = clock
        self._renamer = Renamer(metadata, clusters, controller, machines)
        self.warning_collector = WarningCollector(metadata, poller, machines)
        self.backup_clones: BackupClones | None = None

    async def _shown_state(self) -> State:
        state = await self._metadata.state()
        return self.backup_clones.with_pending(state) if self.backup_clones else state

    async def describe(self, request: pb.DescribeRequest) -> pb.DescribeReply:
        state = await self._shown_state()
        found = describe_all(state, self._poller, self._clusters.routing_table.targets(), self._windows)
        for cluster in found.cluster:
            cluster.encrypted = self._metadata.key is not None or state.volume(cluster.name).encrypted
            if self.backup_clones:
                cluster.ready &= cluster.name not in self.backup_clones.pending
                cluster.backup_since_s = self.backup_clones.since_s(state, cluster.name)
        return found

    async def start_options(self, request: pb.MakeClusterRequest) -> ClusterStartOptions:
        """Validate the request, and return the options that apply it to the new cluster."""
        name, source, state = request.name, request.source, await self._metadata.state()
        who = current_principal.get()
        cluster_specs.check_ttl(ttl_s := clone_tokens.allowed_ttl_s(who, request.ttl_s))
        check_capacity(capacity := capacity_from(request.capacity))
        engine = _engine_for(state, request)
        inherited = state.spec(rules.cluster_of(state.record(source))).options if source else NO_PARAMETERS
        if request.own_options:
            inherited = ClusterParameters(admin=inherited.admin)
        options = _with_log_settings(_initial_parameters(engine, inherited, request.options), engine, request)
        software = _initial_software(state, engine, request)

        def finish(state: State) -> State:
            state = operations.commit(state, request.claim.id, request.claim.secret, name)
            state = clones.finish_clone(state, name, source)
            state = clone_tokens.record_creator(state, who, name)
            state = _with_initial_spec(state, request)
            state = cluster_specs.set_parameters(state, name, options)
            state = clones.set_login(state, name, clone_login_from(request.login), who.key_id)
            state = request_software(state, name, software)
            state = aurora.note_password(state, name, request.options.admin.password)
            state = cluster_specs.set_ttl(state, name, ttl_s, self._clock.now())
            state = rules.set_window(state, name, request.window_s) if request.window_s else state
            state = capacity_rules.set_capacity(state, name, capacity, self._clock.now())
            # Inherited IAM tokens must not prevent a copy in a deployment that has no gateway.
            if request.options.tokens or not capacity_rules.why_no_gateway(state, name):
                state = capacity_rules.with_gateway_for_tokens(state, name, self._clock.now())
            return with_records(state, request.record)

        return ClusterStartOptions(request.with_writer, request.port, finish)

    async def make_cluster(self, request: pb.MakeClusterRequest) -> pb.MakeClusterReply:
        name, source, start = request.name, request.source, await self.start_options(request)
        if not source:
            engine = parse_engine_name(request.engine)
            if encrypted := request.encrypted and self._metadata.key is None:
                await prepare_cluster_key(self._metadata, name, self._clock.now())
            instance = await uninterrupted(
                self._clusters.create_empty(name, engine, start, encrypted=encrypted)
            )
            return pb.MakeClusterReply(instance=instance)
        if request.from_backup and self.backup_clones:
            if request.at.lsn or not request.at.time_us:
                raise InvalidRequest(f"cannot copy {source} from its backup without a time, or at an LSN")
            restored, instance = await uninterrupted(
                self.backup_clones.create(source, name, request.at.time_us, start)
            )
            landed = Moment(lsn=restored.lsn, time_us=restored.time_us)
            return pb.MakeClusterReply(landed=landed, instance=instance)
        restore_point, instance = await uninterrupted(
            self._clusters.create(source, name, bound_of(request.at), start)
        )
        return pb.MakeClusterReply(landed=moment_of(restore_point), instance=instance)

    async def make_snapshot(self, request: pb.MakeSnapshotRequest) -> pb.MakeClusterReply:
        source = request.source or MAIN_VOLUME
        restore_point = await uninterrupted(
            self._clusters.snapshot(
                source, request.name, None, lambda state: with_records(state, request.record)
            )
        )
        return pb.MakeClusterReply(landed=moment_of(restore_point))

    async def make_snapshot_at(self, request: pb.MakeSnapshotAtRequest) -> ForkVolumeReply:
        snapshot = self._clusters.snapshot(request.source or MAIN_VOLUME, request.name, bound_of(request.at))
        return ForkVolumeReply(landed=moment_of(await uninterrupted(snapshot)))

    async def reset_cluster(self, request: pb.ResetClusterRequest) -> BacktrackReply:
        state = await self._metadata.state()
        clones.check_resettable(state, request.name)
        _check_in_service(state, request.name)
        if request.dry_run:
            if request.HasField("prepare_script"):
                clones.set_script(state, request.name, request.prepare_script)
            return BacktrackReply()
        return backtrack_reply(*await uninterrupted(self._reset(request)))

    async def _reset(self, request: pb.ResetClusterRequest) -> tuple[RestorePoint, WriterTerm]:
        name, who = request.name, current_principal.get()

        def finish(state: State) -> State:
            state = operations.commit(state, request.claim.id, request.claim.secret, name)
            clone_tokens.check_origin(state, who, name)
            if request.HasField("prepare_script"):
                state = clones.set_script(state, name, request.prepare_script)
            return with_records(clones.finish_reset(state, name, request.staging), request.record)

        async with self._clusters.awake(name, "a reset"), self._clusters.lock(name):
            state = await self._metadata.state()
            clone_tokens.check_may_reset(state, who, name)
            source = clones.reset_origin(state, name, request.staging)
            return await self._clusters.replace_volume(name, source, None, "reset", finish)

    async def reset_cluster_from(self, request: pb.ResetClusterFromRequest) -> BacktrackReply:
        """Unlike a reset from its source, this keeps the database's owner, as a backtrack does.

        Otherwise `main` would count as a copy, and even its way back would disable its jobs and foreign servers.
        """
        name, source = request.name, request.source

        def checked(state: State) -> State:
            self._clusters.refuse_multi_writer(state, name)
            clones.check_resettable_from(state, name, source)
            operations.check_none_runs(state, name)
            _check_in_service(state, name)
            return state

        async def reset() -> tuple[RestorePoint, WriterTerm]:
            async with self._clusters.awake(name, "a reset"), self._clusters.lock(name):
                checked(await self._metadata.state())
                return await self._clusters.replace_volume(name, source, None, "reset", checked)

        checked(await self._metadata.state())
        return BacktrackReply() if request.dry_run else backtrack_reply(*await uninterrupted(reset()))

    async def change_cluster(self, request: pb.ChangeClusterRequest) -> None:
        if request.new_name:
            return await uninterrupted(self._renamer.rename_cluster(*_renaming(request)))
        name = request.name

        def rule(state: State) -> State:
            # The records come first, because the API's record may repeat the former deletion protection.
            state = change_settings(with_records(state, request.record), request, self._clock.now())
            if request.HasField("stopped"):
                self._check_stoppable(state, name)
                state = cluster_specs.set_stopped(state, name, request.stopped)
                state = capacity_rules.resume(state, name, "`sixfold clusters start`", self._clock.now())
            return self._with_port(state, name, request.port) if request.HasField("port") else state

        await uninterrupted(self._controller.change(name, rule))

    def _check_stoppable(self, state: State, name: str) -> None:
        for each in state.instances_of(name):
            if not each.machine:
                raise InvalidRequest(f"{each.id} is managed externally: stop and start its container instead")

    def _with_port(self, state: State, name: str, port: int) -> State:
        wanted = port or self._machines.default_port
        present = [
            each.address for each in state.endpoints if (each.cluster, each.name) == (name, WRITER_ENDPOINT)
        ]
        present = present or [each.sql for each in state.instances_of(name)]
        if not wanted or any(host_and_port(each)[1] == wanted for each in present):
            return state
        self._machines.endpoints_for(name, port)  # raises if the port is unavailable
        return cluster_specs.set_port(state, name, port, self._machines.default_port)

    async def make_instance(self, request: pb.MakeInstanceRequest) -> None:
        await uninterrupted(self._make_instance(request))

    async def add_reader(self, request: pb.AddReaderRequest) -> AddInstanceReply:
        tier = request.tier if request.HasField("tier") else None
        spec = pb.MakeInstanceRequest(cluster=request.cluster, az=request.az, tier=tier)
        added = await uninterrupted(self._make_instance(spec))
        return AddInstanceReply(instance=added.id, az=added.az, sql=added.sql)

    async def _make_instance(self, request: pb.MakeInstanceRequest) -> Instance:
        name = request.cluster or MAIN_VOLUME
        tier = request.tier if request.HasField("tier") else TIER_DEFAULT
        async with self._clusters.awake(name, "a new instance"), self._clusters.lock(name):
            self._clusters.refuse_multi_writer(await self._metadata.state(), name)
            await self._clusters.prepare_for_instance(name)
            added = await start_instance(
                self._metadata,
                self._machines,
                name,
                request.az,
                tier,
                id=request.name,
                finish=lambda state: with_records(
                    _with_settings(state, request.name, request.settings), request.record
                ),
            )
        self._clusters.wake()
        return added

    async def change_instance(self, request: pb.ChangeInstanceRequest) -> None:
        if request.new_name:
            return await uninterrupted(self._renamer.rename_instance(*_renaming(request)))
        id = request.name
        cluster_specs.check_tier(request.tier)

        def rule(state: State) -> State:
            if request.HasField("tier"):
                state = cluster_specs.change_instance(state, id, tier=request.tier)
            if request.HasField("settings"):
                state = _with_settings(state, id, request.settings.all)
            if request.restart:
                state = cluster_specs.restart_instance(state, id)
            return with_records(state, request.record)

        await uninterrupted(
            self._controller.change((await self._metadata.state()).instance(id).cluster, rule)
        )

    async def drop_instance(self, request: pb.DropInstanceRequest) -> None:
        await uninterrupted(self._controller.drop(request.name))

    async def drop_reader(self, request: pb.DropReaderRequest) -> None:
        """Remove a reader. A retry completes a removal that was interrupted."""
        id, state = request.name, await self._metadata.state()
        if found := next((each for each in state.instances if each.id == id), None):
            cluster_specs.check_not_idle(state, found.cluster)
            async with self._clusters.awake(found.cluster, f"the removal of {id}"):
                await uninterrupted(self._controller.drop(id, only_reader=True))
        else:
            raise InvalidRequest(f"cannot remove {id}: there is no instance of that name")

    async def put_endpoint(self, request: pb.PutEndpointRequest) -> None:
        given, cluster = request.endpoint, request.cluster
        check_custom(given.name)
        rules.check_name(given.name, "cannot add an endpoint")
        policy = parse_balancing_policy(given.spread)
        spec = Endpoint(given.name, "", tuple(given.only), tuple(given.besides), cluster, policy)

        def rule(state: State) -> State:
            return with_records(put_custom(state, spec), request.record)

        await uninterrupted(self._controller.change(cluster, rule))

    async def put_endpoint_at(self, request: pb.PutEndpointAtRequest) -> None:
        given = request.endpoint
        check_not_cluster_endpoint(given.name)
        policy = parse_balancing_policy(given.spread)
        spec = Endpoint(given.name, given.address, tuple(given.only), tuple(given.besides), spread=policy)
        await uninterrupted(self._controller.change(MAIN_VOLUME, lambda state: put_custom(state, spec)))

    async def drop_endpoint(self, request: pb.DropEndpointRequest) -> None:
        check_custom(request.name)

        def rule(state: State) -> State:
            return with_records(rules.remove_endpoint(state, request.name, request.cluster), request.record)

        await uninterrupted(self._controller.change(request.cluster, rule))

    async def get_parameters(self, request: pb.GetParametersRequest) -> pb.GetParametersReply:
        cluster_specs.check_cluster(state := await self._metadata.state(), request.cluster)
        return pb.GetParametersReply(parameter=describe_parameters(state, self._poller, request.cluster))

    async def get_prepare_script(self, request: pb.GetPrepareScriptRequest) -> pb.GetPrepareScriptReply:
        return pb.GetPrepareScriptReply(
            script=(await self._metadata.state()).spec(request.cluster).prepare_script
        )

    async def get_import(self, request: pb.GetImportRequest) -> pb.ImportVersion:
        spec = (await self._metadata.state()).spec(request.cluster)
        return pb.ImportVersion(job=import_message(spec.importing), version=spec.import_version)

    async def get_records(self, request: pb.GetRecordsRequest) -> pb.GetRecordsReply:
        api_records = (await self._shown_state()).api_records
        keys = sorted(key for key in api_records if key.startswith(request.prefix))
        return pb.GetRecordsReply(record=[pb.Record(**asdict(api_records[key])) for key in keys])

    async def put_records(self, request: pb.PutRecordsRequest) -> None:
        await uninterrupted(self._put_records(request.record))

    async def _put_records(self, records: Sequence[pb.Record]) -> None:
        before = await self._metadata.state()
        after = await self._metadata.change(
            lambda state: assign_global_hosts(start_subscriptions(with_records(state, records)))
        )
        if set(global_endpoints(before)) != set(global_endpoints(after)) or proxy_users(
            before
        ) != proxy_users(after):
            self._clusters.routing_table.note_change()
            self._clusters.wake()

    async def get_events(self, request: pb.GetEventsRequest) -> pb.GetEventsReply:
        await self.warning_collector.collect()
        found = (
            pb.Event(
                time_s=it.time_s, kind=it.kind, subject=it.subject, category=it.category, message=it.message
            )
            for it in (await self._metadata.state()).events.values()
            if it.time_s >= request.since_s and request.category in ("", it.category)
        )
        return pb.GetEventsReply(event=found, shutdowns=self.warning_collector.shutdowns())


class SoftwareHandlers:
    """The RPC handler that downloads engine binaries."""

    def __init__(self, metadata: Metadata, clusters: Clusters, rpc_clients: RpcClients) -> None:
        self._metadata = metadata
        self._clusters = clusters
        self._rpc_clients = rpc_clients

    async def fetch_software(self, request: pb.FetchSoftwareRequest) -> FetchReply:
        name, software = request.cluster or MAIN_VOLUME, software_from(request.software)
        state = await self._metadata.state()
        cluster_specs.check_cluster(state, name)
        cluster_specs.check_not_idle(state, name)
        check_software(state.engine_of(name), software)
        async with self._clusters.awake(name, "a download of binaries"):
            download = await fetch_everywhere(self._rpc_clients, state.instances_of(name), software)
        return FetchReply(**download._asdict())


def with_records(state: State, records: Sequence[pb.Record]) -> State:
    if not records:
        return state
    changed = put_api_records(
        state, (ApiRecord(it.key, it.json, it.version, it.cluster, it.instance) for it in records)
    )
    return note_roles(state, changed, (each.key for each in records))


def _check_in_service(state: State, name: str) -> None:
    cluster_specs.check_not_idle(state, name)
    if is_upgrading(state, name):
        raise InvalidRequest(f"cannot reset {name} while it is being upgraded")


def _renaming(request: pb.ChangeClusterRequest | pb.ChangeInstanceRequest) -> tuple[str, str, Rule]:
    """Return the old name, the new name, and the rule that applies the request's records."""
    if {field.name for field, _ in request.ListFields()} - {"name", "new_name", "record"}:
        raise InvalidRequest(
            f"cannot rename {request.name} together with other changes: make them separately"
        )
    return request.name, request.new_name, lambda state: with_records(state, request.record)


def _with_settings(state: State, id: str, settings: Mapping[str, str]) -> State:
    if not id:  # the control plane has chosen the name
        if settings:
            raise InvalidRequest("an instance with its own settings needs a name")
        return state
    return aurora.set_instance_settings(state, id, validate_settings(state.instance(id).engine, settings))


def _engine_for(state: State, request: pb.MakeClusterRequest) -> EngineName:
    if not request.source:
        if bound_of(request.at):
            raise InvalidRequest(
                f"cannot create {request.name}: a point in time applies only to a clone or a restore"
            )
        return parse_engine_name(request.engine)
    engine = state.volume(request.source).engine
    if request.engine and parse_engine_name(request.engine) is not engine:
        raise InvalidRequest(
            f"cannot copy {request.source}: a copy must have the engine of its source, which is {engine.label}"
        )
    return engine


def _with_initial_spec(state: State, request: pb.MakeClusterRequest) -> State:
    name = request.name
    state = rules.change_spec(
        state,
        name,
        port=request.port,
        aurora_defaults=request.aurora_defaults or state.spec(request.source).aurora_defaults,
        deletion_protection=request.deletion_protection,
        is_staging=request.is_staging,
        guards_loopback=state.is_loopback and not request.not_isolated,
    )
    if request.not_isolated:  # a clone from the backup is isolated since its restore
        state = rules.change_spec(state, name, is_isolated=False)
    elif request.source:
        state = isolate_copy(state, name)
    if request.HasField("prepare_script"):
        state = clones.set_script(state, name, request.prepare_script)
    return (
        set_import(state, name, import_from(request.importing), 0) if request.HasField("importing") else state
    )


def _initial_software(state: State, engine: EngineName, request: pb.MakeClusterRequest) -> Software:
    if not request.source:
        return Software(request.engine_version and parse_version(engine, request.engine_version))
    if request.engine_version:
        raise InvalidRequest(f"cannot copy {request.source}: a copy has the version of its source")
    # A source that has never had a writer has an empty volume, which names no version.
    is_empty = not state.volume(request.source).first_opened_us
    return state.spec(request.source).software if is_empty else Software()


def _with_log_settings(
    options: ClusterParameters, engine: EngineName, request: pb.MakeClusterRequest
) -> ClusterParameters:
    """Add what a temporary clone asks of its engine's log. No copy inherits an end of the log."""
    settings = {name: value for name, value in options.settings if name != LOG_END}
    if request.keeps_wal and engine is EngineName.POSTGRES:
        settings |= _KEEP_WAL
    if request.log_end:
        if not (request.source and request.at.time_us and (request.claim.id or request.ttl_s)):
            raise InvalidRequest("only a temporary clone of a past time can discard the end of its log")
        settings[LOG_END] = str(request.log_end)
    return replace(options, settings=tuple(sorted(settings.items())))


def _initial_parameters(
    engine: EngineName, inherited: ClusterParameters, spec: pb.Options
) -> ClusterParameters:
    """Return a new cluster's parameters. Those that the request leaves empty are inherited."""
    admin, given = inherited.admin, spec.admin
    if given.user or given.password or given.database:
        admin = new_admin(engine, given.user, given.database, given.password, os.urandom(SALT_BYTES))
    settings = validate_settings(engine, spec.settings) or inherited.settings
    return ClusterParameters(settings=settings, admin=admin, tokens=spec.tokens or inherited.tokens)
