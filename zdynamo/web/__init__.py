"""Session stores and a cache for web frameworks. Each framework is an optional dependency of its own module."""
