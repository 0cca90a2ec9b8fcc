"""The load threads of chaos experiments, which record each operation in the history."""
