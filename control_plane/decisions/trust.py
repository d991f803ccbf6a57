"""The cluster's own certificate authority, as the metadata keeps it. So any leading control plane can sign."""

from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Trust:
    authority: str
    """Its certificate, as PEM."""
    key: str = field(repr=False)
    accepts_plain: bool = False
    """True until `sixfold secure`, in a cluster that began without certificates."""
    names: tuple[str, ...] = ()
    """Of the certificates that `sixfold certificate` has made. Those of machines are not among them."""
    revoked: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class RegionToken:
    """Another region has another authority, so this one calls it as a person would."""

    control: str
    token: str = field(repr=False)
