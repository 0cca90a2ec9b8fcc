"""The mechanics that background protocols share: tasks, bounded scans and the throttle."""
