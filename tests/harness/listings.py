"""Lists an object store at once, which the product never does."""

from runtime.objects.store import ObjectStore


async def list_sizes(objects: ObjectStore, folder: str = "", after: str = "") -> dict[str, int]:
    return {name: size async for page in objects.listing(folder, after) for name, size in page.items()}
