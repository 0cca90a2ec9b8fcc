"""A session's data that records which fields a page has assigned."""

from typing import Any

CLEARED = object()  # In the assigned names, it stands for every field, including those that the page has not loaded.

Data = dict[str, Any]


class Fields(Data):
    """The data of a page. It records assignments, because a comparison misses one that repeats the loaded value."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.assigned: set[Any] = set()

    def __setitem__(self, name: str, value: Any) -> None:
        # Pages assign the loaded list or dict to itself only to request a save.
        if not (isinstance(value, list | dict) and value is self.get(name)):
            self.assigned.add(name)
        super().__setitem__(name, value)

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle as a plain dict, so that a stored session never refers to this class."""
        return dict, (dict(self),)

    def update(self, *arguments: Any, **keywords: Any) -> None:
        for name, value in dict(*arguments, **keywords).items():
            self[name] = value

    def clear(self) -> None:
        super().clear()
        self.assigned.add(CLEARED)
