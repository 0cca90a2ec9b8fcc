"""The procedures, the workload and the throwaway cluster of the Kubernetes test."""
