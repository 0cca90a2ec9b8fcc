"""The storage engines that implement the `Store` protocol."""

from collections.abc import Callable
from pathlib import Path

from zdynamo.config.options import StorageSettings
from zdynamo.core.store import Store
from zdynamo.storage.memory import MemoryStore
from zdynamo.system.memory import memory_available


def open_store(
    settings: StorageSettings,
    folder: Path,
    *,
    is_replicated: bool = False,
    on_salvage: Callable[[str], None] = lambda step: None,
) -> Store:
    """Open the configured engine in `folder`, which the memory engine ignores.

    A store that is marked as damaged is salvaged first, and `on_salvage` receives each step. Unless `is_replicated`,
    a salvage that would lose keys needs an operator's consent.

    Raises ConfigError if the directory is unusable, and StoreError if the store is damaged or cannot be salvaged.
    """
    if settings.engine == "memory":
        return MemoryStore()
    from zdynamo.storage.rocksdb import RocksStore  # Imported lazily, because it uses 4 MB of memory.
    from zdynamo.storage.rocksdb_directory import default_memory_bytes
    from zdynamo.storage.salvage import Salvage

    memory_bytes = settings.memory_bytes or default_memory_bytes(memory_available())
    for step in Salvage(
        folder, memory_bytes, is_replicated=is_replicated, disk_free_min=settings.disk_free_min
    ).steps():
        on_salvage(step)
    return RocksStore(
        folder,
        durability=settings.durability,
        flush_interval_ms=settings.flush_interval_ms,
        disk_free_min=settings.disk_free_min,
        memory_bytes=memory_bytes,
    )
