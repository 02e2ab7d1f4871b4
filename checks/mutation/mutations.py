"""Mutants of a Python file: one small mistake each, made in the syntax tree (DeMillo, Lipton, Sayward 1978).

A mistake is one that people make: a bound off by one, a condition left out, turned round or never looked at, a statement
forgotten, the wrong one of two operators. Left alone are assertions, texts, annotations, and what only runs at the import
(constants, defaults): a function's code can be replaced in a running process, and those cannot.
"""

from __future__ import annotations

import ast
import difflib
from collections import Counter
from collections.abc import Iterator
from copy import copy
from dataclasses import dataclass
from inspect import CO_NEWLOCALS
from types import CodeType
from typing import Any

OPERATORS: dict[type[ast.AST], type[ast.AST]] = {
    ast.Lt: ast.LtE,
    ast.LtE: ast.Lt,
    ast.Gt: ast.GtE,
    ast.GtE: ast.Gt,
    ast.Eq: ast.NotEq,
    ast.NotEq: ast.Eq,
    ast.Is: ast.IsNot,
    ast.IsNot: ast.Is,
    ast.In: ast.NotIn,
    ast.NotIn: ast.In,
    ast.Add: ast.Sub,
    ast.Sub: ast.Add,
    ast.Mult: ast.FloorDiv,
    ast.FloorDiv: ast.Mult,
    ast.LShift: ast.RShift,
    ast.RShift: ast.LShift,
    ast.BitAnd: ast.BitOr,
    ast.BitOr: ast.BitAnd,
    ast.BitXor: ast.BitOr,
}
BOUNDS = (ast.Lt, ast.LtE, ast.Gt, ast.GtE)
CALLS = {"min": "max", "max": "min", "any": "all", "all": "any"}
FILTERS = {"dict.fromkeys", "set", "sorted", "reversed"}  # what they do to their argument can be forgotten
LEFT_ALONE = (ast.Assert, ast.JoinedStr, ast.pattern)
FIELDS_LEFT_ALONE = {"annotation", "returns", "decorator_list", "args", "defaults", "kw_defaults", "type_params"}


@dataclass(frozen=True)
class Mutant:
    """`change` names it: the lines that differ, as the syntax tree is written out, so that it outlives edits elsewhere.

    Where a function has the same lines several times, a number follows from the second on.
    """

    function: str  # its qualified name
    line: int  # of the function, as its code object has it
    change: str
    code: CodeType


def mutants_of(source: str, filename: str) -> Iterator[Mutant]:
    """Every mutant of the functions and methods of a file, in the order of its lines."""
    for name, function, alone in _definitions(ast.parse(source, filename)):
        before = ast.unparse(function).splitlines()
        line, original = _code_of(name, alone, filename)
        seen = {original.co_code + repr(original.co_consts).encode()}
        changes: Counter[str] = Counter()
        for parent, field, index, replacement in list(_edits(function)):
            held = getattr(parent, field)
            if index is None:
                setattr(parent, field, replacement)
            else:
                setattr(parent, field, [*held[:index], replacement, *held[index + 1 :]])
            ast.fix_missing_locations(function)
            _, code = _code_of(name, alone, filename)
            after = ast.unparse(function).splitlines()
            setattr(parent, field, held)
            shape = code.co_code + repr(code.co_consts).encode()
            if shape not in seen:
                seen.add(shape)
                change = _difference(before, after)
                changes[change] += 1
                yield Mutant(name, line, change if changes[change] == 1 else f"{change}\n({changes[change]})", code)


def _difference(before: list[str], after: list[str]) -> str:
    lines = [line for line in difflib.ndiff(before, after) if line[0] in "-+"]
    return "\n".join(f"{line[0]} {line[2:].strip()}" for line in lines)


def _definitions(tree: ast.Module) -> Iterator[tuple[str, ast.FunctionDef, ast.Module]]:
    """Each function and method, its qualified name, and a module in which it is alone, since that is compiled soon."""
    first = [node for node in tree.body if isinstance(node, ast.ImportFrom) and node.module == "__future__"]
    for node in tree.body:
        if isinstance(node, ast.FunctionDef):
            yield node.name, node, ast.Module([*first, node], [])
        elif isinstance(node, ast.ClassDef):
            for each in node.body:
                if isinstance(each, ast.FunctionDef):
                    holder = copy(node)
                    holder.bases, holder.keywords, holder.decorator_list, holder.body = [], [], [], [each]
                    yield f"{node.name}.{each.name}", each, ast.Module([*first, holder], [])


def _code_of(name: str, alone: ast.Module, filename: str) -> tuple[int, CodeType]:
    """The first line and the code of the function in such a module."""
    codes = [compile(alone, filename, "exec", dont_inherit=True)]
    for code in codes:
        codes += [each for each in code.co_consts if isinstance(each, CodeType)]
    return next(
        (code.co_firstlineno, code) for code in codes if code.co_qualname == name and code.co_flags & CO_NEWLOCALS
    )


Edit = tuple[ast.AST, str, int | None, ast.AST]


def _edits(node: ast.AST) -> Iterator[Edit]:
    """(node, its field, place in that, what comes there instead)."""
    for field, held in ast.iter_fields(node):
        if field in FIELDS_LEFT_ALONE and not (field == "args" and isinstance(node, ast.Call)):
            continue
        for index, child in enumerate(held) if isinstance(held, list) else [(None, held)]:
            if not isinstance(child, ast.AST) or isinstance(child, LEFT_ALONE):
                continue
            last = isinstance(node, ast.FunctionDef) and index == len(node.body) - 1
            if isinstance(child, ast.stmt) and not last and _can_go(child):
                yield node, field, index, ast.copy_location(ast.Pass(), child)
            for other in _others(child):
                yield node, field, index, ast.copy_location(other, child)
            if not isinstance(child, ast.Raise):  # what it says is a text
                yield from _edits(child)


def _can_go(statement: ast.stmt) -> bool:
    """Whether a program without it is one: a name that is never bound is found by any test."""
    match statement:
        case ast.Expr(value=ast.Call()) | ast.AugAssign() | ast.Delete() | ast.Raise() | ast.Return():
            return True
        case ast.Continue() | ast.Break():
            return True
        case ast.Assign(targets=targets):
            return not any(isinstance(each, ast.Name | ast.Tuple) for each in targets)
    return False


def _others(node: ast.AST) -> Iterator[Any]:
    """What may stand in the place of a node."""
    match node:
        case ast.Compare(left=left, ops=[operator], comparators=comparators):
            yield ast.Compare(left, [OPERATORS[type(operator)]()], comparators)  # type: ignore[list-item]
        case ast.BoolOp(op=operator, values=values):
            for i in range(len(values)):
                rest = [*values[:i], *values[i + 1 :]]
                yield rest[0] if len(rest) == 1 else ast.BoolOp(operator, rest)
        case ast.UnaryOp(op=ast.Not(), operand=operand):
            yield operand
        case ast.BinOp(left=left, op=operator, right=right) if type(operator) in OPERATORS:
            yield ast.BinOp(left, OPERATORS[type(operator)](), right)  # type: ignore[arg-type]
        case ast.Constant(value=bool(value)):
            yield ast.Constant(not value)
        case ast.Constant(value=int(value)):
            yield ast.Constant(value + 1)
        case ast.Call(func=ast.Name(id=name), args=arguments, keywords=keywords) if name in CALLS:
            yield ast.Call(ast.Name(CALLS[name], ast.Load()), arguments, keywords)
        case ast.Call(func=called, args=[argument], keywords=[]) if ast.unparse(called) in FILTERS:
            yield argument
        case ast.IfExp(test=test, body=body, orelse=orelse):
            yield ast.IfExp(test, orelse, body)
        case ast.If(test=test, body=body, orelse=orelse) if _is_more_than_equality(test):
            yield ast.If(ast.UnaryOp(ast.Not(), test), body, orelse)
        case ast.comprehension(target=target, iter=source, ifs=conditions, is_async=is_async):
            for i in range(len(conditions)):
                yield ast.comprehension(target, source, [*conditions[:i], *conditions[i + 1 :]], is_async)


def _is_more_than_equality(test: ast.expr) -> bool:
    """Turned round, the others are what `OPERATORS` makes of them, or the operand of a `not`."""
    if isinstance(test, ast.Compare):
        return isinstance(test.ops[0], BOUNDS)
    return not isinstance(test, ast.UnaryOp)
