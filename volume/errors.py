"""The errors that a caller may handle. An AssertionError is not one of them: it is a bug, and the process exits.

A message names the operation, then what was found: "read page 17 at lsn 4096: segment pg3/b is complete only to 4090".
It omits "failed to" and "error", which the class implies. A refusal that the user reads begins with "cannot", and says
what to do. Errors cross the network by class name, so renaming a class changes the protocol.
"""


class VolumeError(Exception):
    """Base of all errors that a caller may handle."""


class StaleEpoch(VolumeError):
    """The sender belongs to an older epoch: another writer has opened the volume since."""


class StaleTimeline(VolumeError):
    """The segment does not have the timeline of the sender's epoch yet. The sender must install it first."""


class StaleMembership(VolumeError):
    """The sender has an older membership of the group than the segment, and must fetch the current one."""


class NotYetComplete(VolumeError):
    """The segment lacks log below the requested LSN. Another segment may have it."""


class LsnCollected(VolumeError):
    """The requested LSN is older than the retained history: its page versions were garbage-collected."""


class CorruptRecord(VolumeError):
    """Bytes of the log do not match their checksum. The node drops them and repairs them from its peers."""


class CorruptPage(VolumeError):
    """A page or layer does not match its checksum. Such data is never returned to the engine."""


class UnknownFormat(VolumeError):
    """A file or message carries a version that this release does not know."""


class UnknownSegment(VolumeError):
    """The node does not host that segment."""


class SegmentFailed(VolumeError):
    """The segment's disk has failed or is full. The segment refuses all requests until it is repaired."""


class PeerUnavailable(VolumeError):
    """The other process cannot be reached, or its connection broke during the request."""


class NotTrusted(PeerUnavailable):
    """One peer rejects the other's certificate, or requires one that is missing. A retry does not help."""


class MachineRemoved(NotTrusted):
    """The caller's machine was removed from the deployment."""


class WrongDeployment(NotTrusted):
    """The process at that address belongs to another deployment. It has not carried out the request."""


class DeadlineExceeded(VolumeError):
    """The response did not arrive in time. The peer may have executed the request."""


class InvalidRequest(VolumeError):
    """The request is invalid: for example truncated, oversized, or with a field out of range."""


class Protected(InvalidRequest):
    """The cluster has deletion protection. Nothing was deleted."""


class ImportRuns(InvalidRequest):
    """The cluster follows the source of an import, which must end first. Nothing was changed."""


class OlderRelease(InvalidRequest):
    """Part of the deployment runs a release that lacks the feature. Nothing was changed."""


class NotAllowed(VolumeError):
    """The caller is not authenticated, or lacks the required role. Nothing was changed."""


class QuorumLost(VolumeError):
    """Too few segments of a protection group respond."""


class VolumeBusy(VolumeError):
    """The request is refused for now, because a limit is reached."""


class RecordChanged(VolumeBusy):
    """A metadata record has a different version than the request expects. Nothing was changed; read it again."""


class StoreUnavailable(VolumeError):
    """An object store cannot be reached, or refuses the request."""


class ObjectMissing(VolumeError):
    """The object store has no object of that name."""


class ObjectExists(VolumeError):
    """The object store already has an object of that name, which was not overwritten."""


class ArchiveDamaged(VolumeError):
    """An object of a backup is missing, or does not match its checksum."""


class NotRestorable(VolumeError):
    """The backup does not contain the requested state."""

    expected_s = 0.0
    """When it will, if its cluster still runs. This does not travel to other processes."""


class Internal(VolumeError):
    """The other process has a bug. Its log has the traceback."""


def error_by_name(name: str) -> type[VolumeError] | None:
    """Return the error class with this name, or None if this release does not know it."""
    found = globals().get(name)
    if isinstance(found, type) and issubclass(found, VolumeError):
        return found
    return None


def error_as_text(error: VolumeError) -> str:
    """Serialize the error for the network, as "ClassName: message"."""
    return f"{type(error).__name__}: {error}"


def error_from_text(text: str) -> VolumeError:
    """Parse the output of `error_as_text`. A class that this release does not know becomes Internal."""
    name, _, message = text.partition(": ")
    kind = error_by_name(name)
    return kind(message) if kind is not None else Internal(text)


def no_such_cluster(name: str) -> str:
    """Return the message that every command and service uses for an unknown cluster name."""
    return f"no cluster is named {name!r}; `sixfold clusters` lists them"
