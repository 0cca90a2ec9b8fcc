"""The storage engines that implement the `Store` protocol."""

from pathlib import Path

from zdynamo.config.options import StorageSettings
from zdynamo.core.store import Store
from zdynamo.storage.memory import MemoryStore
from zdynamo.system.memory import memory_available


def open_store(settings: StorageSettings, folder: Path) -> Store:
    """Open the configured engine in `folder`, which the memory engine ignores.

    Raises ConfigError if the directory is unusable, and StoreDamaged if the store is corrupt.
    """
    if settings.engine == "memory":
        return MemoryStore()
    from zdynamo.storage.rocksdb import RocksStore  # Imported lazily, because it uses 4 MB of memory.
    from zdynamo.storage.rocksdb_directory import default_memory_bytes

    return RocksStore(
        folder,
        durability=settings.durability,
        flush_interval_ms=settings.flush_interval_ms,
        disk_free_min=settings.disk_free_min,
        memory_bytes=settings.memory_bytes or default_memory_bytes(memory_available()),
    )
