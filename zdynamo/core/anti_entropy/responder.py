"""Serves the anti-entropy requests of other owners."""

from zdynamo.core.anti_entropy.hashes import both_own, hashes_for
from zdynamo.core.anti_entropy.record_exchange import RecordExchange
from zdynamo.core.events import Effect, Now, Send
from zdynamo.core.replica.handlers import HeardRound
from zdynamo.core.replica.partitions import Partitions
from zdynamo.core.ring.placement import Placement
from zdynamo.protocol.background import CompareHashes, CompareKeys, SwapRecords
from zdynamo.protocol.cluster import NodeId


class Responder:
    """Stateless request handlers. A recovering partition neither lists keys nor accepts records."""

    def __init__(self, partitions: Partitions, records: RecordExchange, *, heard_round: HeardRound) -> None:
        self._partitions = partitions
        self._records = records
        self._heard_round = heard_round

    def hashes_wanted(self, sender: NodeId, message: CompareHashes, placement: Placement, now: Now) -> list[Effect]:
        effects = self._heard_round(sender, message.partition, message.round, placement)
        hashes = hashes_for(sender, message, placement, self._partitions)
        return effects if hashes is None else [*effects, Send(sender, hashes)]

    def keys_wanted(self, sender: NodeId, message: CompareKeys, placement: Placement, now: Now) -> list[Effect]:
        effects = self._heard_round(sender, message.partition, message.round, placement)
        keys = self._records.keys_for(message) if self._takes_part(sender, message, placement) else None
        return effects if keys is None else [*effects, Send(sender, keys)]

    def swap_wanted(self, sender: NodeId, message: SwapRecords, placement: Placement, now: Now) -> list[Effect]:
        effects = self._heard_round(sender, message.partition, message.round, placement)
        if not message.records or not self._takes_part(sender, message, placement):
            return effects
        return [*effects, Send(sender, self._records.swapped(message, placement))]

    def _takes_part(self, sender: NodeId, message: CompareKeys | SwapRecords, placement: Placement) -> bool:
        return both_own(sender, message.partition, placement) and self._partitions[message.partition].is_settled
