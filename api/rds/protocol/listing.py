"""Filtering and pagination for the Describe operations. Pure."""

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from api.arns import name_in, region_in
from api.errors import invalid
from api.records import Fields
from cluster.regional_names import scope_of

RECORDS_MIN: Final = 20
RECORDS_MAX: Final = 100


def filtered(given: Fields, items: Iterable[Fields], fields: Mapping[str, str]) -> list[Fields]:
    """Return the items that pass all `Filters`. `fields` maps each filter to its field. A value may be an
    ARN.
    """
    found = list(items)
    for each in given.get("Filters", []):
        if each["Name"] not in fields:
            raise invalid(f"there is no filter {each['Name']!r}; there are: {', '.join(fields) or 'none'}")
        field = fields[each["Name"]]
        found = [item for item in found if any(matches(item, field, value) for value in each["Values"])]
    return found


def matches(item: Fields, field: str, identifier: str) -> bool:
    """Return whether the item's field has this name, or that of this ARN in the item's region."""
    is_in_region = scope_of(item) in ("", region_in(identifier))
    return is_in_region and name_in(str(item.get(field, ""))) == name_in(identifier)


def paged(
    given: Fields,
    name: str,
    items: Iterable[Fields],
    order: str | Callable[[Fields], str],
    sizes: tuple[int, int] = (RECORDS_MIN, RECORDS_MAX),
) -> Fields:
    """Return a response with one page of the items in its field `name`.

    `order` is a field or a function that gives each item a unique sort key. The marker is the last item's
    key, so no item is skipped if another is deleted between two pages. `sizes` are the limits of MaxRecords.
    """
    size = given.get("MaxRecords", RECORDS_MAX)
    least, most = sizes
    if not least <= size <= most:
        raise invalid(f"MaxRecords must be from {least} to {most}")
    key = order if callable(order) else lambda item: str(item[order])
    rest = sorted((item for item in items if key(item) > given.get("Marker", "")), key=key)
    return {name: rest[:size], "Marker": key(rest[size - 1]) if len(rest) > size else None}
