"""Who may log in to PostgreSQL, and how: the text of pg_hba.conf. Pure.

The options only tighten the rules. Each rule for all users of some addresses gets stricter lines before it, with the same
databases and addresses. So they also work with a file of the user.
"""

import re
from typing import Final, NamedTuple

TOKEN_ROLE: Final = "rds_iam"
BIND_PREFIX: Final = "cn="

_LOCAL: Final = """\
local   all,replication all              trust
host    all,replication all 127.0.0.0/8  trust
host    all,replication all ::1/128      trust
"""
"""Clients on this machine need no password."""

_REMOTE: Final = "hostssl all,replication all all          scram-sha-256\n"
"""Clients on other machines need TLS and a password."""

_FOR_ALL: Final = re.compile(
    r"^[ \t]*(host\w*)[ \t]+(\S+)[ \t]+all[ \t]+(\S+(?:[ \t]+[\da-f]*[.:][\da-f.:]+)?)[ \t]+(?!reject)([a-z].*)",
    re.MULTILINE,
)
"""Kind, databases, address with its mask, and method."""


class HbaRules(NamedTuple):
    superusers: tuple[str, ...] = ()
    """Nothing changes for them: readers, regions and commands log in as one."""
    admin: str = ""
    """It needs its password. It counts as a member of TOKEN_ROLE merely because it may grant that role."""
    admin_uses_tokens: bool = False
    bind_port: int = 0
    """Where tokens are checked; 0 if they are off."""
    needs_tls: bool = False

    @property
    def tightens(self) -> bool:
        return bool(self.admin or self.bind_port or self.needs_tls)


def usual_rules(*, remote: bool) -> str:
    return _LOCAL + _REMOTE * remote


def tightened(rules: str, access: HbaRules) -> str:
    if not access.tightens:
        return rules
    return _FOR_ALL.sub(lambda rule: _lines_before(access, *rule.groups()) + rule[0], rules)


def _lines_before(access: HbaRules, kind: str, databases: str, address: str, method: str) -> str:
    lines = [(kind, _quoted(name), method) for name in access.superusers if name.isprintable()]
    if access.needs_tls:
        lines.append(("hostnossl", "all", "reject"))
    if access.admin and not (access.bind_port and access.admin_uses_tokens):
        lines.append((kind, _quoted(access.admin), "scram-sha-256" if method.startswith("trust") else method))
    if access.bind_port:
        if kind in ("host", "hostssl"):
            ldap = f'ldap ldapserver=127.0.0.1 ldapport={access.bind_port} ldapprefix="{BIND_PREFIX}"'
            lines.append(("hostssl", f"+{TOKEN_ROLE}", ldap))
        lines.append((kind, f"+{TOKEN_ROLE}", "reject"))
    return "".join(f"{kind} {databases} {user} {address} {method}\n" for kind, user, method in lines)


def _quoted(name: str) -> str:
    """Even in quotes, a name that begins with a slash is a regular expression."""
    text = f"/^{re.escape(name)}$" if name.startswith("/") else name
    return '"' + text.replace('"', '""') + '"'
