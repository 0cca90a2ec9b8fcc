"""The recorded history of a run, and the invariants that are checked against it."""
