"""What nodes say to each other about what nobody waits for: transfers of partitions, reaping, anti-entropy."""

from msgspec import Struct


class FetchPartition(Struct, array_like=True, tag=13, frozen=True):
    """Send me your records of a partition, from behind a storage key on."""

    request: int
    partition: int
    after: bytes
    bytes_max: int  # of the page; one record may be larger
    round: int  # the partition's reaping round at the sender
    layout: int  # number of the one that the sender has adopted; nothing is given under another


class PartitionPage(Struct, array_like=True, tag=14, frozen=True):
    """A stretch of a partition."""

    request: int
    partition: int
    settled: bool  # whether the sender is sure of what it holds
    round: int
    records: tuple[tuple[bytes, bytes], ...]  # storage key, record
    last: bool  # there is nothing behind
    layout: int  # number of the one that the sender has adopted
    durable: bool = False  # the sender has all that was there when its round began, if not what a power cut took since
    rest_ms: int = 0  # before more is asked for: the clients of the sender come first


class ReapAsk(Struct, array_like=True, tag=15, frozen=True):
    """Do you hold exactly these dead records?"""

    request: int
    partition: int
    layout: int  # number of the one that the sender has adopted, and all have to
    round: int  # of the sender
    items: tuple[tuple[bytes, int], ...]  # storage key, digest of the record


class ReapHeld(Struct, array_like=True, tag=16, frozen=True):
    """The answer, and whether anything is against removing them."""

    request: int
    partition: int
    round: int
    blocked: str  # by what, in words; "": by nothing
    differs: tuple[int, ...]  # places in `items` of what is not held like that


class BeginRound(Struct, array_like=True, tag=17, frozen=True):
    """Begin this reaping round of the partition, if you are one before it."""

    request: int
    partition: int
    layout: int
    round: int


class RoundBegun(Struct, array_like=True, tag=18, frozen=True):
    """The round that the sender is in, kept on its disk."""

    request: int
    partition: int
    round: int
    blocked: str


class Reap(Struct, array_like=True, tag=19, frozen=True):
    """Every owner held these dead records before the round before this one began: remove them if you still do."""

    request: int
    partition: int
    layout: int
    round: int
    items: tuple[tuple[bytes, int], ...]


class Reaped(Struct, array_like=True, tag=20, frozen=True):
    """Done."""

    request: int
    partition: int
    kept: tuple[int, ...]  # places in `items` of what is still there


IN_PASSES = (ReapAsk, ReapHeld, BeginRound, RoundBegun, Reap, Reaped)


class CompareHashes(Struct, array_like=True, tag=30, frozen=True):
    """Send me the roots of what we both own, or the leaves of one partition, if they are not as mine."""

    request: int
    layout: int  # number of the one that says what both own
    partition: int  # -1: the roots of all
    digest: int  # of the sender's roots; its root of the one partition
    round: int = 0  # the partition's reaping round at the sender


class Hashes(Struct, array_like=True, tag=31, frozen=True):
    """The hashes that were asked for."""

    request: int
    partition: int
    same: bool  # the digest is the sender's too
    round: int
    hashes: bytes  # 8 each, the least significant first; b"": they are the same, or there are none


class CompareKeys(Struct, array_like=True, tag=32, frozen=True):
    """Send me the keys of some leaves of a partition, from behind a storage key on."""

    request: int
    partition: int
    round: int
    places: tuple[int, ...]  # of the leaves; (): all
    after: bytes


class LeafKeys(Struct, array_like=True, tag=33, frozen=True):
    """A stretch of them."""

    request: int
    partition: int
    round: int
    entries: tuple[tuple[bytes, int], ...]  # storage key, what its record adds to the leaf
    reached: bytes  # all keys up to this one have been looked at
    last: bool  # and there is nothing behind


class SwapRecords(Struct, array_like=True, tag=34, frozen=True):
    """Merge these records into yours, and send me those of which you then hold more."""

    request: int
    partition: int
    round: int  # that they were read under
    records: tuple[tuple[bytes, bytes], ...]  # storage key, record; b"": there is none


class RecordsSwapped(Struct, array_like=True, tag=35, frozen=True):
    """The first of them are merged."""

    request: int
    partition: int
    round: int
    done: int  # so many of those that came
    stored: int  # the sender had less of
    refused: int
    records: tuple[tuple[bytes, bytes], ...]


class CompareRecords(Struct, array_like=True, tag=44, frozen=True):
    """Which of these records do you not hold exactly like that, on your disk? The sender has them left over."""

    request: int
    partition: int
    layout: int  # number of the one that the sender has adopted
    items: tuple[tuple[bytes, int], ...]  # storage key, digest of the record


class RecordsCompared(Struct, array_like=True, tag=45, frozen=True):
    """The answer; it says nothing if the sender has adopted another layout."""

    request: int
    layout: int
    differs: tuple[int, ...]  # places in `items`


class RoundsRequest(Struct, array_like=True, tag=36, frozen=True):
    """In which reaping rounds are the partitions that you own?"""


class RoundsResponse(Struct, array_like=True, tag=37, frozen=True):
    """Which rounds those are, by partition."""

    rounds: tuple[int, ...]  # -1: the sender is no owner, or not sure of the round
