"""The names that `up --locale` takes."""

import pytest

from cluster.errors import CommandFailed
from sixfold.parsing.locales import parse_locale


def test_locales_are_taken_as_users_write_them() -> None:
    typed = ["de", "en_US.UTF-8", "sv-se", "C.utf8", "und", "zh-hant-tw", "de-u-co-phonebk", "fr-x-icu"]
    assert list(map(parse_locale, typed)) == [
        "de",
        "en-US",
        "sv-SE",
        "C",
        "",
        "zh-Hant-TW",
        "de-u-co-phonebk",
        "fr",
    ]


@pytest.mark.parametrize("typed", ["german", "xx", "de_DE.ISO-8859-1", "de; ls"])
def test_other_names_are_refused(typed) -> None:
    with pytest.raises(CommandFailed, match="specify a language"):
        parse_locale(typed)
