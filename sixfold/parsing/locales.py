"""Parses the locale names that users type. Pure."""

import re
from locale import locale_alias

from cluster.errors import CommandFailed


def parse_locale(text: str) -> str:
    """ICU's name for a locale such as `de_DE.UTF-8`. "C" sorts by bytes; empty is the default, ICU's root order."""
    name = re.sub(r"\.utf-?8$|-x-icu$", "", text.strip().lower()).replace("_", "-")
    if name in ("c", "posix"):
        return "C"
    if name in ("und", "root", "unicode"):
        return ""
    languages = {"und", *(known.partition("_")[0] for known in locale_alias.values())}
    tag = re.fullmatch(r"([a-z]{2,3})(-[a-z]{4})?(-[a-z]{2}|-\d{3})?(-u(?:-[a-z\d]{2,8})+)?", name)
    if tag is None or tag[1] not in languages:
        raise CommandFailed(
            f"invalid --locale {text}: specify a language such as de, sv-SE or en_US.UTF-8, or C to sort by bytes"
        )
    language, script, region, rules = tag.groups("")
    return language + script.title() + region.upper() + rules
