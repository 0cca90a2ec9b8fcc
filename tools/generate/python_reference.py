"""A Griffe extension that prepares zdynamo's docstrings for mkdocstrings."""

import inspect
import re
from typing import Any

import griffe

from zdynamo import Client

EXAMPLE = re.compile(r"^Example:\n((?:    .*\n?)+)", re.MULTILINE)
DOCSTRING = re.compile(r' *""".*?"""\n*', re.DOTALL)
MODULE_PREFIX = re.compile(r"\b(?:\w+\.)+(?=[A-Z])")


class Reference(griffe.Extension):  # type: ignore[misc, unused-ignore]  # Only the docs extra installs Griffe.
    """Adds what Griffe's static analysis misses: struct definitions, generated methods and field comments."""

    def on_class_members(self, *, cls: griffe.Class, **_: Any) -> None:
        """Show the definition of protocol structs, and the methods that `Client` builds at import time."""
        if cls.path.startswith("zdynamo.protocol.") and cls.docstring:
            definition = DOCSTRING.sub("", cls.source)
            cls.docstring.value += f"\n\n```python\n{definition}\n```"
            cls.members.clear()
        if cls.path == f"{Client.__module__}.Client":
            for name, function in vars(Client).items():
                if hasattr(function, "__wrapped__"):
                    cls.set_member(name, describe_method(name, function, cls.members[name].lineno))

    def on_attribute_instance(self, *, attr: griffe.Attribute, **_: Any) -> None:
        """Use a field's trailing comment as its docstring."""
        if not attr.docstring and (comment := attr.source.partition("  # ")[2]):
            attr.docstring = griffe.Docstring(comment, parent=attr)

    def on_object(self, *, obj: griffe.Object, **_: Any) -> None:
        """Render `Example:` sections as Python code."""
        if obj.docstring:
            obj.docstring.value = EXAMPLE.sub(r"Example:\n    ```python\n\1\n    ```\n", obj.docstring.value)


def describe_method(name: str, function: Any, line: int | None) -> griffe.Function:
    """Build the description of a method from its runtime signature and docstring."""
    signature = inspect.signature(function)
    parameters = [
        griffe.Parameter(
            parameter.name,
            annotation=type_name(parameter.annotation),
            kind=griffe.ParameterKind[parameter.kind.name.lower()],
            default=None if parameter.default is parameter.empty else repr(parameter.default),
        )
        for parameter in signature.parameters.values()
    ]
    return griffe.Function(
        name,
        parameters=griffe.Parameters(*parameters),
        returns=type_name(signature.return_annotation),
        docstring=griffe.Docstring(function.__doc__, parser="google"),
        lineno=line,
    )


def type_name(annotation: Any) -> str:
    """Format a type annotation without module names."""
    return MODULE_PREFIX.sub("", inspect.formatannotation(annotation))
