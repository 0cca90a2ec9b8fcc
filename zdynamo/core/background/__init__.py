"""The limits of background work: bounded scans and the throttle."""
