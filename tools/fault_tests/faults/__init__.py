"""Process, network, disk and clock faults for a cluster of real processes."""
