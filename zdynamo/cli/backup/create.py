"""Creates a backup by copying the files of each node's checkpoint (`admin/checkpointing.py`).

RocksDB's data files are immutable, so files from the previous backup or an interrupted one are reused.
`retention.py` decides whether the new backup may replace earlier ones, and deletes those.
"""

import asyncio
import os
import shutil
import time
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import msgspec
from filelock import FileLock, Timeout
from msgspec import Struct
from msgspec.structs import replace

from zdynamo import __version__
from zdynamo.admin.checkpointing import Checkpointer, response_of
from zdynamo.cli.backup.manifest import (
    MANIFEST_NAME,
    NAME_FORMAT,
    UNFINISHED,
    BackedUpFile,
    Manifest,
    backups_in,
    digest_of,
    is_safe_name,
    new_digest,
)
from zdynamo.cli.backup.retention import find_regression, prune
from zdynamo.client.api.validation import UNSENT
from zdynamo.client.engine.outcomes import Outcome
from zdynamo.client.io.loop import LoopClient
from zdynamo.common.system.durable import create_directory, rename, rename_durably, sync_tree
from zdynamo.errors import BackupError, StoreDamaged
from zdynamo.protocol.client import (
    Checkpoint,
    CheckpointPart,
    ClientRequest,
    ReadCheckpoint,
    Topology,
)
from zdynamo.protocol.cluster import CheckpointFile, MemberRecord, NodeId
from zdynamo.server.formats.header import backup_format
from zdynamo.server.storage.verify import verify_checkpoint

PROGRESS = ".copied.json"  # Suffix of the per-node list of files copied so far.
PAUSE_FACTOR = 10  # Pause after each chunk, as a multiple of its transfer time, to protect other clients.
FILE_TIME_NS = 100  # The resolution at which NTFS stores a modification time.

Files = tuple[CheckpointFile, ...]
Copied = dict[str, BackedUpFile]  # By file name.


class BackupResult(Struct):
    """A published backup."""

    path: Path
    manifest: Manifest
    copied: int  # Bytes transferred, excluding reused files.
    kept: list[Path] = []  # Backups beyond `keep` that were not deleted, because a loss followed them.


async def create_backup(
    client: LoopClient,
    folder: Path,
    *,
    throttle: bool,
    progress: Callable[..., Any],
    keep: int | None = None,
    allow_partial: bool = False,
    addresses: Sequence[str] = (),
) -> BackupResult:
    """Add a backup to a directory of backups. It is verified and synced before it is published.

    Args:
        throttle: Pause between requests, to limit the effect on other clients.
        progress: Called with the keywords of `rich.progress.Progress.update`, in bytes.
        keep: Afterwards, delete all but this many complete backups of the cluster.
        allow_partial: Back up the available members even if acknowledged writes may be missing.
        addresses: The addresses at which the operator expects members.

    Raises:
        BackupError, RequestError: The backup failed. The next one reuses the files that were copied.
    """
    try:
        create_directory(folder)
        with FileLock(folder / "lock", timeout=0):
            checkpointer = Checkpointer(_ClientTransport(client, addresses), allow_partial=allow_partial)
            writer = _BackupWriter(client, checkpointer, folder, throttle=throttle, progress=progress)
            try:
                created = await writer.make(_start_time(folder), allow_partial)
            finally:
                await checkpointer.release()
            return replace(created, kept=prune(folder, created.path, created.manifest, keep))
    except Timeout:
        raise BackupError(f"another backup is in progress in {folder}: wait for it to finish") from None
    except OSError as error:
        raise BackupError(
            f"{folder} cannot be written ({error.strerror or error}): fix the cause, and repeat the backup"
        ) from None


def _start_time(folder: Path) -> datetime:
    """Return the current time, or a time just after the newest backup if the clock was set back."""
    now = datetime.now(UTC)
    for _, newest in backups_in(folder)[:1]:
        with suppress(ValueError, TypeError):  # The time in the manifest is damaged.
            return max(now, datetime.fromisoformat(newest.made_at) + timedelta(microseconds=1))
    return now


class _ClientTransport:
    def __init__(self, client: LoopClient, addresses: Sequence[str]) -> None:
        self._client = client
        self._addresses = addresses

    async def topology(self) -> Topology:
        return await self._client.topology()

    async def ask_all(
        self, nodes: Sequence[MemberRecord], request: ClientRequest, deadline_ms: int | None
    ) -> list[Outcome]:
        return await asyncio.gather(*(self._client.ask(request, deadline_ms, at=n.addresses.client) for n in nodes))

    async def ask_given(self, request: ClientRequest) -> Mapping[str, Outcome]:
        outcomes = await asyncio.gather(*(self._client.ask(request, at=each) for each in self._addresses))
        return dict(zip(self._addresses, outcomes, strict=True))

    async def sleep(self, for_ms: int) -> None:
        await asyncio.sleep(for_ms / 1_000)

    def new_id(self) -> str:
        return os.urandom(8).hex()


class _BackupWriter:
    def __init__(
        self,
        client: LoopClient,
        checkpointer: Checkpointer,
        folder: Path,
        *,
        throttle: bool,
        progress: Callable[..., Any],
    ) -> None:
        self._client = client
        self._checkpointer = checkpointer
        self._folder = folder
        self._throttle = throttle
        self._progress = progress
        self._earlier = list(_earlier(folder))
        self._done = 0  # Bytes transferred or reused.
        self._copied = 0

    async def make(self, now: datetime, allow_partial: bool) -> BackupResult:
        path = self._folder / now.strftime(NAME_FORMAT)
        draft = path.with_suffix(UNFINISHED)
        taken = await self._checkpointer.create()
        cluster = taken.cluster
        nodes = taken.nodes
        created = [each.files for each in taken.checkpoints]
        self._progress(total=sum(file.size for files in created for file in files))
        _delete_unusable(
            self._folder,
            {(node.id, *_identity(file)) for node, files in zip(nodes, created, strict=True) for file in files},
        )
        copying = [asyncio.ensure_future(self._copy_all(*each, draft)) for each in zip(nodes, created, strict=True)]
        try:  # Copy concurrently, because a node deletes an idle checkpoint.
            copied = await asyncio.gather(*copying)
        finally:
            for each in copying:
                each.cancel()
        await self._checkpointer.release()
        files = dict(zip((node.id for node in nodes), copied, strict=True))
        await self._verify(draft, nodes, files)
        regression = await asyncio.to_thread(find_regression, self._folder, cluster)
        if regression and not allow_partial:
            shutil.rmtree(draft)  # Otherwise each scheduled backup would leave one until an operator acts.
            raise BackupError(regression)
        partial = taken.is_partial or bool(regression)
        manifest = Manifest(
            format=backup_format(cluster.level.prepared, partial=partial),
            partial=partial,
            secured=taken.is_secured,
            version=__version__,
            made_at=now.isoformat(timespec="microseconds"),
            cluster=cluster,
            files=files,
        )
        (draft / MANIFEST_NAME).write_bytes(msgspec.json.format(msgspec.json.encode(manifest), indent=1))
        for progress in draft.glob(f"*{PROGRESS}"):
            progress.unlink()
        sync_tree(draft)
        rename_durably(draft, path)
        return BackupResult(path, manifest, self._copied)

    async def _verify(self, draft: Path, nodes: list[MemberRecord], files: Mapping[NodeId, Copied]) -> None:
        """Read every copied store. File digests cannot reveal damage that was already on the node's disk."""
        self._progress(description="verifying", completed=0)
        for node in sorted(nodes, key=lambda each: (each.name, each.id)):
            try:
                await asyncio.to_thread(verify_checkpoint, draft / node.id, files[node.id], draft)
            except StoreDamaged as error:
                for copy in self._folder.glob(f"*{UNFINISHED}/{node.id}"):  # The next backup must not reuse these.
                    shutil.rmtree(copy)
                report = Checkpoint(UNSENT, "", self._checkpointer.id, "drop", is_damaged=True)
                await self._client.ask(report, at=node.addresses.client)
                raise BackupError(
                    f"the store of {node.name} is damaged ({error}): repeat the backup after that node has salvaged "
                    "its store; earlier backups are unchanged"
                ) from None
            self._progress(advance=sum(file.size for file in files[node.id].values()))

    async def _copy_all(self, node: MemberRecord, files: Files, draft: Path) -> Copied:
        create_directory(draft / node.id)
        copied: Copied = {}
        for file in files:
            if not is_safe_name(file.name):
                raise BackupError(f"{node.name} reported the unsafe file name {file.name!r}: it may be compromised")
            target = draft / node.id / file.name
            copied[file.name] = await self._link_existing(node, file, target) or await self._download(
                node, file, target
            )
            (draft / f"{node.id}{PROGRESS}").write_bytes(msgspec.json.encode(copied))
        return copied

    async def _link_existing(self, node: MemberRecord, file: CheckpointFile, target: Path) -> BackedUpFile | None:
        """Link an identical, intact file from an earlier backup to `target`. Return None if there is none."""
        for folder, known in self._earlier:
            candidate, previous = folder / node.id / file.name, known.get(node.id, {}).get(file.name)
            if previous is None or not candidate.exists():
                continue
            if _identity_of(candidate) != _identity(file):
                continue
            if await asyncio.to_thread(digest_of, candidate) != previous.digest:
                continue
            try:
                target.hardlink_to(candidate)
            except OSError:  # The file system may not support hard links.
                shutil.copyfile(candidate, target)
                _copy_file_time(file, target)
            self._done += file.size
            self._progress(completed=self._done)
            return previous
        return None

    async def _download(self, node: MemberRecord, file: CheckpointFile, target: Path) -> BackedUpFile:
        """Download a checkpoint file to `target` and sync it. Raise BackupError, RequestError or OSError on failure."""
        draft, read, digest = target.with_name(f"{target.name}.part"), 0, new_digest()
        with draft.open("wb") as opened:
            while read < file.size:
                started = time.monotonic()
                request = ReadCheckpoint(UNSENT, "", self._checkpointer.id, file.name, read)
                outcome = await self._client.ask(request, at=node.addresses.client)
                data = response_of(node, outcome, CheckpointPart).data
                if not data:
                    raise BackupError(f"{node.name} sent a truncated copy of {file.name}: check its disk")
                opened.write(data)
                digest.update(data)
                read += len(data)
                self._done += len(data)
                self._copied += len(data)
                self._progress(completed=self._done)
                if self._throttle:
                    await asyncio.sleep(PAUSE_FACTOR * (time.monotonic() - started))
            opened.flush()
            await asyncio.to_thread(os.fsync, opened.fileno())
        _copy_file_time(file, draft)
        rename(draft, target)
        return BackedUpFile(file.size, digest.hexdigest())


def _copy_file_time(file: CheckpointFile, copy: Path) -> None:
    """Set the time by which the next backup recognizes a copy. If that fails, it downloads the file again."""
    with suppress(OSError):
        os.utime(copy, ns=(file.modified_ns, file.modified_ns))


def _identity(file: CheckpointFile) -> tuple[str, int, int]:
    """Return the attributes that identify a file across backups."""
    return file.name, file.size, file.modified_ns // FILE_TIME_NS


def _identity_of(path: Path) -> tuple[str, int, int]:
    """Return the identity of a copy, or of a dangling link that an interrupted verification has left."""
    return path.name, path.lstat().st_size, path.lstat().st_mtime_ns // FILE_TIME_NS


def _delete_unusable(folder: Path, keep: Set[tuple[NodeId, str, int, int]]) -> None:
    """Delete the files of interrupted backups that are not in `keep`."""
    for file in folder.glob(f"*{UNFINISHED}/*/*"):
        if (file.parent.name, *_identity_of(file)) not in keep:
            file.unlink()


def _earlier(folder: Path) -> Iterator[tuple[Path, Mapping[NodeId, Copied]]]:
    """Yield the directories and file lists of the newest readable backup and of all interrupted backups."""
    for path, manifest in backups_in(folder)[:1]:
        yield path, manifest.files
    for unfinished in folder.glob(f"*{UNFINISHED}"):
        progress = {file.name.removesuffix(PROGRESS): file for file in unfinished.glob(f"*{PROGRESS}")}
        with suppress(msgspec.DecodeError, UnicodeDecodeError):
            yield (
                unfinished,
                {node: msgspec.json.decode(file.read_bytes(), type=Copied) for node, file in progress.items()},
            )
