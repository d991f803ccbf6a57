"""The errors that a caller may handle. An AssertionError is different: it is a bug of ours, and the process stops.

The message says what was being done, then what was found: "read page 17 at lsn 4096: segment pg3/b
is complete only to 4090". No "failed to", no "error": the class says that. A refusal that the user reads
begins with "cannot", and says what to do. Services send each other the name of the class, so a new name for
a class changes the protocol.
"""


class VolumeError(Exception):
    """Base of all errors that a caller may handle."""


class StaleEpoch(VolumeError):
    """The sender belongs to an older epoch: another writer has opened the volume since."""


class StaleTimeline(VolumeError):
    """The segment does not know the timeline of the sender's epoch yet: install it first."""


class StaleMembership(VolumeError):
    """The sender knows an older membership of the group than the segment does: look it up again."""


class NotYetComplete(VolumeError):
    """The segment lacks log below the requested LSN. Another segment may have it."""


class LsnCollected(VolumeError):
    """The requested LSN is older than the history that storage keeps: its pages are gone."""


class CorruptRecord(VolumeError):
    """Bytes of the log do not match their checksum. The node drops them and repairs them from its peers."""


class CorruptPage(VolumeError):
    """A page or layer does not match its checksum. Storage never sends such data."""


class UnknownFormat(VolumeError):
    """A file or message carries a version that this release does not know."""


class UnknownSegment(VolumeError):
    """The node does not host that segment."""


class SegmentFailed(VolumeError):
    """The segment's disk has failed or is full. The segment refuses all requests until it is repaired."""


class PeerUnavailable(VolumeError):
    """The other process cannot be reached, or its connection broke during the request."""


class NotTrusted(PeerUnavailable):
    """One end refuses the other one's certificate, or its lack of one. Trying again does not help."""


class MachineRemoved(NotTrusted):
    """The caller's own machine was removed from the cluster."""


class WrongDeployment(NotTrusted):
    """The process at that address belongs to another deployment. It has not carried out the request."""


class DeadlineExceeded(VolumeError):
    """The answer did not come in time. The other process may have carried out the request."""


class InvalidRequest(VolumeError):
    """The message makes no sense: truncated, oversized, or a field out of range."""


class Protected(InvalidRequest):
    """The cluster has deletion protection. Nothing was deleted."""


class NotAllowed(VolumeError):
    """The caller is not known, or lacks the right. Nothing was changed."""


class QuorumLost(VolumeError):
    """Too few segments of a protection group answer."""


class VolumeBusy(VolumeError):
    """The request is refused for now, because a limit is reached."""


class RecordChanged(VolumeBusy):
    """A record has another version than the request expects, so nothing was changed: read it again."""


class StoreUnavailable(VolumeError):
    """An object store cannot be reached, or refuses the request."""


class ObjectMissing(VolumeError):
    """The object store has no object of that name."""


class ObjectExists(VolumeError):
    """The object store has an object of that name already, and keeps it."""


class ArchiveDamaged(VolumeError):
    """An object of a backup is missing, or does not match its checksum."""


class NotRestorable(VolumeError):
    """The backup does not have what was asked for."""


class Internal(VolumeError):
    """The other process has a bug. Its log has the traceback."""


def error_by_name(name: str) -> type[VolumeError] | None:
    """The error class of this name; None if this release does not know it."""
    found = globals().get(name)
    if isinstance(found, type) and issubclass(found, VolumeError):
        return found
    return None


def error_as_text(error: VolumeError) -> str:
    """The error as services send it: "ClassName: message"."""
    return f"{type(error).__name__}: {error}"


def error_from_text(text: str) -> VolumeError:
    """The error that `error_as_text` has turned into this text; Internal if this release does not know its class."""
    name, _, message = text.partition(": ")
    kind = error_by_name(name)
    return kind(message) if kind is not None else Internal(text)


def no_such_cluster(name: str) -> str:
    """The message of every command and service for a name that is no cluster."""
    return f"no cluster is named {name!r}; `sixfold clusters` lists them"
