"""The stored records of the deployment's CA. They are in the metadata, so that any leader can sign. Pure."""

from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Pki:
    """The deployment's PKI: its CA, and the names of issued and revoked certificates."""

    authority: str
    """The CA's certificate, as PEM."""
    key: str = field(repr=False)
    accepts_plain: bool = False
    """True until `sixfold secure`, in a deployment that started without certificates."""
    names: tuple[str, ...] = ()
    """The names of the certificates that `sixfold certificate` has issued, without those of machines."""
    revoked: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class RegionToken:
    """An access token for another region, which has its own CA and so treats this one like a user."""

    control: str
    token: str = field(repr=False)
