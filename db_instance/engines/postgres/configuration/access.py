"""Builds pg_hba.conf, which says who may log in to PostgreSQL, and how. Pure.

The cluster's parameters only tighten the rules. Stricter lines are inserted before each rule for all users, with
that rule's databases and addresses. This also works with a file that the user has supplied.
"""

import re
from typing import Final, NamedTuple

from cluster.routing.networks import OTHER_USER_HOST

TOKEN_ROLE: Final = "rds_iam"
BIND_PREFIX: Final = "cn="

_LOCAL: Final = """\
local   all,replication all              trust
host    all,replication all 127.0.0.0/8  trust
host    all,replication all ::1/128      trust
"""
"""The deployment's owners need no password. Other users of this machine appear to come from OTHER_USER_HOST."""

_REMOTE: Final = "hostssl all,replication all all          scram-sha-256\n"
"""Clients on other machines need TLS and a password."""

_FOR_ALL: Final = re.compile(
    r"^[ \t]*(host\w*)[ \t]+(\S+)[ \t]+all[ \t]+(\S+(?:[ \t]+[\da-f]*[.:][\da-f.:]+)?)[ \t]+(?!reject)([a-z].*)",
    re.MULTILINE,
)
"""Matches a rule for all users. Its groups are the connection type, the databases, the address with its mask, and
the method."""


class HbaRules(NamedTuple):
    """The restrictions that the cluster's parameters add to pg_hba.conf."""

    superusers: tuple[str, ...] = ()
    """The rules for these roles stay unchanged, because readers, regions and commands log in as one of them."""
    admin: str = ""
    """The admin account, which always needs its password. It counts as a member of TOKEN_ROLE merely because it may
    grant that role."""
    admin_uses_tokens: bool = False
    bind_port: int = 0
    """The port of the LDAP server that checks IAM tokens; 0 if they are disabled."""
    needs_tls: bool = False
    has_ldap: bool = True
    """Without LDAP, the server cannot check IAM tokens, and refuses the roles that need one."""
    needs_passwords: bool = False
    only_superusers: bool = False
    clone_user: str = ""
    """The role of a clone's login. It always needs its password, and is rejected while that may be the source's."""
    admits_clone_user: bool = False
    checked_superusers: tuple[str, ...] = ()
    """The superusers that have a password, and that Sixfold does not log in as. `needs_passwords` applies to them too."""

    @property
    def tightens(self) -> bool:
        return bool(
            self.admin
            or self.bind_port
            or self.needs_tls
            or self.needs_passwords
            or self.only_superusers
            or self.clone_user
        )


def usual_rules(*, remote: bool, proxy_host: str = "") -> str:
    hosts = filter(None, (proxy_host, OTHER_USER_HOST))
    with_password = "".join(f"host    all,replication all {host}/32  scram-sha-256\n" for host in hosts)
    return with_password + _LOCAL + _REMOTE * remote


def tightened(rules: str, access: HbaRules) -> str:
    if not access.tightens:
        return rules
    return _FOR_ALL.sub(lambda rule: _lines_before(access, *rule.groups()) + rule[0], rules)


def _lines_before(access: HbaRules, kind: str, databases: str, address: str, method: str) -> str:
    with_password = "scram-sha-256" if method.startswith("trust") else method
    checked = access.checked_superusers if access.needs_passwords else ()
    lines = [
        (kind, _quoted(name), with_password if name in checked else method)
        for name in access.superusers
        if name.isprintable()
    ]
    if access.only_superusers:
        lines.append((kind, "all", "reject"))
    if access.needs_tls:
        lines.append(("hostnossl", "all", "reject"))
    if access.clone_user:
        lines.append(
            (kind, _quoted(access.clone_user), with_password if access.admits_clone_user else "reject")
        )
    if access.admin and not (access.bind_port and access.admin_uses_tokens):
        lines.append((kind, _quoted(access.admin), with_password))
    if access.bind_port:
        if access.has_ldap and kind in ("host", "hostssl"):
            ldap = f'ldap ldapserver=127.0.0.1 ldapport={access.bind_port} ldapprefix="{BIND_PREFIX}"'
            lines.append(("hostssl", f"+{TOKEN_ROLE}", ldap))
        lines.append((kind, f"+{TOKEN_ROLE}", "reject"))
    if access.needs_passwords and method.startswith("trust"):
        lines.append((kind, "all", "scram-sha-256"))
    return "".join(f"{kind} {databases} {user} {address} {method}\n" for kind, user, method in lines)


def _quoted(name: str) -> str:
    """Quote a role name. Even in quotes, a name that begins with a slash would be read as a regular expression."""
    text = f"/^{re.escape(name)}$" if name.startswith("/") else name
    return '"' + text.replace('"', '""') + '"'
