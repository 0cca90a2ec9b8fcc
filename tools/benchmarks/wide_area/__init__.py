"""Latency and recovery in a cluster that spans three sites, compared with etcd."""
