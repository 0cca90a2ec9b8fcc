"""The failure table: failed requests and tail latency of zdynamo and etcd while one node has failed."""
