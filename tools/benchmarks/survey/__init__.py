"""The cost of every feature, compared with an earlier version of zdynamo and with etcd or Redis."""
