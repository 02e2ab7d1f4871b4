"""Turns the words of a command line into typed arguments. The signature of a command's function is its grammar:

    def lpos(view: View, key: Key, element: bytes, options: SearchOptions) -> Value: ...

| parameter                      | takes                                                                |
| `bytes`, `int`, `Key`, `Data`  | one word; with a default, the word may be missing                    |
| `Annotated[T, convert]`        | the same, and `convert(view, word)` makes the T or raises a Failure  |
| `*members: Data`               | all other words, each converted                                      |
| a subclass of `Options`        | named options in any order                                           |
| `Annotated[T, Counted(…)]`     | a number, and so many words                                          |
| `Annotated[T, Rest(…)]`        | all other words together                                             |
| `Late[T]`                      | what T takes, but the command decides when an error counts           |
| keyword-only                   | nothing: the command table gives it (`Function.variant`)             |

Words are read from left to right, and the first error is the reply, as in Redis.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from inspect import Parameter, get_annotations, signature
from math import inf
from typing import Annotated, Any, ClassVar, Self, TypeAlias, get_args, get_origin

from ringwise.core.errors import Failure
from ringwise.server.errors import SYNTAX, CommandError, wrong_arity
from ringwise.server.execute.arguments import check_key, check_value, integer_of
from ringwise.server.execute.call import Call
from ringwise.server.execute.view import Names, View

Convert: TypeAlias = Callable[[Any, bytes], Any]  # gets the view or the call, and a word
# Gets the view, the line and a position, and replaces the words that it takes there by their one value.
Reader: TypeAlias = Callable[[Any, list[Any], int], None]

# Marks for `Annotated`.
ONCE = "an option that may not be repeated"
REPEATED = "an option whose field lists what each repetition says"
PAIRS = "an option with two words"
TO_THE_END = "an option with all further words, and at least one"
EACH_KEY = "an option with a word for each of the keys before the options"
SIGNED = "an option whose word may follow a `~` or `=`; its converter gets it, and whether it follows `~`"
ENDS_ARITY = "words behind this one are a wrong number of arguments, and no syntax error"
MEMBER = "a member or field: the command is about no others"
MEMBER_PAIRS = "such members, each followed by its value"

Key: TypeAlias = Annotated[bytes, check_key]  # within the limits of a key
Data: TypeAlias = Annotated[bytes, check_value]  # within those of a value
Member: TypeAlias = Annotated[bytes, MEMBER]
NewMember: TypeAlias = Annotated[Data, MEMBER]  # that the command may store
MemberPairs: TypeAlias = Annotated[Sequence[bytes], MEMBER_PAIRS]


def integer(*trouble_and_limits: Any) -> Convert:
    """Returns a converter for an integer. It takes the optional arguments of `integer_of`."""
    return lambda _view, text: integer_of(text, *trouble_and_limits)


def in_range(trouble: str, least: int, most: float = inf) -> Convert:
    """Returns a converter that accepts an integer from `least` to `most`. An integer outside that range gets the error text
    `trouble`, and a word that is no integer gets Redis's usual error.
    """

    def convert(_view: object, text: bytes) -> int:
        if not least <= (number := integer_of(text)) <= most:
            raise CommandError(trouble)
        return number

    return convert


def choice(trouble: str = SYNTAX, /, **meanings: object) -> Convert:
    """Returns a converter from the words given as keywords to their meanings. Any other word gets the error `trouble`."""
    by_word = {word.encode(): meaning for word, meaning in meanings.items()}

    def convert(_view: View, word: bytes) -> object:
        if word.upper() not in by_word:
            raise CommandError(trouble)
        return by_word[word.upper()]

    return convert


@dataclass(frozen=True)
class Counted:
    count: Convert
    too_few: str = SYNTAX  # the error if fewer words follow

    def read(self, view: View, values: list[Any], at: int) -> None:
        if (end := at + 1 + self.count(view, values[at])) > len(values):
            raise CommandError(self.too_few)
        values[at:end] = [values[at + 1 : end]]


@dataclass(frozen=True)
class Rest:
    convert: Callable[[View, list[bytes]], object]
    but: int = 0  # words at the end, which are for later parameters

    def read(self, view: View, values: list[Any], at: int) -> None:
        end = len(values) - self.but
        values[at:end] = [self.convert(view, values[at:end])]


@dataclass(frozen=True)
class Late[T]:
    """Holds parsed arguments, or their error, until the command asks for them. HSCAN of an absent key accepts any options."""

    _outcome: T | Failure

    def get(self) -> T:
        if isinstance(self._outcome, Failure):
            raise self._outcome
        return self._outcome


class OneOf:
    """Marks a field of `Options` that is set by one of several exclusive words, such as NX or XX. Each keyword maps a word to
    the field's value, its *meaning*. If the meaning is a function, it computes the value from the next word of the line.
    """

    def __init__(self, **meanings: object) -> None:
        self.meanings = meanings


class AnyOf(OneOf):
    """Marks a field of `Options` whose words may be combined. Each word stands for a bit, and the field gets their OR."""


def followed(meaning: object) -> Convert:
    """Returns a converter for a `OneOf` option that takes an argument. The field gets the pair (`meaning`, argument)."""
    return lambda _view, word: (meaning, word)


class Options:
    """The named options of a command. Each field of a subclass is an option, and its name is the option's word. A `bool` stands
    alone, a tuple takes as many words as its default has, and any other type takes one. Of a repeated option, the last one
    counts.
    """

    # By word: the field, how many words follow, the meaning or their converter, and the marks.
    _words: ClassVar[dict[bytes, tuple[str, int, Any, Sequence[Any]]]] = {}
    _conflict: ClassVar[str] = ""  # the error for options that exclude each other, if it is not their `refusal`

    def __init_subclass__(cls) -> None:
        cls._words = {word: each for base in cls.__bases__ for word, each in vars(base)["_words"].items()}
        for name, hint in get_annotations(cls, locals={}, eval_str=True).items():
            kind, marks = _unwrapped(hint)
            if words := next((each for each in marks if isinstance(each, OneOf)), None):
                for word, meaning in words.meanings.items():
                    width = -1 if SIGNED in marks else int(callable(meaning))
                    cls._words[word.encode()] = name, width, meaning, (*marks, type(words))
            else:
                width = 0 if kind is bool else len(getattr(cls, name)) if get_origin(kind) is tuple else 1
                width += PAIRS in marks
                meaning = kind is bool or _converter(hint) or (lambda _view, word: word)
                cls._words[name.upper().encode()] = (
                    name,
                    -1 if {EACH_KEY, TO_THE_END} & {*marks} else width,
                    meaning,
                    marks,
                )

    @staticmethod
    def refusal(_view: Any, _word: bytes) -> str:
        """Returns the text of the error for an option that is unknown, is not allowed here, or lacks its arguments."""
        return SYNTAX

    @classmethod
    def of(cls, view: View | Call, words: Sequence[bytes]) -> Self:
        """Parses these words as options, for a command whose arguments no `Parser` reads."""
        values: list[Any] = list(words)
        cls.read(view, values, 0)
        options: Self = values[0]
        return options

    @classmethod
    def read(cls, view: View | Call, values: list[Any], at: int, is_last: bool = True) -> None:
        """Parses the option words from `values[at]` on, and replaces them in `values` with one instance of this class. An
        unknown word is an error if `is_last`, and otherwise ends the options.
        """
        # hot path
        options = cls()
        end = at
        size = len(values)
        said: dict[str, bytes] = {}
        while end < size and (known := cls._words.get(word := values[end].upper())):
            name, width, meaning, marks = known
            following = width
            if width < 0 and SIGNED in marks:
                following = 1 + (end + 2 < size and values[end + 1] in (b"~", b"="))
            elif width < 0:
                following = len(values[at - 1]) if EACH_KEY in marks else max(1, size - end - 1)
            if end + following >= size:
                raise CommandError(cls.refusal(view, values[end]))
            if name in said and (ONCE in marks or (said[name] != word and OneOf in marks)):
                raise CommandError(cls._conflict or cls.refusal(view, values[end]))
            if width == 1:
                meaning = meaning(view, values[end + 1])
            elif width and SIGNED in marks:
                meaning = meaning(view, values[end + following], values[end + 1] == b"~")
            elif width:
                meaning = tuple([meaning(view, each) for each in values[end + 1 : end + 1 + following]])
            elif AnyOf in marks:
                meaning |= getattr(options, name)
            setattr(options, name, (*getattr(options, name), meaning) if REPEATED in marks else meaning)
            said[name] = word
            end = end + 1 + following
        if is_last and end < size:
            raise CommandError(cls.refusal(view, values[end]))
        values[at:end] = (options,)


class Parser:
    """Parses lines into the arguments of `body`, or into those of `prepare`, which then returns the arguments of `body`."""

    def __init__(self, body: Callable[..., object], prepare: Callable[..., Sequence[Any]] | None) -> None:
        self._prepare = prepare
        parameters = _parameters(prepare or body)
        marked = [(at, each, _unwrapped(each.annotation)[1]) for at, each in enumerate(_parameters(body))]
        self._members = [each for each in marked if MEMBER in each[2] or MEMBER_PAIRS in each[2]]
        rest = parameters.pop() if parameters and parameters[-1].kind is Parameter.VAR_POSITIONAL else None
        self._count = len(parameters)
        self._rest = _converter(rest.annotation) if rest else None
        # The table has checked that the words are there up to the first parameter that needs a reader.
        self._plain = next((at for at, each in enumerate(parameters) if not _is_plain(each)), self._count)
        plain = parameters[: self._plain]
        others = parameters[self._plain :]
        self._converters = [(at, convert) for at, each in enumerate(plain) if (convert := _converter(each.annotation))]
        self._readers = [
            (at, _reader(each.annotation, each.default, at == self._count - 1 and not rest))
            for at, each in enumerate(others, self._plain)
        ]
        defaults = [each.annotation() if _is_options(each.annotation) else each.default for each in others]
        self._defaults = None if Parameter.empty in defaults else defaults

    def parse(self, view: View) -> Sequence[Any]:
        """Returns the arguments of the view's line, whose number the table has checked. Raises a Failure for a wrong argument."""
        # hot path
        values: list[Any] = view.arguments[1:]
        for at, convert in self._converters:
            values[at] = convert(view, values[at])
        if self._readers:
            if self._defaults and len(values) == self._plain:
                values += self._defaults
            else:
                for at, read in self._readers:
                    read(view, values, at)
        if self._rest is not None:
            for at in range(self._count, len(values)):
                values[at] = self._rest(view, values[at])
        return values if self._prepare is None else self._prepare(view, *values)

    def members(self, values: Sequence[Any]) -> Names:
        """Returns the members or fields that the arguments name, or None if the command may concern any member."""
        for at, each, marks in self._members:
            if MEMBER in marks:
                return list(values[at:]) if each.kind is Parameter.VAR_POSITIONAL else [values[at]]
            if MEMBER_PAIRS in marks:
                return list(values[at][::2])
        return None


def _parameters(function: Callable[..., object]) -> list[Parameter]:
    _view, *parameters = signature(function, eval_str=True).parameters.values()
    return [each for each in parameters if each.kind is not Parameter.KEYWORD_ONLY]


def _unwrapped(hint: Any) -> tuple[Any, Sequence[Any]]:
    """Returns the type in a type hint, without `| None`, and the metadata that `Annotated` has attached to it."""
    if get_origin(hint) is Annotated:
        kind, marks = _unwrapped(hint.__origin__)
        return kind, (*marks, *hint.__metadata__)
    return _unwrapped(get_args(hint)[0]) if type(None) in get_args(hint) else (hint, ())


def _converter(hint: Any) -> Convert | None:
    """Returns the function that converts a word for a parameter with this type hint, or None if the word stays as it is."""
    kind, marks = _unwrapped(hint)
    while parts := get_args(kind):  # The words of a tuple or a sequence are converted one by one.
        kind = parts[0]
    return next(filter(callable, marks), None) or {bytes: None, int: lambda _view, text: integer_of(text)}[kind]


def _is_options(hint: Any) -> bool:
    return isinstance(hint, type) and issubclass(hint, Options)


def _several(hint: Any) -> Counted | Rest | None:
    return next((each for each in _unwrapped(hint)[1] if isinstance(each, Counted | Rest)), None)


def _is_plain(parameter: Parameter) -> bool:
    hint = parameter.annotation
    return parameter.default is Parameter.empty and not (
        _is_options(hint) or _several(hint) or get_origin(hint) is Late
    )


def _reader(hint: Any, default: object, is_last: bool) -> Reader:
    if get_origin(hint) is Late:
        return partial(_read_late, _reader(get_args(hint)[0], default, is_last))
    if _is_options(hint):
        options: type[Options] = hint
        return options.read if is_last else _leading(options)
    if several := _several(hint):
        return several.read
    convert = _converter(hint)
    ends_arity = ENDS_ARITY in _unwrapped(hint)[1]

    def read_word(view: View, values: list[Any], at: int) -> None:
        if (at == len(values) and default is Parameter.empty) or (is_last and at + 1 < len(values)):
            raise CommandError(wrong_arity(view.name) if ends_arity else SYNTAX)
        if at == len(values):
            values.append(default)
        elif convert is not None:
            values[at] = convert(view, values[at])

    return read_word


def _leading(options: type[Options]) -> Reader:
    """Returns a reader for options that come before other arguments, as in ZADD. A line without options costs one look-up."""
    words = options._words
    none = options()

    def read(view: View, values: list[Any], at: int) -> None:
        if at < len(values) and values[at].upper() in words:
            options.read(view, values, at, is_last=False)
        else:
            values.insert(at, none)

    return read


def _read_late(read: Reader, view: View, values: list[Any], at: int) -> None:
    try:
        read(view, values, at)
    except Failure as failure:
        values[at:] = [Late(failure)]
    else:
        values[at] = Late(values[at])
