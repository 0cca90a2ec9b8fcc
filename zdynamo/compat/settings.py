"""Settings for which 0.1 accepted values that are not safe."""

from zdynamo.config.options import StorageSettings

DISK_FREE_MIN = 128 * 2**20  # Room for the deletes and flushes that follow when a disk is nearly full.


def raise_disk_free_min(storage: StorageSettings) -> dict[str, object]:
    """Raise `disk_free_min` to its minimum in place. Return log fields, or an empty dict if it was high enough."""
    if storage.disk_free_min >= DISK_FREE_MIN:
        return {}
    configured, storage.disk_free_min = storage.disk_free_min, DISK_FREE_MIN
    return {"setting": "storage.disk_free_min", "configured": configured, "used": DISK_FREE_MIN}
