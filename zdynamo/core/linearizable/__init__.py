"""Linearizable buckets: CASPaxos (Rystsov, 2018) with one promise per partition."""
