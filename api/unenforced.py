"""Refuses a field that promises protection or a version, and would have no effect.

A tag of the resource can list such fields, which are then only stored. With Terraform's `default_tags`, one line
gives it to a whole configuration.
"""

from collections.abc import Callable

from api.errors import ApiError, invalid_combination
from api.records import Fields
from cluster.settings.stored_only import UNENFORCED_TAG, how_to_store_only


class Unenforced:
    """The fields that the user of one resource has accepted to be without effect."""

    def __init__(self, *resources: Fields, error: Callable[[str], ApiError] = invalid_combination) -> None:
        """`resources` are the request, and the fields of the records whose tags apply."""
        tags = (tag for each in resources for tag in each.get("Tags") or each.get("TagList") or ())
        self._names = {
            name for it in tags if it.get("Key") == UNENFORCED_TAG for name in it.get("Value", "").split()
        }
        self._error = error

    def accepts(self, field: str) -> bool:
        return field in self._names

    def refuse(self, field: str, why: str) -> None:
        """Raise ApiError unless the user has accepted the field. `why` also says what to do instead."""
        if not self.accepts(field):
            raise self._error(f"{field} would have no effect: {why}. {how_to_store_only(field)}")
