"""The laws that merge functions must satisfy, and a search for minimal counterexamples."""

import copy
import inspect
import random
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from types import MappingProxyType
from typing import Any, NamedTuple

import hypothesis
from hypothesis import Phase
from hypothesis import strategies as st
from hypothesis.errors import Flaky, NoSuchExample

from zdynamo.cli.merge_values import Values, annotated, anything, kinds, like
from zdynamo.client.values import decode_value, encode_value
from zdynamo.console import one_line
from zdynamo.errors import Malformed, MergeFunctionError
from zdynamo.merge.marking import MergeFunction

SHOWN = 200  # Maximum characters of a value in a message.
PROBES = 20  # Examples used to infer whether a function accepts a kind of value.
NOT_TAKEN = (TypeError, AttributeError, LookupError)  # Errors that indicate an unsupported argument type.
SEED = 7400  # Fixed, so that results are reproducible.

Term = Any  # A variable name, or a pair of terms to merge.
WELL_BEHAVED = "well_behaved"
LAWS: dict[str, tuple[Term, Term]] = {  # Both terms must be equal for all values.
    "commutative": (("a", "b"), ("b", "a")),
    "associative": ((("a", "b"), "c"), ("a", ("b", "c"))),
    "idempotent": ((("a", "b"), "b"), ("a", "b")),
}


class Verdict(NamedTuple):
    """Whether one law holds."""

    law: str
    says: str
    holds: bool | None  # None if there is no counterexample but the function is not well behaved.
    broken: str  # Description of the violation.
    example: tuple[Any, ...]


class Report(NamedTuple):
    """The result of checking a merge function."""

    values: list[str]  # Names of the kinds of values tested.
    verdicts: list[Verdict]
    normal_form: str  # Describes a case where merge(a, a) differs from a, or is empty.

    @property
    def holds(self) -> bool:
        return all(verdict.holds for verdict in self.verdicts)


class InvalidMergeFunction(Exception):
    """The function raised an exception, returned a value that cannot be stored or modified its arguments."""

    def __init__(self, words: str, cause: BaseException | None = None) -> None:
        super().__init__(words)
        self.taken = not isinstance(cause, NOT_TAKEN)


class Trial:
    """Tests a merge function on examples. Methods that describe a problem return "" if there is none."""

    def __init__(self, function: MergeFunction, name: str) -> None:
        self._function = function
        self._name = name

    def misbehaves(self, a: Any, b: Any, c: Any) -> str:
        """Describe any exception, unstorable result, modified argument or nondeterminism for these values."""
        try:
            merged, again = self._merge(a, b), self._merge(a, b)
            if not same(merged, again):
                return f"{self._call(a, b)} returns {shown(merged)}, but a second call returns {shown(again)}"
            self._merge(merged, c)
            self._merge(a, self._merge(b, c))
        except InvalidMergeFunction as unfit:
            return str(unfit)
        return ""

    def breaks(self, law: str, *values: Any) -> str:
        """Describe how the values violate the law. Problems that `misbehaves` reports are ignored."""
        given = dict(zip("abc", values, strict=False))
        left, right = LAWS[law]
        try:
            one, other = self._evaluated(left, given), self._evaluated(right, given)
        except InvalidMergeFunction:
            return ""
        if same(one, other):
            return ""
        words = {letter: shown(value) for letter, value in given.items()}
        first, second = (spelled(side, words, self._name) for side in (left, right))
        return f"{first} returns {shown(one)}, but {second} returns {shown(other)}"

    def takes(self, one: Any, other: Any) -> bool:
        try:
            self._merge(one, other)
        except InvalidMergeFunction as unfit:
            return unfit.taken
        return True

    def changes(self, value: Any) -> str:
        """Describe how merging a value with itself changes the value."""
        try:
            merged = self._merge(value, value)
        except InvalidMergeFunction:
            return ""
        return "" if same(merged, value) else f"{self._call(value, value)} returns {shown(merged)}"

    def _evaluated(self, term: Term, given: dict[str, Any]) -> Any:
        return given[term] if isinstance(term, str) else self._merge(*(self._evaluated(each, given) for each in term))

    def _merge(self, one: Any, other: Any) -> Any:
        """Merge two values and return the result after encoding and decoding it, or raise InvalidMergeFunction."""
        call = self._call(one, other)
        given = copy.deepcopy([one, other])
        try:
            merged = self._function(*given)
        except (Exception, SystemExit) as error:
            raise InvalidMergeFunction(f"{call} raises {type(error).__name__}: {one_line(error)}", error) from None
        try:
            stored = decode_value(*encode_value(merged))
        except (TypeError, Malformed) as error:
            raise InvalidMergeFunction(f"{call} returns {shown(merged)}: {one_line(error)}") from None
        for before, after in zip((one, other), given, strict=True):
            if not same(before, after):
                raise InvalidMergeFunction(f"{call} modifies its arguments: {shown(before)} becomes {shown(after)}")
        return stored

    def _call(self, one: Any, other: Any) -> str:
        return f"{self._name}({shown(one)}, {shown(other)})"


def check(function: MergeFunction, name: str, samples: list[Any], examples: int) -> Report:
    """Test each law on about `examples` generated inputs.

    Raises:
        MergeFunctionError: Clients cannot call the function, or cannot store its parameter types.
    """
    _check_callable(function, name)
    trial = Trial(function, name)
    values = _values(function, trial, samples)
    each = -(-examples // len(values))
    found, broken = _breaking(trial.misbehaves, 3, values, each)
    says = "is deterministic, returns a storable value and does not modify its arguments"
    verdicts = [Verdict(WELL_BEHAVED, says, not broken, broken, found)]
    unsure = None if broken else True
    for law, sides in LAWS.items():
        arity = 3 if "c" in spelled(sides[0]) else 2
        found, broken = _breaking(partial(trial.breaks, law), arity, values, each)
        says = " equals ".join(map(spelled, sides))
        verdicts.append(Verdict(law, says, False if broken else unsure, broken, found))
    report = Report(list(values), verdicts, "")
    return report._replace(normal_form=_breaking(trial.changes, 1, values, each)[1]) if report.holds else report


def spelled(term: Term, words: Mapping[str, str] = MappingProxyType({}), name: str = "merge") -> str:
    """Format a term, such as `merge(merge(a, b), c)`, substituting `words` for the variables."""
    if isinstance(term, str):
        return words.get(term, term)
    return f"{name}({', '.join(spelled(each, words, name) for each in term)})"


def same(one: Any, other: Any) -> bool:
    """Return True if two values are equal when stored. 1, 1.0 and True are distinct."""
    return bool(_form(one) == _form(other))


def shown(value: Any) -> str:
    text = one_line(repr(value))
    return text if len(text) <= SHOWN else f"{text[:SHOWN]}..."


def _check_callable(function: MergeFunction, name: str) -> None:
    if any(inspect.iscoroutinefunction(called) for called in (function, getattr(function, "__call__", None))):  # noqa: B004
        raise MergeFunctionError(f"{name} is async, but clients do not await merge functions: define it with def")
    try:
        signature = inspect.signature(function)
    except (TypeError, ValueError):  # Some builtins have no signature.
        return
    try:
        signature.bind(None, None)
    except TypeError as error:
        raise MergeFunctionError(f"{name} must accept two values, as in {name}(a, b): {error}") from None


def _values(function: MergeFunction, trial: Trial, samples: list[Any]) -> dict[str, Values]:
    """Return named strategies derived from the samples, else from the annotations, else by probing the function."""
    if samples:
        return {"like the samples": like(samples)}
    said = annotated(function)
    if said:
        return dict([said])

    def is_taken(strategy: Values) -> bool:
        return not _smallest(lambda *pair: not trial.takes(*pair), 2, strategy, PROBES, phases=(Phase.generate,))

    if is_taken(anything):
        return {"anything": anything}
    return {name: strategy for name, strategy in kinds().items() if is_taken(strategy)} or {"anything": anything}


def _breaking(
    words: Callable[..., str], arity: int, values: dict[str, Values], examples: int
) -> tuple[tuple[Any, ...], str]:
    """Return the smallest example for which `words` describes a problem, and the description, or `((), "")`."""
    for strategy in values.values():
        found = _smallest(lambda *drawn: bool(words(*drawn)), arity, strategy, examples)
        if found:
            return found, words(*found) or "the function is not deterministic"
    return (), ""


def _smallest(
    condition: Callable[..., bool],
    arity: int,
    strategy: Values,
    examples: int,
    *,
    phases: Sequence[Phase] = (Phase.generate, Phase.shrink),
) -> tuple[Any, ...]:
    """Return the smallest example that meets the condition, or (). For a flaky condition, return the last match."""
    met: list[tuple[Any, ...]] = []

    def meets(drawn: tuple[Any, ...]) -> bool:
        if not condition(*drawn):
            return False
        met.append(drawn)
        return True

    settings = hypothesis.settings(max_examples=examples, phases=phases, database=None, deadline=None)
    try:
        return hypothesis.find(st.tuples(*[strategy] * arity), meets, settings=settings, random=random.Random(SEED))
    except NoSuchExample:
        return ()
    except Flaky:
        return met[-1]


def _form(value: Any) -> Any:
    if isinstance(value, dict):
        return "dict", frozenset((_form(key), _form(item)) for key, item in value.items())
    if isinstance(value, list | tuple):
        return "list", tuple(_form(element) for element in value)
    return type(value).__name__, repr(value)
