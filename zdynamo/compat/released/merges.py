"""The name of `zdynamo.merge` in 0.1. Bucket settings such as `merge:zdynamo.merges:union` import it."""

from zdynamo.merge import counts, longest, maximum, union

__all__ = ["counts", "longest", "maximum", "union"]
