"""Range reads, compared with etcd."""
